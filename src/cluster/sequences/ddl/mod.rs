//! Shared sequences: those that a distributed or reference table owns or uses in a default.
//!
//! Every node has a copy. Unless the sequence has a [single counter](placement), the copies are interleaved so that no two nodes return the same value: a `bigint` sequence
//! returns 1, 1025, 2049 on node 1 and 2, 1026, 2050 on node 2. A security label records the increment and start that the user declared.
//! Version 0.2.0-dev wrote no label; its shared sequences are recognized by the table that owns them.

pub(in crate::cluster) mod effects;
pub mod parking;
pub(in crate::cluster) mod placement;
mod setval;

use super::calls::counter;
use super::home;
use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask, run_on};
use crate::cluster::ddl::utility::maintenance::name_of;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport::Link;
use crate::pg::catalog::{self, BuiltinType, Catalog, RelKind, label, lookup, names, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeList, Ref, child, parse_tree};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::owner_code;
use crate::pg::{LockMode, server, spi};
use pgrx::PgSqlErrorCode;
use std::ffi::CStr;

pub use super::home::PROVIDER;

/// The statements that create sequence `$1` with its owner, privileges and comment.
const CREATE: &str = include_str!("sequence_ddl.sql");

/// The sequences that table `$1` owns or uses in a default.
const USED: &str = "SELECT array_agg(seqrelid ORDER BY seqrelid) FROM pg_sequence WHERE seqrelid IN (
    SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjid = $1 AND deptype IN ('a', 'i')
    UNION SELECT d.refobjid FROM pg_attrdef a JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = a.oid
        WHERE a.adrelid = $1 AND d.refclassid = 'pg_class'::regclass)";

/// For each numeric column that owns sequence `$1` or uses it in a default, a query for aggregate `$2` of its values.
const COLUMN_QUERIES: &str = "SELECT array_agg(format('SELECT %1$s(%2$I)::int8 FROM %3$s WHERE %2$I BETWEEN %4$s AND %5$s', $2, a.attname, c.oid::regclass, s.seqmin, s.seqmax)),
        array_agg(c.relowner)
    FROM pg_sequence s, pg_attribute a JOIN pg_type t ON t.oid = a.atttypid JOIN pg_class c ON c.oid = a.attrelid
    WHERE s.seqrelid = $1 AND t.typcategory = 'N' AND c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't'
        AND c.relnamespace <> 'orochi_internal'::regnamespace AND (a.attrelid, a.attnum) IN (
            SELECT refobjid, refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = $1 AND deptype IN ('a', 'i')
            UNION SELECT f.adrelid, f.adnum FROM pg_attrdef f JOIN pg_depend d ON d.classid = f.tableoid AND d.objid = f.oid
                WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = $1)";

/// The types of sequences, each with its stride: the number of copies that can be interleaved.
const TYPES: [(Oid, &str, i64); 3] = [
    (BuiltinType::Int2.oid(), "smallint", 16),
    (BuiltinType::Int4.oid(), "integer", 64),
    (BuiltinType::Int8.oid(), "bigint", 1024),
];

/// The parameters that differ between the user's declaration and a node's copy.
#[derive(Clone, Copy)]
struct Declared {
    increment: i64,
    start: i64,
}

impl Declared {
    fn parse(label: &str) -> Result<Self, OrochiError> {
        let parsed = label.strip_prefix("increment=").and_then(|rest| {
            let (increment, start) = rest.split_once(", start=")?;
            Some(Self {
                increment: increment.parse().ok().filter(|increment| *increment != 0)?,
                start: start.parse().ok()?,
            })
        });
        parsed.ok_or_else(|| OrochiError::InvalidOption {
            what: format!("invalid label of a shared sequence: \"{label}\""),
            hint: "Use ALTER SEQUENCE, which maintains the label.".into(),
        })
    }

    fn label(self) -> String {
        format!("increment={}, start={}", self.increment, self.start)
    }

    /// The first value at or after `from` that belongs to a node.
    fn first_of_node(self, from: i128, node: NodeId, stride: i64) -> i128 {
        let increment = i128::from(self.increment);
        let own = i128::from(self.start) + increment * (i128::from(node) - 1);
        from + ((own - from) * increment.signum()).rem_euclid(increment * i128::from(stride)) * increment.signum()
    }
}

/// What ALTER SEQUENCE says about those parameters.
#[derive(Default)]
pub struct Change {
    increment: Option<i64>,
    start: Option<i64>,
    /// `Some(None)` is RESTART without a value.
    restart: Option<Option<i64>>,
    owned_by: bool,
}

