//! Resolves the relations that a utility statement names, and classifies them as local or cluster-wide.

use super::views;
use crate::cluster::definition::Distribution;
use crate::cluster::tables::sequences;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, NodeTag, Oid, RangeVar};
use crate::pg::{LockMode, OidExt, catalog, partition};
use std::ffi::CStr;

/// The relations that a statement names.
#[derive(Default)]
pub struct Named {
    /// Tables of the cluster.
    ours: Vec<(Oid, String)>,
    /// Whether there is a view or sequence that all nodes have.
    has_shared_objects: bool,
    /// The name of a shard.
    shard: Option<String>,
    /// The name of another relation.
    other: Option<String>,
    /// The relations that only this node has.
    pub local: Vec<Oid>,
}

impl Named {
    /// # Safety
    /// `node` must be a valid utility statement.
    pub unsafe fn by(node: *mut pg_sys::Node) -> Self {
        use pg_sys::ObjectType::*;
        let mut named = Self::default();
        // SAFETY: the tag says which type the node has, and its kind of object what its lists hold.
        unsafe {
            let mut one = |name: *mut RangeVar| named.add(name);
            let of_list = |name: *mut pg_sys::Node| pg_sys::makeRangeVarFromNameList(name.cast());
            let without_last = |name| table_of_member(name);
            let of_statistics = |kind, name| {
                if kind == OBJECT_STATISTIC_EXT { table_of_statistics(name) } else { std::ptr::null_mut() }
            };
            match (*node).type_ {
                NodeTag::T_DropStmt => {
                    let drop = &*node.cast::<pg_sys::DropStmt>();
                    for name in pointers::<pg_sys::Node>(drop.objects) {
                        match drop.removeType {
                            OBJECT_TABLE | OBJECT_INDEX | OBJECT_MATVIEW | OBJECT_VIEW | OBJECT_SEQUENCE => {
                                one(of_list(name))
                            }
                            OBJECT_STATISTIC_EXT => one(table_of_statistics(name)),
                            OBJECT_POLICY | OBJECT_TRIGGER | OBJECT_RULE => one(without_last(name)),
                            _ => {}
                        }
                    }
                }
                NodeTag::T_TruncateStmt => {
                    pointers((*node.cast::<pg_sys::TruncateStmt>()).relations).into_iter().for_each(one)
                }
                NodeTag::T_LockStmt => pointers((*node.cast::<pg_sys::LockStmt>()).relations).into_iter().for_each(one),
                NodeTag::T_AlterTableStmt => one((*node.cast::<pg_sys::AlterTableStmt>()).relation),
                NodeTag::T_RenameStmt => {
                    let rename = &*node.cast::<pg_sys::RenameStmt>();
                    one(rename.relation);
                    one(of_statistics(rename.renameType, rename.object));
                }
                NodeTag::T_IndexStmt => one((*node.cast::<pg_sys::IndexStmt>()).relation),
                NodeTag::T_AlterObjectSchemaStmt => {
                    let alter = &*node.cast::<pg_sys::AlterObjectSchemaStmt>();
                    one(alter.relation);
                    one(of_statistics(alter.objectType, alter.object));
                }
                NodeTag::T_AlterOwnerStmt => {
                    let alter = &*node.cast::<pg_sys::AlterOwnerStmt>();
                    one(of_statistics(alter.objectType, alter.object));
                }
                NodeTag::T_AlterObjectDependsStmt => one((*node.cast::<pg_sys::AlterObjectDependsStmt>()).relation),
                NodeTag::T_AlterStatsStmt => {
                    one(table_of_statistics((*node.cast::<pg_sys::AlterStatsStmt>()).defnames.cast()))
                }
                NodeTag::T_CreatePolicyStmt => one((*node.cast::<pg_sys::CreatePolicyStmt>()).table),
                NodeTag::T_AlterPolicyStmt => one((*node.cast::<pg_sys::AlterPolicyStmt>()).table),
                NodeTag::T_CreateTrigStmt => one((*node.cast::<pg_sys::CreateTrigStmt>()).relation),
                NodeTag::T_RuleStmt => one((*node.cast::<pg_sys::RuleStmt>()).relation),
                NodeTag::T_CreateStatsStmt => {
                    let relations = pointers::<pg_sys::Node>((*node.cast::<pg_sys::CreateStatsStmt>()).relations);
                    relations
                        .into_iter()
                        .filter(|name| (**name).type_ == NodeTag::T_RangeVar)
                        .for_each(|name| one(name.cast()));
                }

                NodeTag::T_GrantStmt => {
                    let grant = &*node.cast::<pg_sys::GrantStmt>();
                    if [OBJECT_TABLE, OBJECT_SEQUENCE].contains(&grant.objtype)
                        && grant.targtype == pg_sys::GrantTargetType::ACL_TARGET_OBJECT
                    {
                        pointers(grant.objects).into_iter().for_each(one);
                    }
                }
                NodeTag::T_CommentStmt => {
                    let comment = &*node.cast::<pg_sys::CommentStmt>();
                    match comment.objtype {
                        OBJECT_TABLE | OBJECT_INDEX | OBJECT_MATVIEW | OBJECT_VIEW | OBJECT_SEQUENCE => {
                            one(of_list(comment.object))
                        }
                        OBJECT_STATISTIC_EXT => one(table_of_statistics(comment.object)),
                        OBJECT_COLUMN | OBJECT_TABCONSTRAINT | OBJECT_RULE | OBJECT_POLICY | OBJECT_TRIGGER => {
                            one(without_last(comment.object))
                        }
                        _ => {}
                    }
                }
                NodeTag::T_SecLabelStmt => {
                    let label = &*node.cast::<pg_sys::SecLabelStmt>();
                    match label.objtype {
                        OBJECT_TABLE | OBJECT_MATVIEW => one(of_list(label.object)),
                        OBJECT_COLUMN => one(without_last(label.object)),
                        _ => {}
                    }
                }
                _ => {}
            }
        }
        named
    }

