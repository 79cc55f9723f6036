//! The comparison of definitions, which follows DDL, verifies, and gates the cutover.
//!
//! The same query takes an [`inventory`] of both sides, and [`scope`] selects the source's objects. An object is *shared* once both sides were
//! seen with the same definition. A running mirror changes only shared objects; the cutover also creates the others. [`repair`] runs the
//! statements, for which [`rebuild`] replaces types and columns and [`names`] frees names, and [`report`] describes what remains.

mod inventory;
mod names;
mod rebuild;
mod repair;
mod report;
mod scope;
mod text;

use super::catalog::{self, Mirror, Table};
use super::environment::Environments;
use super::local;
use super::schema::tables::KEY_INDEX_PREFIX;
use super::source::Source;
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use inventory::{Inventory, Kind, Object, closure};
use pgrx::PgSqlErrorCode;
use repair::Obstacle;
use scope::Scope;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::CStr;
use xxhash_rust::xxh3::xxh3_64;

/// A running mirror tries again later, rather than hold up its rows.
const FOLLOW_LOCK_TIMEOUT: &CStr = c"1s";
/// In [`Shared`]: the mirror has dropped the object, and creates it again when the source has it.
const ABSENT: u64 = 0;

/// For the hash of each shared object's key, that of the source's definition when it was last followed.
pub type Shared = BTreeMap<u64, u64>;

/// Changes with the definitions of either side. Needs a transaction.
pub fn fingerprint(source: &Source) -> (String, String) {
    let query = include_str!("fingerprint.sql");
    (source.value(query, &[]), local::value(query, &[]).unwrap_or_default())
}

pub struct Comparison<'a> {
    mirror: &'a Mirror,
    tables: &'a [Table],
    source_version: u32,
    environments: Environments,
    theirs: Inventory,
    ours: Inventory,
    /// The source's names of relations that have another one here.
    original_names: HashMap<String, String>,
    /// The IDs of the mirror's tables, by key.
    table_ids: HashMap<String, i32>,
    scope: Scope,
    ignored: BTreeSet<String>,
    shared: Shared,
    /// All differences count, as at the cutover.
    is_complete: bool,
    /// Created from the source's definition, which PostgreSQL may print differently.
    applied: BTreeSet<String>,
    /// The local keys at the start.
    initial: BTreeSet<String>,
    /// The user's additions to objects that were dropped in order to be created again.
    displaced: Vec<Object>,
    /// The last error for each key.
    failures: BTreeMap<String, Obstacle>,
    /// A repair has met a lock.
    pub is_blocked: bool,
}

impl<'a> Comparison<'a> {
    /// For verification and the cutover. Like all methods, it needs a transaction.
    pub fn complete(mirror: &'a Mirror, tables: &'a [Table], source: &Source) -> Self {
        let (objects, source_version) = (inventory::read_source(source, tables), source.major_version());
        let ours = Inventory::read_local(tables, source_version);
        let (theirs, original_names) = scope::localize(mirror, tables, objects, &ours);
        let stored =
            "SELECT (to_jsonb(m) ->> 'shared_definitions')::json FROM orochi_internal.mirror m WHERE mirror_id = $1";
        let mut comparison = Self {
            table_ids: tables
                .iter()
                .filter_map(|it| Some((ours.table(it.target?.to_u32())?.key.clone(), it.table_id)))
                .collect(),
            scope: Scope::new(mirror, tables, &theirs, &ours),
            ignored: scope::ignored(mirror, [&theirs, &ours]),
            shared: catalog::query(stored, &[mirror.mirror_id.into()]).pop().unwrap_or_default(),
            initial: ours.objects.keys().cloned().collect(),
            mirror,
            tables,
            source_version,
            environments: Environments::read(source),
            theirs,
            ours,
            original_names,
            is_complete: true,
            applied: BTreeSet::new(),
            displaced: Vec::new(),
            failures: BTreeMap::new(),
            is_blocked: false,
        };
        comparison.learn();
        comparison
    }

    /// For a running mirror. `None` while an exclusive lock hides a definition.
    pub fn of_shared(mirror: &'a Mirror, tables: &'a [Table], source: &Source) -> Option<Self> {
        let read = || {
            server::with_setting(c"lock_timeout", Some(FOLLOW_LOCK_TIMEOUT), || Self::complete(mirror, tables, source))
        };
        subtransaction::catch(PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, read)
            .map(|it| Self { is_complete: false, ..it })
    }

    /// Reads the local side again.
    pub fn refresh(&mut self) {
        self.ours = Inventory::read_local(self.tables, self.source_version);
        self.scope = Scope::new(self.mirror, self.tables, &self.theirs, &self.ours);
        self.learn();
    }

