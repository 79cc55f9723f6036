//! Foresees the locks of a statement that conflict with queries or writes, on relations that all nodes have.
//!
//! Nothing is locked for a user who may not run the statement, so that it cannot be used to block a table.

use super::acquire::DdlLock;
use crate::cluster::ddl::conversion::{new_tables, pending_keys};
use crate::cluster::ddl::utility::classification::{self, Scope};
use crate::cluster::ddl::utility::named::{self, Kind};
use crate::cluster::ddl::{partitions, unsharded};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::settings;
use crate::pg::catalog::{Catalog, Object, RelKind, constraints, lookup, relations};
use crate::pg::compat::locks::holds_at_least;
use crate::pg::ffi::headers;
use crate::pg::node::parse_tree::{self, Subcommand, Utility};
use crate::pg::node::{NodeRef, Ref, field, items, nodes, object_names};
use crate::pg::pg_sys::{self, NodeTag, ObjectType, Oid, RangeVar};
use crate::pg::transaction::state;
use crate::pg::{LockMode, partition, server, spi};

const DEPENDENTS: &str = include_str!("dependents.sql");
const DEFAULT_PARTITION: &str = "SELECT partdefid FROM pg_partitioned_table WHERE partrelid = $1 AND partdefid <> 0";
const WRITABLE_SCHEMA: &str = "SELECT $1 WHERE has_schema_privilege($1, 'CREATE')";
/// The other tables of the foreign keys from and to table `$1`.
const LINKED_TABLES: &str = "SELECT DISTINCT CASE $1 WHEN conrelid THEN confrelid ELSE conrelid END FROM pg_constraint
    WHERE contype = 'f' AND $1 IN (conrelid, confrelid) AND conrelid <> confrelid AND conparentid = 0";
/// The tables with a column of domain `$1`, or of a domain over it.
const DOMAIN_USERS: &str = "WITH RECURSIVE domains (oid) AS (
        SELECT $1 UNION SELECT t.oid FROM domains d JOIN pg_type t ON t.typbasetype = d.oid)
    SELECT DISTINCT objid FROM pg_depend JOIN domains ON refobjid = domains.oid JOIN pg_class c ON c.oid = objid
    WHERE refclassid = 'pg_type'::regclass AND classid = 'pg_class'::regclass AND relkind IN ('r', 'p', 'm')";

#[derive(Clone, Copy)]
pub struct Target {
    pub relation: Oid,
    pub mode: LockMode,
}

/// The locks that the transaction does not hold yet.
#[derive(Default)]
pub struct Targets {
    list: Vec<Target>,
    /// Whether all nodes will execute the statement.
    pub is_propagated: bool,
}

/// An object that is dropped or rebuilt, and the number of a column or 0.
type Dropped = (Object, i32);

/// Whether such a statement can take these locks. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(
        tag,
        T_AlterDomainStmt
            | T_AlterObjectSchemaStmt
            | T_AlterPolicyStmt
            | T_AlterSeqStmt
            | T_AlterTableStmt
            | T_ClusterStmt
            | T_CreatePolicyStmt
            | T_CreateStmt
            | T_CreateTrigStmt
            | T_DropStmt
            | T_IndexStmt
            | T_LockStmt
            | T_ReindexStmt
            | T_RenameStmt
            | T_RuleStmt
            | T_TruncateStmt
            | T_ViewStmt
    )
}

/// False if PostgreSQL will refuse the statement before it takes a lock.
pub fn may_run(statement: NodeRef) -> bool {
    !state::is_read_only() || statement.tag() == NodeTag::T_LockStmt
}

/// Whether a statement takes the DDL lock. Maintenance does not.
pub fn ddl_lock(statement: NodeRef) -> DdlLock {
    match statement.utility() {
        Utility::Lock(_) | Utility::Cluster(_) | Utility::Reindex(_) => DdlLock::Omit,
        _ => DdlLock::Take,
    }
}

/// Whether a statement changes another object of the cluster, and through it any tables. Looking that object up locks it, which the
/// DDL lock must precede.
pub fn is_found_by_dependencies(statement: NodeRef) -> bool {
    let may_reach_tables = match statement.utility() {
        Utility::Drop(drop) => drop.cascades(),
        _ => statement.cast().is_some_and(validates_domain),
    };
    may_reach_tables
        && classification::of(statement) == Scope::Cluster
        && settings::ddl_propagation()
        && !server::in_extension_script()
}

