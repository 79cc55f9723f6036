//! The objects of one database, as `inventory.sql` describes them, and their dependencies.

use crate::cluster::ddl::recreate::definitions::OBJECTS;
use crate::cluster::sequences;
use crate::cluster::sequences::ddl::Sequence;
use crate::mirror::catalog::Table;
use crate::mirror::local;
use crate::mirror::source::Source;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The first version with the privilege MAINTAIN.
const MAINTAIN_VERSION: u32 = 17;
/// The first version in which schema `public` belongs to `pg_database_owner`, not to the bootstrap superuser.
const DATABASE_OWNER_VERSION: u32 = 15;

/// In the order of creation, unless dependencies require another.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The local one, whatever its name. Its parts include the privileges of built-in objects.
    Database,
    Schema,
    Extension,
    Type,
    Table,
    Sequence,
    Owner,
    Function,
    #[default]
    Other,
    NotNull,
    Default,
    Identity,
    PrimaryKey,
    Constraint,
    UniqueIndex,
    Index,
    /// The name of a partition's part of an index.
    IndexName,
    ForeignKey,
    View,
    MaterializedView,
    /// Also rules.
    Trigger,
    /// Also ENABLE ROW LEVEL SECURITY.
    Policy,
    Setting,
    /// Affects the mirror's own writes, so it waits for the cutover.
    WriteSetting,
    Privilege,
    Comment,
    /// The rows of a materialized view.
    Contents,
}

impl Kind {
    /// Whether it disappears with its object, and never blocks DDL.
    pub fn is_attribute(self) -> bool {
        matches!(self, Self::Owner | Self::Privilege | Self::Comment | Self::Contents | Self::IndexName)
    }

    /// Whether a part that only the local object has would change what statements do.
    pub fn changes_behavior(self) -> bool {
        !matches!(self, Self::Index | Self::Setting | Self::Comment | Self::Owner | Self::Contents)
    }
}

#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct Column {
    pub name: String,
    pub type_name: String,
    /// These two are clauses, which may be empty.
    pub collation: String,
    pub generation: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Object {
    pub kind: Kind,
    /// Identifies it on both sides, and in messages: `index by_date on public.orders`.
    pub key: String,
    /// Its catalog and OID.
    pub id: Option<String>,
    /// The object that it is part of. This and `needs` hold IDs until [`Inventory::new`] makes them keys.
    pub parent: Option<String>,
    /// Objects, each with a column or an empty string.
    pub needs: Vec<(String, String)>,
    /// The parent's column that it belongs to.
    pub column: Option<String>,
    /// Its name after COMMENT ON.
    pub target: Option<String>,
    /// Its qualified name, if it is a relation.
    pub relation: Option<String>,
    /// The name of a constraint or an extension.
    pub name: Option<String>,
    /// The name that an index or a sequence takes in its table's schema.
    pub relname: Option<String>,
    pub schema: Option<String>,
    pub owner: Option<String>,
    /// The quoted roles that it names.
    pub roles: Vec<String>,
    /// The OID of a table's partition root, or of the table that owns a sequence.
    pub table: Option<u32>,
    /// Its place among its parent's privileges or settings. A grantor's own privilege precedes those that it has granted.
    pub position: u32,
    /// What is compared. Unless there is `create`, it also creates the object.
    pub definition: String,
    pub create: Option<String>,
    pub alter: Option<String>,
    pub drop: Option<String>,
    /// IS DISTINCT FROM and the like have no syntax for a qualified operator.
    pub operator_schemas: Option<String>,
    pub columns: Vec<Column>,
    pub is_partition: bool,
    pub is_partitioned: bool,
    /// Only the user may create it.
    pub is_manual: bool,
}

impl Object {
    pub fn sql_create(&self) -> &str {
        self.create.as_ref().unwrap_or(&self.definition)
    }

    pub fn sql_drop(&self) -> Option<String> {
        self.drop.clone().or_else(|| Some(format!("DROP {}", self.target.as_ref()?)))
    }

    pub fn equals(&self, other: &Self) -> bool {
        self.definition == other.definition && (self.name == other.name || self.name.is_none() || other.name.is_none())
    }
}

#[derive(Clone, Default)]
pub struct Inventory {
    pub objects: BTreeMap<String, Object>,
    dependents: HashMap<String, Vec<String>>,
}

fn query() -> String {
    format!("{OBJECTS}{}", include_str!("inventory.sql"))
}

/// The query's argument.
fn argument(tables: Value, omitted: Value, source_version: u32) -> Value {
    json!({
        "tables": tables,
        "omitted": omitted,
        "database": local::value::<String>("current_database()", &[]),
        "has_maintain": pg_sys::PG_MAJORVERSION_NUM.min(source_version) >= MAINTAIN_VERSION,
        "has_database_owner": source_version >= DATABASE_OWNER_VERSION,
    })
}