    /// The key in [`Shared`]. That of a table's part survives a rename of the table.
    fn hash(&self, object: &Object) -> u64 {
        let whole = self.ours.whole(object);
        match self.table_ids.get(&whole.key).zip(whole.relation.as_ref()) {
            Some((id, name)) => {
                xxh3_64(text::rename(&object.key, &HashMap::from([(name.clone(), id.to_string())])).as_bytes())
            }
            None => xxh3_64(object.key.as_bytes()),
        }
    }

    fn learn(&mut self) {
        let mut shared =
            Shared::from_iter(self.shared.iter().filter(|it| *it.1 == ABSENT).map(|(key, _)| (*key, ABSENT)));
        for object in self.ours.all() {
            let (hash, twin) =
                (self.hash(object), self.theirs.get(&object.key).filter(|it| self.scope.keys.contains(&it.key)));
            let known = self.shared.get(&hash).copied().filter(|version| *version != ABSENT || twin.is_some());
            let is_same = |twin: &&Object| {
                twin.definition == object.definition
                    || self.applied.contains(&twin.key)
                    || known.is_none() && text::resembles(&twin.definition, &object.definition)
            };
            match twin.filter(is_same).map(version).or(known) {
                Some(version) => shared.insert(hash, version),
                None => shared.remove(&hash),
            };
        }
        self.shared = shared;
    }

    pub fn into_shared(self) -> Shared {
        self.shared
    }

    fn is_shared(&self, object: &Object) -> bool {
        self.shared.contains_key(&self.hash(object))
    }

    fn is_wanted(&self, object: &Object) -> bool {
        self.scope.keys.contains(&object.key) && !self.ignored.contains(&object.key)
    }

    /// A unique key of a hypertable or sharded table must include the columns that it is partitioned by.
    fn is_distribution_key(&self, object: &Object) -> bool {
        let table = self.ours.whole(object);
        if !table.is_partitioned || !matches!(object.kind, Kind::PrimaryKey | Kind::NotNull) {
            return false;
        }
        let columns = "SELECT to_json(attname) FROM pg_partitioned_table JOIN pg_attribute ON attrelid = partrelid AND attnum = ANY (partattrs) WHERE pg_partition_root(partrelid) = $1::regclass";
        let columns: Vec<String> = local::query(columns, &[table.relation.as_deref().into()]);
        let twin = self.theirs.get(&object.key);
        match &object.column {
            Some(column) => twin.is_none() && columns.contains(column),
            None => {
                self.ours.has(&object.key)
                    && !columns.iter().all(|name| twin.is_some_and(|key| key.needs.iter().any(|it| it.1 == *name)))
            }
        }
    }

    /// [`super::schema`] changes the others together with the rows, or they wait for the cutover.
    fn may_change(&self, object: &Object) -> bool {
        let is_followed = !matches!(
            object.kind,
            Kind::Table | Kind::PrimaryKey | Kind::NotNull | Kind::IndexName | Kind::WriteSetting | Kind::Schema
        );
        // The local database has other users until the cutover.
        let is_global = || {
            [&self.theirs, &self.ours]
                .iter()
                .any(|side| matches!(side.whole(object).kind, Kind::Database | Kind::Extension))
        };
        (self.is_complete || is_followed && !is_global()) && !self.ignored.contains(&object.key)
    }

    /// Whether a local object has come from the source, so that it can be dropped.
    fn is_managed(&self, object: &Object) -> bool {
        self.may_change(object)
            && (self.is_shared(object) || self.is_complete && self.is_wanted(object))
            && !self.is_distribution_key(object)
    }

    /// The local objects that the source lacks, other than the parts of tables that are not the mirror's.
    fn local_only(&self) -> impl Iterator<Item = &Object> {
        self.ours.all().filter(|object| {
            let whole = self.ours.whole(object);
            let is_ours = whole.kind != Kind::Table
                || self.table_ids.contains_key(&whole.key)
                || self.scope.keys.contains(&whole.key);
            is_ours
                && !self.theirs.has(&object.key)
                && self.may_change(object)
                && !matches!(object.kind, Kind::Table | Kind::Owner | Kind::Extension | Kind::IndexName)
        })
    }

    /// What the source has dropped, what only the mirror needed, and what local default privileges have added to new objects.
    fn obsolete(&self) -> Vec<&Object> {
        let is_obsolete = |object: &&Object| {
            let whole = self.ours.whole(object);
            let is_scaffolding =
                object.kind == Kind::WriteSetting || object.key.starts_with(&format!("index {KEY_INDEX_PREFIX}"));
            // The copy of a dropped table stays as readable and as protected as it was.
            let stays = !self.theirs.has(&whole.key)
                && (object.kind.is_attribute() || object.kind == Kind::Policy)
                && whole.key != object.key;
            !stays
                && (self.is_managed(object)
                    || self.is_complete && is_scaffolding && self.has_source_layout(whole)
                    || object.kind == Kind::Privilege
                        && self.applied.contains(&whole.key)
                        && !self.initial.contains(&object.key))
        };
        self.local_only().filter(is_obsolete).collect()
    }