impl Change {
    pub fn parse(options: NodeList) -> Self {
        let mut change = Self::default();
        for option in options.options() {
            match option.name().to_bytes() {
                b"increment" => change.increment = option.integer(),
                b"start" => change.start = option.integer(),
                b"restart" => change.restart = Some(option.integer()),
                b"owned_by" => change.owned_by = true,
                _ => {}
            }
        }
        change
    }
}

/// This node's copy of a sequence.
pub struct Sequence {
    pub oid: Oid,
    pub name: String,
    declared: Declared,
    stride: i64,
    bounds: std::ops::RangeInclusive<i128>,
    pub(super) cycles: bool,
    cache: i64,
    type_name: &'static str,
}

impl Sequence {
    /// Reads a sequence that is not interleaved, or has a label.
    pub fn read(oid: Oid) -> Self {
        let query = "SELECT ARRAY[seqtypid::int8, seqincrement, seqstart, seqmin, seqmax, seqcache, seqcycle::int] FROM pg_sequence WHERE seqrelid = $1";
        let row = server::with_system_names(|| spi::one::<Vec<i64>>(query, &[oid.into()]));
        let (Some(&[data_type, increment, start, min, max, cache, cycles]), Some(name)) =
            (row.as_deref(), name_of(oid))
        else {
            OrochiError::NoSuchRelation { oid }.raise()
        };
        let (_, type_name, stride) =
            TYPES.into_iter().find(|(oid, ..)| i64::from(oid.to_u32()) == data_type).unwrap_or(TYPES[2]);
        let declared = label::get(oid, 0, PROVIDER)
            .filter(|label| home::parse(label).is_none())
            .map_or(Ok(Declared { increment, start }), |label| Declared::parse(&label));
        Self {
            oid,
            name,
            declared: declared.or_raise(),
            stride,
            bounds: min.into()..=max.into(),
            cycles: cycles != 0,
            cache,
            type_name,
        }
    }

    /// Reads a sequence that version 0.2.0-dev may have interleaved, which supported only an increment of 1.
    pub fn read_shared(oid: Oid) -> Self {
        let mut sequence = Self::read(oid);
        if !has_label(oid) && is_shared(oid) && TYPES.iter().any(|(.., stride)| *stride == sequence.declared.increment)
        {
            sequence.declared.increment = 1;
        }
        sequence
    }

    /// Creates it on a node, unless CREATE TABLE will do so for an identity column of a table for which `is_created` holds.
    pub fn create_on(&self, link: &Link, is_created: impl Fn(Oid) -> bool) {
        if !catalog::sequences::identity_column(self.oid).is_some_and(|(table, _)| is_created(table)) {
            let statements = server::with_portable_settings(|| spi::one::<String>(CREATE, &[self.oid.into()]));
            run_on(link, &statements.unwrap_or_default(), SYSTEM).or_raise();
        }
    }

    /// The increment and start that the user declared.
    pub fn declared(&self) -> (i64, i64) {
        (self.declared.increment, self.declared.start)
    }

    pub(super) fn last_of_range(&self) -> i64 {
        *(if self.declared.increment > 0 { self.bounds.end() } else { self.bounds.start() }) as i64
    }

    /// The declared sequence's next value after a `last_value` and `is_called`.
    pub fn after(&self, (last, is_called): (i64, bool)) -> i128 {
        i128::from(last) + if is_called { i128::from(self.declared.increment) } else { 0 }
    }

    fn furthest(&self, one: (i64, bool), other: (i64, bool)) -> (i64, bool) {
        if (self.after(other) > self.after(one)) == (self.declared.increment > 0) { other } else { one }
    }