pub fn read_source(source: &Source, tables: &[Table]) -> Vec<Object> {
    let oids = |wanted| Vec::from_iter(tables.iter().filter(|it| it.is_mirrored() == wanted).map(|it| it.source_oid));
    let argument = argument(json!(oids(true)), json!(oids(false)), source.major_version());
    let mut objects: Vec<Object> = source.query_catalog(&query(), &[&argument.to_string()]);
    // What a role has got on the database only in order to run the mirror is no reason to create it here.
    if let Some(login) = local::missing_roles(vec![source.value("quote_ident(current_user)", &[])]).pop() {
        let database = objects.iter().find(|it| it.kind == Kind::Database).and_then(|it| it.id.clone());
        objects.retain(|it| it.parent != database || it.kind == Kind::Owner || !it.roles.contains(&login));
    }
    objects
}

impl Inventory {
    pub fn read_local(tables: &[Table], source_version: u32) -> Self {
        let targets = Vec::from_iter(tables.iter().filter_map(|table| table.target));
        let declared = |oid: Oid| (oid.to_u32(), Sequence::read_shared(oid).declared());
        Self::new(subtransaction::releasing_locks(|| {
            server::begin_writing();
            let sequences = BTreeMap::from_iter(sequences::ddl::shared().into_iter().map(declared));
            let mut argument = argument(json!(targets), json!([]), source_version);
            argument["sequences"] = json!(sequences);
            local::query(&query(), &[pgrx::JsonB(argument).into()])
        }))
    }

    pub fn new(objects: Vec<Object>) -> Self {
        let keys: HashMap<_, _> =
            objects.iter().rev().filter_map(|it| Some((it.id.clone()?, it.key.clone()))).collect();
        let mut inventory = Self::default();
        for mut object in objects {
            if object.parent.as_ref().is_some_and(|id| !keys.contains_key(id)) {
                continue;
            }
            let parent = object.parent.clone().map(|id| (id, object.column.clone().unwrap_or_default()));
            let needs =
                object.needs.drain(..).chain(parent).filter_map(|(id, column)| Some((keys.get(&id)?.clone(), column)));
            object.needs = needs.filter(|(key, _)| *key != object.key).collect();
            object.parent = object.parent.and_then(|id| keys.get(&id).cloned());
            for (key, _) in &object.needs {
                inventory.dependents.entry(key.clone()).or_default().push(object.key.clone());
            }
            inventory.objects.insert(object.key.clone(), object);
        }
        inventory
    }

    pub fn get(&self, key: &str) -> Option<&Object> {
        self.objects.get(key)
    }

    pub fn has(&self, key: &str) -> bool {
        self.objects.contains_key(key)
    }

    pub fn all(&self) -> impl Iterator<Item = &Object> {
        self.objects.values()
    }

    pub fn table(&self, oid: u32) -> Option<&Object> {
        self.all().find(|it| it.kind == Kind::Table && it.table == Some(oid) && !it.is_partition)
    }

    /// The object itself, or the outermost one that it is part of.
    pub fn whole<'a>(&'a self, object: &'a Object) -> &'a Object {
        let chain = std::iter::successors(Some(object), |it| self.get(it.parent.as_ref()?));
        chain.take(3).last().unwrap_or(object)
    }

    pub fn needs(&self, object: &Object) -> Vec<&Object> {
        object.needs.iter().filter_map(|(key, _)| self.get(key)).collect()
    }

    pub fn dependents(&self, object: &Object) -> Vec<&Object> {
        self.dependents.get(&object.key).into_iter().flatten().filter_map(|key| self.get(key)).collect()
    }

    pub fn parts(&self, object: &Object) -> Vec<&Object> {
        self.dependents(object).into_iter().filter(|it| it.parent.as_ref() == Some(&object.key)).collect()
    }

    /// The objects and all that depend on them other than through a table, in an order in which they can be dropped.
    pub fn with_dependents<'a>(&'a self, objects: impl IntoIterator<Item = &'a Object>) -> Vec<&'a Object> {
        closure(objects, |object| self.dependents(object).into_iter().filter(|it| it.kind != Kind::Table).collect())
    }
}

/// All that `next` reaches from the objects, each after those that it reaches.
pub fn closure<'a>(
    objects: impl IntoIterator<Item = &'a Object>,
    next: impl Fn(&'a Object) -> Vec<&'a Object>,
) -> Vec<&'a Object> {
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    let mut stack = Vec::from_iter(objects.into_iter().map(|object| (object, false)));
    stack.reverse();
    while let Some((object, is_expanded)) = stack.pop() {
        if is_expanded {
            found.push(object);
        } else if seen.insert(&object.key) {
            stack.push((object, true));
            stack.extend(next(object).into_iter().map(|it| (it, false)));
        }
    }
    found
}
