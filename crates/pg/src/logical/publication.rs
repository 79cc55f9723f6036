//! Publications, and the tables that they include.

use crate::catalog::relations;
use crate::node::parse_tree::{self, string};
use crate::node::{NodeRef, child, children, field, items, object_names};
use crate::pg_sys::{self, Oid};
use crate::server::slots;
use crate::session_state::CatalogCache;
use crate::{Rel, compat, partition};
use pgrx::GucSetting;
use std::ffi::{CStr, CString};
use std::sync::OnceLock;

pub const VIA_ROOT_HINT: &str =
    "Use ALTER PUBLICATION ... SET (publish_via_partition_root = true) to publish changes under the table's name.";

/// `orochi.log_unpublished_changes`.
pub static LOG_UNPUBLISHED_CHANGES: GucSetting<bool> = GucSetting::<bool>::new(true);

static IS_WORK_TABLE: OnceLock<fn(Oid) -> bool> = OnceLock::new();

#[derive(Clone, PartialEq, Eq)]
pub struct Publication {
    pub oid: Oid,
    pub name: String,
    pub is_via_root: bool,
    pub has_deletes: bool,
    pub has_truncates: bool,
}

impl Publication {
    pub fn get(oid: Oid) -> Self {
        // SAFETY: the result is a copy with a terminated name; an unknown OID is an error.
        let (found, name) = unsafe {
            let found = &*pg_sys::GetPublication(oid);
            (found, CStr::from_ptr(found.name).to_string_lossy().into_owned())
        };
        Self {
            oid,
            name,
            is_via_root: found.pubviaroot,
            has_deletes: found.pubactions.pubdelete,
            has_truncates: found.pubactions.pubtruncate,
        }
    }

    pub fn find(name: &str) -> Option<Self> {
        let name = CString::new(name).ok()?;
        // SAFETY: a catalog lookup by a terminated name.
        let oid = unsafe { pg_sys::get_publication_oid(name.as_ptr(), true) };
        (oid != pg_sys::InvalidOid).then(|| Self::get(oid))
    }

    /// The tables that it includes by name.
    pub fn named_tables(&self) -> Vec<Oid> {
        // SAFETY: a catalog scan that returns a list of OIDs.
        unsafe {
            compat::oid_list(pg_sys::GetPublicationRelations(
                self.oid,
                pg_sys::PublicationPartOpt::PUBLICATION_PART_ROOT,
            ))
        }
    }
}

/// Registers the test for internal tables outside `orochi_internal`. Once, in `_PG_init`.
pub fn set_work_tables(test: fn(Oid) -> bool) {
    IS_WORK_TABLE.get_or_init(|| test);
}

/// Whether a table is one of Orochi's own, which are never published.
pub fn is_internal(table: Oid) -> bool {
    thread_local!(static KNOWN: CatalogCache<bool> = const { CatalogCache::for_relations() });
    let compute = || {
        // SAFETY: catalog lookups that accept missing objects.
        let (own, internal) =
            unsafe { (pg_sys::get_rel_namespace(table), pg_sys::get_namespace_oid(c"orochi_internal".as_ptr(), true)) };
        let is_work_table = |test: &fn(Oid) -> bool| test(partition::topmost(table).unwrap_or(table));
        internal != pg_sys::InvalidOid && (own == internal || IS_WORK_TABLE.get().is_some_and(is_work_table))
    };
    CatalogCache::get(&KNOWN, table, compute)
}

/// The publications that include a table, by whatever means.
pub fn including(table: Oid) -> Vec<Publication> {
    let is_publishable = relations::class(table).is_some_and(|class| {
        [pg_sys::RELKIND_RELATION, pg_sys::RELKIND_PARTITIONED_TABLE].contains(&(class.relkind as u8))
            && class.relpersistence as u8 == pg_sys::RELPERSISTENCE_PERMANENT
            && class.relrewrite == pg_sys::InvalidOid
    });
    if !is_publishable {
        return Vec::new();
    }
    // SAFETY: catalog lookups that accept any OID, and return lists of OIDs.
    let mut oids = unsafe {
        let lists = |member| {
            [pg_sys::GetRelationPublications(member), pg_sys::GetSchemaPublications(pg_sys::get_rel_namespace(member))]
        };
        let all =
            partition::ancestors(table).chain([table]).flat_map(lists).chain([pg_sys::GetAllTablesPublications()]);
        Vec::from_iter(all.flat_map(|list| compat::oid_list(list)))
    };
    oids.sort_by_key(|oid| oid.to_u32());
    oids.dedup();
    oids.into_iter().filter(|_| !is_internal(table)).map(Publication::get).collect()
}