    /// The furthest `last_value` and `is_called` of this node and the given ones. Does not block `nextval`.
    pub fn position<'a>(&self, others: impl Iterator<Item = &'a Link>) -> (i64, bool) {
        if home::node_of(self.oid).is_some() {
            return counter::read(self.oid).map(|state| (state.last_value, state.is_called)).or_raise();
        }
        let query = format!("SELECT pg_catalog.concat_ws(' ', last_value, is_called) FROM {}", self.name);
        let parse = |text: Option<String>| {
            let parts = text.as_deref().and_then(|text| text.split_once(' '));
            let position = parts.and_then(|(last, is_called)| Some((last.parse().ok()?, is_called == "t")));
            position
                .ok_or_else(|| OrochiError::Internal(format!("unexpected state of sequence {}: {text:?}", self.name)))
                .or_raise()
        };
        let others = others.map(|link| parse(ask(link, &query, &[]).or_raise().pop()));
        others.fold(parse(spi::one::<String>(&query, &[])), |one, other| self.furthest(one, other))
    }

    /// `position`, or the furthest value in the numeric columns that the sequence fills. Reads those columns on all nodes.
    pub fn position_in_columns(&self, position: (i64, bool)) -> (i64, bool) {
        let aggregate = if self.declared.increment > 0 { "max" } else { "min" };
        let read = |row: &spi::Row| Some(std::iter::zip(row.get::<Vec<String>>(1)?, row.get::<Vec<Oid>>(2)?));
        let columns = spi::first(COLUMN_QUERIES, &[self.oid.into(), aggregate.into()], read).into_iter().flatten();
        let values = columns.filter_map(|(query, owner)| owner_code::confine(owner, || spi::one::<i64>(&query, &[])));
        values.fold(position, |position, value| self.furthest(position, (value, true)))
    }

    /// A statement that blocks `nextval` until the transaction ends.
    pub fn lock(&self) -> String {
        format!("ALTER SEQUENCE {} CACHE {}", self.name, self.cache)
    }

    /// The statements that move a node's copy beyond a position, unless it is there already.
    pub fn advance(&self, node: NodeId, position: (i64, bool)) -> String {
        let next = self.declared.first_of_node(self.after(position), node, self.stride);
        let within = next.clamp(*self.bounds.start(), *self.bounds.end());
        let (lock, name, literal, is_exhausted) =
            (self.lock(), &self.name, pgrx::spi::quote_literal(&self.name), within != next);
        let setval = setval::for_one_copy();
        let before = if self.declared.increment > 0 { "<" } else { ">" };
        format!(
            "{lock}; SELECT (SELECT moved FROM {setval}({literal}, {within}, {is_exhausted}) moved) FROM {name} WHERE last_value {before} {next}"
        )
    }

    /// The first value beyond all that this node and the given ones have returned. Blocks `nextval` there until the transaction ends.
    fn next_value<'a>(&self, others: impl Iterator<Item = &'a Link>) -> i128 {
        ddl::execute(&self.lock());
        self.after(self.position(others.inspect(|link| run_on(link, &self.lock(), SYSTEM).or_raise())))
    }

    /// Replaces interleaved copies with a single counter, which continues beyond their values unless it is restarted.
    fn merge_counters(&self, nodes: &AllNodes, restart: Option<i64>) {
        let next = restart.map_or_else(|| self.next_value(nodes.others().map(|link| &**link)), i128::from);
        let position = if self.bounds.contains(&next) { (next as i64, false) } else { (self.last_of_range(), true) };
        let home = placement::default_home(&nodes.map);
        nodes.map.nodes.iter().for_each(|node| self.install(&nodes.map, node.id, home, position));
    }

    /// Interleaves the copy on a joining node. The other copies already skip its values, and are not locked.
    pub fn extend_to(&self, nodes: &AllNodes, joining: &Link) {
        let node = joining.node().id;
        let next = self.after(self.position(nodes.others().map(|link| &**link).filter(|link| link.node().id != node)));
        run_on(joining, &self.interleaved(node, next).join("; "), SYSTEM).or_raise();
    }

    pub(super) fn alter_as_declared(&self, restart: Option<i64>) -> String {
        self.alter(self.declared.increment.into(), self.declared.start.into(), restart.map(Into::into))
    }

    fn alter(&self, increment: i128, start: i128, restart: Option<i128>) -> String {
        let restart = restart.map(|next| format!("RESTART {next}")).unwrap_or_default();
        let Self { name, type_name, bounds, cache, .. } = self;
        let (min, max, cycle) = (bounds.start(), bounds.end(), if self.cycles { "CYCLE" } else { "NO CYCLE" });
        format!(
            "ALTER SEQUENCE {name} AS {type_name} INCREMENT {increment} MINVALUE {min} MAXVALUE {max} START {start} {restart} CACHE {cache} {cycle}"
        )
    }

    /// The statements after which a node's copy continues with its own values, at or after `next`.
    fn interleaved(&self, node: NodeId, next: i128) -> [String; 2] {
        let Self { name, declared, stride, .. } = self;
        if self.cycles {
            let what = format!("cannot share sequence {name} between nodes, because it cycles");
            OrochiError::Unsupported { what, hint: Some("Call orochi.finalize_upgrade() first.") }.raise();
        }
        let [start, next] = [declared.start.into(), next].map(|from| declared.first_of_node(from, node, *stride));
        if i64::from(node) > *stride || !self.bounds.contains(&start) || !self.bounds.contains(&next) {
            OrochiError::OperationFailed {
                what: format!("sequence {name} has no values left for node {node}"),
                sqlstate: PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED,
                detail: format!("A sequence of type {} is divided among node numbers 1 to {stride}.", self.type_name),
                hint: Some("Give the sequence a wider type or range."),
            }
            .raise();
        }
        let label = format!("SECURITY LABEL FOR orochi_sequence ON SEQUENCE {name} IS '{}'", declared.label());
        // With the label of a single counter, the copy would be parked.
        [label, self.alter(i128::from(declared.increment) * i128::from(*stride), start, Some(next))]
    }

    /// Interleaves a sequence that every node has just created for itself.
    pub fn interleave_new(&self, me: NodeId) {
        self.interleaved(me, self.declared.start.into()).iter().for_each(|statement| ddl::execute(statement));
    }

    /// Interleaves all copies, beyond the values that were returned here and on the nodes for which `was_in_use` holds.
    pub fn interleave(&self, nodes: &AllNodes, was_in_use: impl Fn(NodeId) -> bool) {
        self.restart(
            nodes,
            self.next_value(nodes.others().map(|link| &**link).filter(|link| was_in_use(link.node().id))),
        );
    }

    pub(super) fn restart(&self, nodes: &AllNodes, next: i128) {
        if owning_column(self.oid).is_none() || self.declared.increment != 1 {
            self.require_current_setval();
        }
        self.interleaved(nodes.map.me, next).iter().for_each(|statement| ddl::execute(statement));
        for link in nodes.others() {
            run_on(link, &self.interleaved(link.node().id, next).join("; "), SYSTEM).or_raise();
        }
    }

    /// The `setval` of version 0.2.0-dev ignores the label, and would make nodes return the same values.
    fn require_current_setval(&self) {
        let outdated = "SELECT extversion FROM pg_extension WHERE extname = 'orochi' AND extversion = '0.2.0-dev'";
        if let Some(version) = server::with_system_names(|| spi::one::<String>(outdated, &[])) {
            let what = format!("cannot share sequence {} between nodes with extension version {version}", self.name);
            OrochiError::Unsupported { what, hint: Some("Run ALTER EXTENSION orochi UPDATE on every node.") }.raise();
        }
    }

    /// Gives all copies the parameters that a statement has given this node's. `self` was read before the statement.
    pub fn propagate(&self, nodes: &AllNodes, change: &Change, was_shared: bool) {
        let increment = change.increment.unwrap_or(self.declared.increment);
        let start = change.start.unwrap_or(self.declared.start);
        let changed = Self { declared: Declared { increment, start }, ..Self::read(self.oid) };
        if !was_shared {
            nodes.others().for_each(|link| changed.create_on(link, |_| false));
        }
        match change.restart {
            _ if !was_shared => changed.place(nodes),
            restart if home::node_of(self.oid).is_some() => {
                changed.propagate_parameters(nodes, restart.map(|next| next.unwrap_or(start)));
                changed.place(nodes);
            }
            restart if changed.needs_single_counter() => {
                changed.merge_counters(nodes, restart.map(|next| next.unwrap_or(start)))
            }
            Some(next) => changed.restart(nodes, next.unwrap_or(start).into()),
            None => changed.interleave(nodes, |_| true),
        }
        if change.owned_by {
            let column = owning_column(self.oid).unwrap_or_else(|| "NONE".into());
            nodes.run(&format!("ALTER SEQUENCE {} OWNED BY {column}", self.name), SYSTEM).or_raise();
        }
    }

    /// The statements that make it an ordinary sequence of this node, which continues beyond the values of all nodes.
    pub fn unshared(&self, nodes: Option<&AllNodes>) -> String {
        let next = self.next_value(nodes.into_iter().flat_map(AllNodes::others).map(|link| &**link));
        let within = next.clamp(*self.bounds.start(), *self.bounds.end());
        let (alter, setval) = (self.alter_as_declared(Some(within as i64)), setval::for_one_copy());
        let (name, literal, is_exhausted) = (&self.name, pgrx::spi::quote_literal(&self.name), within != next);
        format!(
            "SECURITY LABEL FOR orochi_sequence ON SEQUENCE {name} IS NULL; {alter}; SELECT moved FROM {setval}({literal}, {within}, {is_exhausted}) moved;"
        )
    }
}