fn validates_domain(alter: Ref<pg_sys::AlterDomainStmt>) -> bool {
    // ADD CONSTRAINT, SET NOT NULL and VALIDATE CONSTRAINT.
    b"COV".contains(&(alter.subtype as u8))
}

fn is_shared(relation: Oid) -> bool {
    matches!(Kind::of(relation), Kind::Table | Kind::View | Kind::Sequence)
}

fn query(text: &str, object: Oid) -> Vec<Oid> {
    server::with_system_names(|| spi::column(text, &[object.into()]))
}

/// The relations that dropping these objects locks exclusively.
fn dependents(dropped: &[Dropped], cascades: bool) -> Vec<Oid> {
    if dropped.is_empty() {
        return Vec::new();
    }
    let classes = Vec::from_iter(dropped.iter().map(|((class, _), _)| *class));
    let objects = Vec::from_iter(dropped.iter().map(|((_, object), _)| *object));
    let columns = Vec::from_iter(dropped.iter().map(|(_, column)| *column));
    let query = || spi::column(DEPENDENTS, &[classes.into(), objects.into(), columns.into(), cascades.into()]);
    // The recursion is estimated at far more rows than it has.
    server::with_system_names(|| server::with_setting(c"jit", Some(c"off"), query))
}

impl Targets {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn into_vec(self) -> Vec<Target> {
        self.list
    }

    pub fn of_table(table: Oid, mode: LockMode) -> Self {
        let mut targets = Self::default();
        targets.add(table, mode);
        targets
    }

    /// A local table only gets its foreign keys on the other nodes. Any other loses them, or their guards, and its views.
    pub fn of_conversion(table: Oid) -> Self {
        let mut targets = Self::of_table(table, LockMode::AccessExclusive);
        if Distribution::of(table).is_some() || pending_keys::exist(table) {
            targets.add_dependents(&[(Catalog::Relation.object(table), 0)], true);
        } else {
            targets.add_all(query(LINKED_TABLES, table), LockMode::ShareRowExclusive);
        }
        targets
    }

    pub fn of_statement(statement: NodeRef) -> Self {
        let mut targets = Self::default();
        if is_found_by_dependencies(statement) {
            targets.add_users_of_object(statement);
        } else {
            targets.add_statement(statement);
        }
        targets
    }

    /// Adds a relation with the partitions and children that clients can use by themselves. Shards and chunks are reached through their table.
    fn add(&mut self, relation: Oid, mode: LockMode) {
        if mode.raw() < LockMode::Share.raw() || holds_at_least(relation, mode) || !is_shared(relation) {
            return;
        }
        self.push(relation, mode);
        if partitions::is_parent(relation) || unsharded::is(relation) {
            let members = partition::below(relation).into_iter().filter(|member| Distribution::of(*member).is_some());
            members.for_each(|member| self.push(member, mode));
        }
    }

    fn push(&mut self, relation: Oid, mode: LockMode) {
        match self.list.iter_mut().find(|target| target.relation == relation) {
            Some(target) if target.mode.raw() < mode.raw() => target.mode = mode,
            Some(_) => {}
            None => self.list.push(Target { relation, mode }),
        }
    }

    fn add_all(&mut self, relations: Vec<Oid>, mode: LockMode) {
        relations.into_iter().for_each(|relation| self.add(relation, mode));
    }

    fn add_dependents(&mut self, dropped: &[Dropped], cascades: bool) {
        self.add_all(dependents(dropped, cascades), LockMode::AccessExclusive);
    }

    /// Adds a relation that the statement names, or the table of an index. Returns it, unless the statement will fail or concerns no other node.
    fn add_named_if(
        &mut self,
        name: Option<Ref<RangeVar>>,
        mode: LockMode,
        is_allowed: fn(Oid) -> bool,
    ) -> Option<Oid> {
        let (relation, _) = named::find(name).filter(|(relation, _)| relations::class(*relation).is_some())?;
        if relations::is_temporary(relation) || !is_allowed(relation) || Kind::of(relation) == Kind::Shard {
            return None;
        }
        self.is_propagated |= is_shared(relation);
        self.add(relation, mode);
        Some(relation)
    }