    /// Whether a local table has no partitions, or those of its source.
    fn has_source_layout(&self, table: &Object) -> bool {
        let is_its_partition = |it: &&Object| it.is_partition && it.table == table.table;
        !table.is_partitioned || self.ours.all().filter(is_its_partition).any(|it| self.theirs.has(&it.key))
    }

    fn differs(&self, theirs: &Object) -> bool {
        // A partition's part of an index comes with that index.
        let Some(ours) = self.ours.get(&theirs.key) else { return theirs.kind != Kind::IndexName };
        if !self.applied.contains(&theirs.key) || theirs.kind == Kind::IndexName {
            return !ours.equals(theirs) && !self.is_distribution_key(theirs);
        }
        ours.name.as_ref().zip(theirs.name.as_ref()).is_some_and(|(one, other)| one != other)
    }

    /// The source's objects that have to be created or replaced here, each after those that it needs.
    fn pending(&self) -> Vec<&Object> {
        let differing = Vec::from_iter(
            self.theirs.all().filter(|it| self.is_wanted(it) && self.may_change(it) && self.differs(it)),
        );
        let keys = BTreeSet::from_iter(differing.iter().map(|it| &it.key));
        let has_changed = |it: &Object| self.shared.get(&self.hash(it)).is_some_and(|known| *known != version(it));
        // Calls in function bodies are not recorded as dependencies.
        let needs_functions = differing.iter().any(|it| it.kind == Kind::Function && has_changed(it));
        let is_due = |object: &&Object| {
            let (whole, is_new) = (self.theirs.whole(object), !self.ours.has(&object.key));
            let grants_access = |it: &&Object| matches!(it.kind, Kind::Policy | Kind::Privilege) && self.is_shared(it);
            let is_stored =
                |it: &&Object| self.table_ids.contains_key(&it.key) || it.kind == Kind::Type && self.ours.has(&it.key);
            let is_stored_enum = object.kind == Kind::Type
                && !is_new
                && object.definition.contains(" AS ENUM (")
                && self.theirs.dependents(object).iter().any(is_stored);
            self.is_complete
                || is_stored_enum
                || has_changed(object)
                || is_new
                    && match object.kind {
                        Kind::Function => needs_functions,
                        Kind::Policy => self.theirs.parts(whole).iter().any(grants_access),
                        Kind::Privilege if whole.kind == Kind::Function => self.is_shared(whole),
                        _ => whole.kind != Kind::Type && self.applied.contains(&whole.key),
                    }
        };
        let mut due = Vec::from_iter(differing.iter().copied().filter(is_due));
        due.sort_by_key(|it| (it.kind, it.position));
        let is_needed = |it: &&Object| match self.ours.has(&it.key) {
            true => keys.contains(&it.key) && is_due(it),
            false => keys.contains(&it.key) || it.kind == Kind::Schema && self.is_wanted(it),
        };
        closure(due, |object| self.theirs.needs(object).into_iter().filter(is_needed).collect())
    }

    pub fn has_differences(&self) -> bool {
        !self.pending().is_empty() || !self.obsolete().is_empty()
    }

    /// The source's name and the local name of each sequence that both sides have.
    pub fn sequences(&self) -> Vec<(&String, &String)> {
        let sequences = self
            .theirs
            .all()
            .filter(|it| matches!(it.kind, Kind::Sequence | Kind::Identity) && self.scope.keys.contains(&it.key));
        let pairs = sequences.filter_map(|it| it.relation.as_ref().zip(self.ours.get(&it.key)?.relation.as_ref()));
        pairs.map(|(theirs, ours)| (self.original_names.get(theirs).unwrap_or(theirs), ours)).collect()
    }
}

fn version(object: &Object) -> u64 {
    xxh3_64(object.definition.as_bytes())
}

/// Does nothing before ALTER EXTENSION UPDATE. It locks the mirror's row, so it belongs at a transaction's end.
pub fn store(mirror: &Mirror, shared: &Shared) {
    let has_column = "EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'orochi_internal.mirror'::regclass AND attname = 'shared_definitions')";
    if local::holds(has_column, &[]) {
        let update = "UPDATE orochi_internal.mirror SET shared_definitions = $2 WHERE mirror_id = $1 AND shared_definitions IS DISTINCT FROM $2";
        catalog::execute(update, &[mirror.mirror_id.into(), serde_json::json!(shared).to_string().into()]);
    }
}