/// Registers the label provider. Once, in `_PG_init`.
pub fn register() {
    label::register(PROVIDER, |object, text| {
        if !Catalog::Relation.is(object.classId) || !is_sequence(object.objectId) {
            OrochiError::WrongObject { what: "provider \"orochi_sequence\" labels only sequences".into() }.raise();
        }
        text.filter(|text| home::parse(text).is_none()).map(Declared::parse).transpose().or_raise();
        crate::pg::OpenRel::table(object.objectId, LockMode::NoLock).rel().invalidate();
    });
    crate::monitor::health::sequences::IS_REMOTE.get_or_init(|| |oid| home::remote_node_of(oid).is_some());
}

pub fn is_sequence(relation: Oid) -> bool {
    RelKind::of(relation) == RelKind::SEQUENCE
}

pub fn has_label(sequence: Oid) -> bool {
    label::get(sequence, 0, PROVIDER).is_some()
}

/// Whether a relation is a sequence that all nodes have.
pub fn is_shared(relation: Oid) -> bool {
    is_sequence(relation) && (has_label(relation) || owning_column(relation).is_some())
}

/// The qualified name of the column that owns a sequence, if it is in a distributed or reference table.
pub fn owning_column(sequence: Oid) -> Option<String> {
    let (table, column) = catalog::sequences::owning_column(sequence)?;
    Distribution::of(table)?;
    Some(format!("{}.{}", name_of(table)?, names::quoted(&names::column(table, column)?)))
}