    fn add_owned(&mut self, name: Option<Ref<RangeVar>>, mode: LockMode) -> Option<Oid> {
        self.add_named_if(name, mode, server::owns)
    }

    fn add_statement(&mut self, statement: NodeRef) {
        use LockMode::*;
        let (name, mode) = match statement.utility() {
            Utility::AlterTable(alter) => return self.add_alter_table(alter),
            Utility::CreateTable(create) => return self.add_create_table(create),
            Utility::Drop(drop) if !drop.concurrent => return self.add_drop(drop),
            Utility::Truncate(truncate) => return self.add_truncate(truncate),
            Utility::Lock(lock) if !lock.nowait && lock.mode >= Share.raw() => {
                let mode = LockMode::from_raw(lock.mode);
                // LOCK takes no snapshot, so it runs no query. The one that tells whether a view is shared is left out.
                let is_allowed = |table| RelKind::of(table) != RelKind::VIEW && relations::may_lock(table);
                for name in items!(lock.relations, RangeVar) {
                    self.add_named_if(Some(name), mode, is_allowed);
                }
                return;
            }
            Utility::CreateTrigger(create) => {
                self.add_named_if(field!(create.relation), ShareRowExclusive, relations::may_create_trigger);
                return;
            }
            Utility::Cluster(cluster) => return self.add_rebuilt(field!(cluster.relation)),
            Utility::Reindex(reindex) if nodes!(reindex.params).option(c"concurrently").is_none() => {
                return self.add_rebuilt(field!(reindex.relation));
            }
            Utility::CreateIndex(create) if !create.concurrent => (field!(create.relation), Share),
            Utility::Rename(rename) if rename.renameType != ObjectType::OBJECT_INDEX => {
                (field!(rename.relation), AccessExclusive)
            }
            Utility::AlterObjectSchema(alter) => (field!(alter.relation), AccessExclusive),
            Utility::AlterPolicy(alter) => (field!(alter.table), AccessExclusive),
            Utility::AlterSequence(alter) => (field!(alter.sequence), ShareRowExclusive),
            Utility::CreatePolicy(create) => (field!(create.table), AccessExclusive),
            Utility::CreateRule(create) => (field!(create.relation), AccessExclusive),
            Utility::CreateView(create) if create.replace => (field!(create.view), AccessExclusive),
            _ => return,
        };
        self.add_owned(name, mode);
    }

    /// CLUSTER and REINDEX. On a partitioned table they commit after each partition, so they never hold locks on two nodes.
    fn add_rebuilt(&mut self, name: Option<Ref<RangeVar>>) {
        let is_whole = named::find(name).is_some_and(|(table, _)| RelKind::of(table) != RelKind::PARTITIONED_TABLE);
        if is_whole && settings::ddl_propagation() {
            // REINDEX locks only the indexes exclusively, but planning any query locks all of them.
            self.add_owned(name, LockMode::AccessExclusive);
        }
    }

    fn add_alter_table(&mut self, alter: Ref<pg_sys::AlterTableStmt>) {
        let Some(table) = self.add_owned(field!(alter.relation), alter.lock_mode()) else { return };
        for command in alter.commands() {
            let column = || {
                let number = lookup::column(table, command.name())?;
                Some((Catalog::Relation.object(table), i32::from(number)))
            };
            let cascades = command.behavior == pg_sys::DropBehavior::DROP_CASCADE;
            match command.kind() {
                Subcommand::AddColumn(column) => column.constraints().for_each(|key| self.add_referenced(key)),
                Subcommand::AddConstraint(constraint) => self.add_referenced(constraint),
                Subcommand::DropColumn => self.add_dependents(column().as_slice(), cascades),
                // Foreign keys from and to the column are rebuilt.
                Subcommand::AlterColumnType(_) => {
                    let mut rebuilt = dependents(column().as_slice(), true);
                    rebuilt.retain(|relation| Distribution::of(*relation).is_some());
                    self.add_all(rebuilt, LockMode::AccessExclusive);
                }
                Subcommand::DropConstraint => {
                    let constraint = constraints::by_name(table, command.name());
                    self.add_dependents(
                        constraint.map(|oid| ((headers::ConstraintRelationId.into(), oid), 0)).as_slice(),
                        cascades,
                    );
                }
                Subcommand::AttachPartition(partition) | Subcommand::DetachPartition(partition)
                    if !partition.concurrent && alter.is_for_table() =>
                {
                    self.add_owned(field!(partition.name), LockMode::AccessExclusive);
                    self.add_for_new_bounds(table);
                }
                _ => {}
            }
        }
    }

