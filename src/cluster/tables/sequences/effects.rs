//! Propagates the effects that statements have on shared sequences, where running the same text on every node would not do.

use super::placement;
use super::{Change, Sequence};
use crate::cluster::tables::SYSTEM;
use crate::cluster::tables::conversion::new_tables;
use crate::cluster::tables::ddl::maintenance::name_of;
use crate::cluster::tables::ddl::named::{self, Kind};
use crate::cluster::tables::ddl::repeated;
use crate::cluster::tables::ddl_propagation::AllNodes;
use crate::cluster::tables::sequences;
use crate::cluster::{map, settings};
use crate::partitioning::convert::one;
use crate::pg::compat::pointers;
use crate::pg::error::OrRaise;
use crate::pg::error::done;
use crate::pg::node::parse_tree::relation_to_create;
use crate::pg::node::{Ref, field};
use crate::pg::pg_sys::{self, AlterTableType, Node, NodeTag, Oid, RangeVar};
use crate::pg::server;
use std::ffi::CStr;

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
///
/// # Safety
/// `node` must be a valid utility statement that outlives the effects.
pub unsafe fn effects(node: *mut Node, local_tables: &[Oid]) -> Vec<Effect> {
    if !matches!(map::current(), Ok(Some(_))) {
        // SAFETY: the tag proves the cast.
        let create = unsafe {
            ((*node).type_ == NodeTag::T_CreateSeqStmt).then(|| Ref::of(node.cast::<pg_sys::CreateSeqStmt>()))
        };
        let name = create.filter(|create| is_shared_standalone(*create)).and_then(|create| field!(create.sequence));
        return Vec::from_iter(name.filter(|name| relation_to_create(*name).is_none()).map(Effect::CreatedAlone));
    }
    let altered = |sequence, change| {
        server::require_owner_of(sequence);
        drop(AllNodes::begin().or_raise());
        Effect::Altered { before: Sequence::read_shared(sequence), change, was_shared: sequences::is_shared(sequence) }
    };
    // SAFETY: the tag proves each cast, and the grammar puts sequence options into these lists.
    unsafe {
        let gets_shared_owner = |options| Kind::named(sequences::owned_by_clause(options)) == Some(Kind::Table);
        match (*node).type_ {
            NodeTag::T_CreateSeqStmt => {
                let create = &*node.cast::<pg_sys::CreateSeqStmt>();
                if !(gets_shared_owner(create.options) || is_shared_standalone(Ref::of(node.cast())))
                    || create.if_not_exists && relation_to_create(Ref::of(create.sequence)).is_some()
                {
                    return Vec::new();
                }
                drop(AllNodes::begin().or_raise());
                // Another session may have created it during the wait.
                pg_sys::AcceptInvalidationMessages();
                if relation_to_create(Ref::of(create.sequence)).is_some() {
                    return Vec::new();
                }
                vec![Effect::Created(Ref::of(create.sequence), Change::parse(create.options))]
            }
            NodeTag::T_AlterSeqStmt => {
                let alter = &*node.cast::<pg_sys::AlterSeqStmt>();
                let sequence = named::relation(alter.sequence);
                let is_shared = sequences::is_shared(sequence)
                    || sequences::is_sequence(sequence) && gets_shared_owner(alter.options);
                is_shared.then(|| altered(sequence, Change::parse(alter.options))).into_iter().collect()
            }
            NodeTag::T_AlterTableStmt => {
                let alter = &*node.cast::<pg_sys::AlterTableStmt>();
                let commands = pointers::<pg_sys::AlterTableCmd>(alter.cmds).into_iter().map(|command| &*command);
                let identities = commands
                    .filter(|command| command.subtype == AlterTableType::AT_SetIdentity)
                    .filter_map(|command| {
                        let sequence =
                            sequences::of_identity(named::relation(alter.relation), CStr::from_ptr(command.name))?;
                        sequences::is_shared(sequence).then(|| altered(sequence, Change::parse(command.def.cast())))
                    });
                identities.chain(following(local_tables)).collect()
            }
            NodeTag::T_DropStmt | NodeTag::T_AlterObjectSchemaStmt => following(local_tables).collect(),
            _ => Vec::new(),
        }
    }
}

/// Where tables are local by default, so are sequences, and programs may create one on each node.
fn is_shared_standalone(create: Ref<pg_sys::CreateSeqStmt>) -> bool {
    new_tables::is_single_shard_default()
        && settings::ddl_propagation()
        && placement::is_supported()
        && !repeated::is_addressed_to_node()
        // SAFETY: the statement has sequence options and a name.
        && unsafe { sequences::owned_by_clause(create.options).is_null() && !pg_sys::isTempNamespace(pg_sys::RangeVarGetCreationNamespace(create.sequence)) }
}

fn following(local_tables: &[Oid]) -> impl Iterator<Item = Effect> {
    let owned = local_tables.iter().flat_map(|table| sequences::owned_by(*table));
    owned.filter(|sequence| sequences::is_shared(*sequence)).filter_map(|sequence| {
        drop(AllNodes::begin().or_raise());
        let name = name_of(sequence)?;
        Some(Effect::FollowsLocalTable { sequence, placement: placement(sequence, &name), name })
    })
}

/// The statements that give the copies called `name` the owner and schema of a sequence; `None` if it was dropped.
fn placement(sequence: Oid, name: &str) -> Option<String> {
    let query = "SELECT format('ALTER SEQUENCE %1$s OWNER TO %2$s; ALTER SEQUENCE %1$s SET SCHEMA %3$s', $2, relowner::regrole, relnamespace::regnamespace)
        FROM pg_class WHERE oid = $1";
    done(server::with_system_names(|| one(query, &[sequence.into(), name.into()])))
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