/// The sequence of an identity column.
pub fn of_identity(table: Oid, column: &CStr) -> Option<Oid> {
    let column = lookup::column(table, column)?;
    catalog::sequences::owned_by(table)
        .into_iter()
        .find(|sequence| catalog::sequences::identity_column(*sequence) == Some((table, column)))
}

/// The sequences that a table owns or uses in a default.
pub fn used_by(table: Oid) -> Vec<Oid> {
    server::with_system_names(|| spi::one(USED, &[table.into()])).unwrap_or_default()
}

/// All shared sequences.
pub fn shared() -> Vec<Oid> {
    let query = "SELECT array_agg(seqrelid ORDER BY seqrelid) FROM pg_sequence";
    let all: Vec<Oid> = server::with_system_names(|| spi::one(query, &[])).unwrap_or_default();
    all.into_iter().filter(|sequence| is_shared(*sequence)).collect()
}

/// Shares a sequence, unless it is shared already.
pub fn share(nodes: &AllNodes, sequence: Oid) {
    if !is_shared(sequence) {
        export_one(nodes, sequence, &[]).place(nodes);
    }
}

/// Creates the sequences that some tables need on the other nodes, and returns those that the caller has to [place](Sequence::place).
#[must_use]
pub fn export(nodes: &AllNodes, tables: &[Oid]) -> Vec<Sequence> {
    let export = |oid| match is_shared(oid) {
        true => home::node_of(oid).map(|_| Sequence::read(oid)),
        false => Some(export_one(nodes, oid, tables)),
    };
    let mut seen = std::collections::HashSet::new();
    tables.iter().copied().flat_map(used_by).filter(|oid| seen.insert(*oid)).filter_map(export).collect()
}

fn export_one(nodes: &AllNodes, oid: Oid, tables: &[Oid]) -> Sequence {
    server::require_owner_of(oid);
    let sequence = Sequence::read(oid);
    if relations::is_temporary(oid) {
        let what = format!("cannot share temporary sequence {} between nodes", sequence.name);
        OrochiError::Unsupported { what, hint: Some("Use a permanent sequence.") }.raise();
    }
    nodes.others().for_each(|link| sequence.create_on(link, |owner| tables.contains(&owner)));
    sequence
}

/// The table in the OWNED BY clause of sequence options.
pub fn owned_by_clause(options: NodeList) -> Option<Ref<pg_sys::RangeVar>> {
    let clause = options.option(c"owned_by")?;
    parse_tree::table_of_member(child!(clause.arg)?.as_list())
}

#[cfg(test)]
mod unit {
    use super::Declared;

    #[test]
    fn nodes_take_turns() {
        let firsts =
            |increment, start, from| [1, 2, 3].map(|node| Declared { increment, start }.first_of_node(from, node, 16));
        assert_eq!(firsts(1, 1, 1), [1, 2, 3]);
        assert_eq!(firsts(1, 1, 3), [17, 18, 3]);
        assert_eq!(firsts(50, 1, 2), [801, 51, 101]);
        assert_eq!(firsts(-1, -1, -2), [-17, -2, -3]);
    }
}