    /// The table that a new foreign key references.
    fn add_referenced(&mut self, constraint: Ref<pg_sys::Constraint>) {
        if let Some(table) = parse_tree::relation(field!(constraint.pktable)) {
            self.add(table, LockMode::ShareRowExclusive);
        }
    }

    /// What a partitioned table locks when it gets or loses a partition.
    fn add_for_new_bounds(&mut self, parent: Oid) {
        self.add_all(query(DEFAULT_PARTITION, parent), LockMode::AccessExclusive);
        self.add_all(query(LINKED_TABLES, parent), LockMode::ShareRowExclusive);
    }

    fn add_create_table(&mut self, create: Ref<pg_sys::CreateStmt>) {
        let Some(name) = field!(create.relation).filter(|name| !name.creates_temporary()) else { return };
        if parse_tree::relation_to_create(name).is_some() {
            return;
        }
        self.is_propagated = new_tables::is_single_shard_default();
        if !create.partbound.is_null() {
            let name = items!(create.inhRelations, RangeVar).next();
            let Some(parent) = self.add_owned(name, LockMode::AccessExclusive).filter(|parent| is_shared(*parent))
            else {
                return;
            };
            self.add_for_new_bounds(parent);
        }
        for element in nodes!(create.tableElts).iter() {
            let of_column = element.cast::<pg_sys::ColumnDef>().into_iter().flat_map(Ref::constraints);
            of_column.chain(element.cast()).for_each(|constraint| self.add_referenced(constraint));
        }
        if !self.is_empty() && query(WRITABLE_SCHEMA, name.creation_schema()).is_empty() {
            self.list.clear();
        }
    }

    fn add_drop(&mut self, drop: Ref<pg_sys::DropStmt>) {
        use ObjectType::*;
        let mut dropped = Vec::new();
        for name in nodes!(drop.objects).iter() {
            match drop.removeType {
                OBJECT_TABLE | OBJECT_INDEX | OBJECT_MATVIEW | OBJECT_VIEW | OBJECT_SEQUENCE => {
                    let name = parse_tree::relation_name(name.as_list());
                    let Some(table) = self.add_owned(name, LockMode::AccessExclusive) else { continue };
                    let relation = named::relation(name);
                    dropped.push((Catalog::Relation.object(relation), 0));
                    if let Some(parent) = partition::attached_to(table).filter(|_| relation == table) {
                        self.add(parent, LockMode::AccessExclusive);
                    }
                }
                OBJECT_POLICY | OBJECT_RULE | OBJECT_TRIGGER => {
                    self.add_owned(parse_tree::table_of_member(name.as_list()), LockMode::AccessExclusive);
                }
                _ => return,
            }
        }
        self.add_dependents(&dropped, drop.cascades());
    }

    fn add_truncate(&mut self, truncate: Ref<pg_sys::TruncateStmt>) {
        let add = |name| self.add_named_if(Some(name), LockMode::AccessExclusive, relations::may_truncate);
        let mut tables = Vec::from_iter(items!(truncate.relations, RangeVar).filter_map(add));
        if truncate.behavior == pg_sys::DropBehavior::DROP_CASCADE {
            relations::add_referencing_tables(&mut tables);
            tables.retain(|table| relations::may_truncate(*table));
            self.add_all(tables, LockMode::AccessExclusive);
        }
    }

    /// The tables that depend on a type, function, schema or the like. The object's owner is not known here, so only the user's own count.
    fn add_users_of_object(&mut self, statement: NodeRef) {
        let (mut users, mode) = match statement.as_drop() {
            Some(drop) => {
                let dropped = Vec::from_iter(object_names::dropped(drop).into_iter().map(|object| (object, 0)));
                (dependents(&dropped, true), LockMode::AccessExclusive)
            }
            None => {
                let domains = object_names::changed(statement).into_iter();
                (domains.flat_map(|(_, domain)| query(DOMAIN_USERS, domain)).collect(), LockMode::Share)
            }
        };
        users.retain(|relation| is_shared(*relation) && server::owns(*relation));
        self.add_all(users, mode);
    }
}