pub fn is_published(table: Oid) -> bool {
    thread_local!(static KNOWN: CatalogCache<bool> = const { CatalogCache::for_relations() });
    CatalogCache::get(&KNOWN, table, || !including(table).is_empty())
}

/// Whether a row change that has just been made needs a [record](super::record).
///
/// Adding a table to a publication does not lock out its writers, so each row looks for invalidations.
#[inline]
pub fn wants_change(table: Rel) -> bool {
    if !super::is_enabled() || super::is_suspended() || table.is_successor() {
        return false;
    }
    // SAFETY: writers must expect invalidations anyway, at any catalog lookup.
    unsafe { pg_sys::AcceptInvalidationMessages() };
    has_consumer(table)
}

/// Whether a publication includes a table, or a slot may decode it without one.
pub fn has_consumer(table: Rel) -> bool {
    if is_published(table.oid()) {
        return true;
    }
    LOG_UNPUBLISHED_CHANGES.get() && table.is_logged() && slots::any_ignores_publications() && !is_internal(table.oid())
}

/// Raises the error of a DELETE from a table whose replica identity does not suit its publications.
pub fn check_delete(table: Rel) {
    // SAFETY: the table is open.
    unsafe { pg_sys::CheckCmdReplicaIdentity(table.raw(), pg_sys::CmdType::CMD_DELETE) };
}

/// The names of the publications that a statement creates, changes or drops, each before and after it.
pub fn changed_by(statement: NodeRef) -> Vec<(String, String)> {
    let text = |name: NodeRef| name.cast::<pg_sys::String>().and_then(|name| string!(name.sval));
    let names = if let Some(create) = statement.cast::<pg_sys::CreatePublicationStmt>() {
        Vec::from_iter(string!(create.pubname))
    } else if let Some(alter) = statement.cast::<pg_sys::AlterPublicationStmt>() {
        Vec::from_iter(string!(alter.pubname))
    } else if object_names::kind(statement) != Some(pg_sys::ObjectType::OBJECT_PUBLICATION) {
        Vec::new()
    } else if let Some(rename) = statement.cast::<pg_sys::RenameStmt>() {
        return Vec::from_iter(child!(rename.object).and_then(text).zip(string!(rename.newname)));
    } else if let Some(drop) = statement.cast::<pg_sys::DropStmt>() {
        children!(drop.objects).into_iter().filter_map(text).collect()
    } else {
        let of_owner = statement.cast::<pg_sys::AlterOwnerStmt>().and_then(|alter| child!(alter.object));
        let of_comment = statement.cast::<pg_sys::CommentStmt>().and_then(|comment| child!(comment.object));
        Vec::from_iter(of_owner.or(of_comment).and_then(text))
    };
    names.into_iter().map(|name| (name.clone(), name)).collect()
}

/// What CREATE or ALTER PUBLICATION lists. `None` is a schema or a missing table.
pub fn listed_by(statement: NodeRef) -> Vec<Option<Oid>> {
    let created = statement
        .cast::<pg_sys::CreatePublicationStmt>()
        .map(|create| Vec::from_iter(items!(create.pubobjects, PublicationObjSpec)));
    let altered = statement
        .cast::<pg_sys::AlterPublicationStmt>()
        .map(|alter| Vec::from_iter(items!(alter.pubobjects, PublicationObjSpec)));
    let objects = created.or(altered).into_iter().flatten();
    objects
        .map(|object| parse_tree::relation(field!(object.pubtable).and_then(|table| field!(table.relation))))
        .collect()
}
