//! Propagates the effects that statements have on shared sequences, where running the same text on every node would not do.

use super::placement;
use super::{Change, Sequence};
use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::conversion::new_tables;
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::utility::maintenance::name_of;
use crate::cluster::ddl::utility::named::{self, Kind};
use crate::cluster::ddl::utility::repeated;
use crate::cluster::metadata::{map, settings};
use crate::cluster::sequences::ddl;
use crate::pg::catalog::invalidation;
use crate::pg::catalog::sequences::owned_by;
use crate::pg::error::OrRaise;
use crate::pg::node::parse_tree::{Subcommand, Utility, relation_to_create};
use crate::pg::node::{NodeRef, Ref, field, nodes};
use crate::pg::pg_sys::{self, Oid, RangeVar};
use crate::pg::{server, spi};

/// An effect that is propagated after the coordinator has executed the statement.
pub enum Effect {
    /// CREATE SEQUENCE ... OWNED BY a distributed or reference table, or without an owner where tables are single-shard by default.
    Created(Ref<RangeVar>, Change),
    /// The latter on a single server, whose `add_node` will copy it.
    CreatedAlone(Ref<RangeVar>),
    /// ALTER SEQUENCE, or its equivalent for an identity column.
    Altered { before: Sequence, change: Change, was_shared: bool },
    /// A shared sequence is dropped, moved or given away with the local table that owns it.
    FollowsLocalTable { sequence: Oid, name: String, placement: Option<String> },
}

/// The effects that a statement will have. `local_tables` are the relations in it that only this node has.
pub fn effects(statement: NodeRef, local_tables: &[Oid]) -> Vec<Effect> {
    if !matches!(map::current(), Ok(Some(_))) {
        let name =
            statement.cast().filter(|create| is_shared_standalone(*create)).and_then(|create| field!(create.sequence));
        return Vec::from_iter(name.filter(|name| relation_to_create(*name).is_none()).map(Effect::CreatedAlone));
    }
    let altered = |sequence, change| {
        server::require_owner_of(sequence);
        drop(AllNodes::begin().or_raise());
        Effect::Altered { before: Sequence::read_shared(sequence), change, was_shared: ddl::is_shared(sequence) }
    };
    let gets_shared_owner = |options| Kind::named(ddl::owned_by_clause(options)) == Some(Kind::Table);
    match statement.utility() {
        Utility::CreateSequence(create) => {
            let (Some(name), options) = (field!(create.sequence), nodes!(create.options)) else { return Vec::new() };
            if !(gets_shared_owner(options) || is_shared_standalone(create))
                || create.if_not_exists && relation_to_create(name).is_some()
            {
                return Vec::new();
            }
            drop(AllNodes::begin().or_raise());
            // Another session may have created it during the wait.
            invalidation::accept_messages();
            if relation_to_create(name).is_some() {
                return Vec::new();
            }
            vec![Effect::Created(name, Change::parse(options))]
        }
        Utility::AlterSequence(alter) => {
            let (sequence, options) = (named::relation(field!(alter.sequence)), nodes!(alter.options));
            let is_shared = ddl::is_shared(sequence) || ddl::is_sequence(sequence) && gets_shared_owner(options);
            is_shared.then(|| altered(sequence, Change::parse(options))).into_iter().collect()
        }
        Utility::AlterTable(alter) => {
            let identities = alter.commands().filter_map(|command| {
                let Subcommand::SetIdentity(options) = command.kind() else { return None };
                let sequence = ddl::of_identity(named::relation(field!(alter.relation)), command.name())?;
                ddl::is_shared(sequence).then(|| altered(sequence, Change::parse(options)))
            });
            identities.chain(following(local_tables)).collect()
        }
        Utility::Drop(_) | Utility::AlterObjectSchema(_) => following(local_tables).collect(),
        _ => Vec::new(),
    }
}

/// Where tables are local by default, so are sequences, and programs may create one on each node.
fn is_shared_standalone(create: Ref<pg_sys::CreateSeqStmt>) -> bool {
    new_tables::is_single_shard_default()
        && settings::ddl_propagation()
        && placement::is_supported()
        && !repeated::is_addressed_to_node()
        && ddl::owned_by_clause(nodes!(create.options)).is_none()
        && !field!(create.sequence).is_some_and(Ref::creates_temporary)
}

fn following(local_tables: &[Oid]) -> impl Iterator<Item = Effect> {
    let owned = local_tables.iter().flat_map(|table| owned_by(*table));
    owned.filter(|sequence| ddl::is_shared(*sequence)).filter_map(|sequence| {
        drop(AllNodes::begin().or_raise());
        let name = name_of(sequence)?;
        Some(Effect::FollowsLocalTable { sequence, placement: placement(sequence, &name), name })
    })
}

/// The statements that give the copies called `name` the owner and schema of a sequence; `None` if it was dropped.
fn placement(sequence: Oid, name: &str) -> Option<String> {
    let query = "SELECT format('ALTER SEQUENCE %1$s OWNER TO %2$s; ALTER SEQUENCE %1$s SET SCHEMA %3$s', $2, relowner::regrole, relnamespace::regnamespace)
        FROM pg_class WHERE oid = $1";
    server::with_system_names(|| spi::one::<String>(query, &[sequence.into(), name.into()]))
}

impl Effect {
    pub fn propagate(&self) {
        if let Self::CreatedAlone(name) = self {
            return relation_to_create(*name).into_iter().for_each(placement::mark_for_sharing);
        }
        let Some(nodes) = AllNodes::connect().or_raise() else { return };
        match self {
            Self::Created(name, change) => {
                Sequence::read(relation_to_create(*name).unwrap_or_default()).propagate(&nodes, change, false)
            }
            Self::CreatedAlone(_) => {}
            Self::Altered { before, change, was_shared } => before.propagate(&nodes, change, *was_shared),
            Self::FollowsLocalTable { sequence, name, placement: before } => {
                let after = placement(*sequence, name);
                if after != *before {
                    let statement = after.unwrap_or_else(|| format!("DROP SEQUENCE IF EXISTS {name} CASCADE"));
                    nodes.execute(&statement, SYSTEM).or_raise();
                }
            }
        }
    }
}