    /// # Safety
    /// `name` must be null or valid.
    unsafe fn add(&mut self, name: *mut RangeVar) {
        // SAFETY: the caller's promise.
        let Some((relation, shown)) = (unsafe { find(name) }) else { return };
        match Kind::of(relation) {
            Kind::Table => self.ours.push((relation, shown)),
            Kind::View | Kind::Sequence => self.has_shared_objects = true,
            Kind::Shard => self.shard = Some(shown),
            Kind::Other => {
                self.other = Some(shown);
                self.local.push(relation);
            }
        }
    }

    /// Whether the statement is about nothing that other nodes have.
    pub fn is_local(&self) -> bool {
        self.ours.is_empty() && !self.has_shared_objects && self.shard.is_none()
    }

    /// Whether it names a distributed or reference table.
    pub fn has_tables(&self) -> bool {
        !self.ours.is_empty()
    }

    /// The same without shards, which a statement may name that changes nothing.
    pub fn without_shards(self) -> Self {
        Self { shard: None, ..self }
    }

    /// The tables of the cluster. Unless `may_mix`, the statement may name no others besides.
    pub fn tables(self, may_mix: bool) -> Vec<(Oid, String)> {
        if let Some(shard) = self.shard {
            let what = format!("\"{shard}\" is a shard of a distributed table");
            OrochiError::Unsupported { what, hint: Some("Run the statement on the distributed table instead.") }
                .raise();
        }
        if let Some(other) = self.other.filter(|_| !may_mix) {
            let what = format!(
                "cannot combine local relation \"{other}\" with distributed or reference tables in this statement"
            );
            OrochiError::Unsupported { what, hint: Some("Use separate statements.") }.raise();
        }
        self.ours
    }
}

/// What a relation is to the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A distributed or reference table, or an index of one.
    Table,
    /// A view that all nodes have.
    View,
    /// A sequence that all nodes have.
    Sequence,
    Shard,
    /// All else.
    Other,
}

impl Kind {
    fn of(relation: Oid) -> Self {
        if Distribution::of(relation).is_some() {
            Self::Table
        } else if partition::topmost(relation).is_some_and(|table| Distribution::of(table).is_some()) {
            Self::Shard
        } else if views::is_shared(relation) {
            Self::View
        } else if sequences::is_shared(relation) {
            Self::Sequence
        } else {
            Self::Other
        }
    }

    /// That of what is named, if it is there.
    ///
    /// # Safety
    /// `name` must be null or valid.
    pub unsafe fn named(name: *mut RangeVar) -> Option<Self> {
        // SAFETY: the caller's promise.
        unsafe { find(name) }.map(|(relation, _)| Self::of(relation))
    }
}

/// Whether a relation comes with PostgreSQL or an extension. Each node has its own rows, but the privileges are the cluster's.
pub fn is_installed(relation: Oid) -> bool {
    relation.to_u32() < pg_sys::FirstNormalObjectId
        || catalog::is_extension_member((pg_sys::RelationRelationId, relation))
}

/// The relation of a name, or the table if that is of an index; and the name.
///
/// # Safety
/// `name` must be null or valid.
pub unsafe fn find(name: *mut RangeVar) -> Option<(Oid, String)> {
    if name.is_null() {
        return None;
    }
    // SAFETY: the caller's promise; looks into the catalog.
    let (relation, shown) = unsafe {
        let found = relation(name);
        let of_index = pg_sys::IndexGetRelation(found, true);
        (
            if of_index.is_invalid() { found } else { of_index },
            CStr::from_ptr((*name).relname).to_string_lossy().into_owned(),
        )
    };
    relation.is_valid().then_some((relation, shown))
}

/// The relation of a name, which is not locked; invalid if there is none.
///
/// # Safety
/// `name` must be valid.
pub unsafe fn relation(name: *mut RangeVar) -> Oid {
    let (lock, if_there) = (LockMode::NoLock.raw(), pg_sys::RVROption::RVR_MISSING_OK);
    // SAFETY: the caller's promise; looks into the catalog.
    unsafe { pg_sys::RangeVarGetRelidExtended(name, lock, if_there, None, std::ptr::null_mut()) }
}

/// The table in the qualified name of a column, constraint, policy or trigger; null if the name has only one part.
///
/// # Safety
/// `name` must be a non-empty list of strings.
pub unsafe fn table_of_member(name: *mut pg_sys::Node) -> *mut RangeVar {
    // SAFETY: a copy is truncated, and the empty list is null.
    unsafe {
        let parts = pg_sys::list_copy(name.cast());
        let table = pg_sys::list_truncate(parts, (*parts).length - 1);
        if table.is_null() { std::ptr::null_mut() } else { pg_sys::makeRangeVarFromNameList(table) }
    }
}

/// The table of a statistics object; null if there is no such object.
///
/// # Safety
/// `name` must be a non-empty list of strings.
pub unsafe fn table_of_statistics(name: *mut pg_sys::Node) -> *mut RangeVar {
    // SAFETY: catalog lookups that accept missing objects.
    unsafe {
        let table = pg_sys::StatisticsGetRelation(pg_sys::get_statistics_object_oid(name.cast(), true), true);
        let (schema, name) =
            (pg_sys::get_namespace_name(pg_sys::get_rel_namespace(table)), pg_sys::get_rel_name(table));
        if name.is_null() { std::ptr::null_mut() } else { pg_sys::makeRangeVar(schema, name, -1) }
    }
}
