//! Resolves the relations that a utility statement names, and classifies them as local or cluster-wide.

use super::views;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::sequences;
use crate::pg::catalog::{Catalog, lookup};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeList, NodeRef, Ref, child, field, nodes, parse_tree};
use crate::pg::pg_sys::{self, Oid, RangeVar};
use crate::pg::{catalog, partition};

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
    pub fn by(statement: NodeRef) -> Self {
        use pg_sys::ObjectType::*;
        let mut named = Self::default();
        let mut add = |name| named.add(name);
        let relation_of = |kind, name: Option<NodeRef>| {
            let name = name?.as_list();
            match kind {
                OBJECT_TABLE | OBJECT_INDEX | OBJECT_MATVIEW | OBJECT_VIEW | OBJECT_SEQUENCE => {
                    parse_tree::relation_name(name)
                }
                OBJECT_COLUMN | OBJECT_TABCONSTRAINT | OBJECT_RULE | OBJECT_POLICY | OBJECT_TRIGGER => {
                    parse_tree::table_of_member(name)
                }
                OBJECT_STATISTIC_EXT => parse_tree::table_of_statistics(name),
                _ => None,
            }
        };
        let of_statistics = |kind, name| if kind == OBJECT_STATISTIC_EXT { relation_of(kind, name) } else { None };
        let each = |names: NodeList| names.iter().map(NodeRef::cast);
        match statement.utility() {
            Utility::Drop(drop) => {
                nodes!(drop.objects).iter().for_each(|name| add(relation_of(drop.removeType, Some(name))))
            }
            Utility::Truncate(truncate) => each(nodes!(truncate.relations)).for_each(add),
            Utility::Lock(lock) => each(nodes!(lock.relations)).for_each(add),
            Utility::AlterTable(alter) => add(field!(alter.relation)),
            Utility::Rename(rename) => {
                add(field!(rename.relation));
                add(of_statistics(rename.renameType, child!(rename.object)));
            }
            Utility::CreateIndex(create) => add(field!(create.relation)),
            Utility::AlterObjectSchema(alter) => {
                add(field!(alter.relation));
                add(of_statistics(alter.objectType, child!(alter.object)));
            }
            Utility::AlterOwner(alter) => add(of_statistics(alter.objectType, child!(alter.object))),
            Utility::AlterObjectDepends(alter) => add(field!(alter.relation)),
            Utility::AlterStatistics(alter) => add(parse_tree::table_of_statistics(nodes!(alter.defnames))),
            Utility::CreatePolicy(create) => add(field!(create.table)),
            Utility::AlterPolicy(alter) => add(field!(alter.table)),
            Utility::CreateTrigger(create) => add(field!(create.relation)),
            Utility::CreateRule(create) => add(field!(create.relation)),
            Utility::CreateStatistics(create) => each(nodes!(create.relations)).for_each(add),
            Utility::Grant(grant) if grant.names_relations() => each(nodes!(grant.objects)).for_each(add),
            Utility::Comment(comment) => add(relation_of(comment.objtype, child!(comment.object))),
            Utility::SecurityLabel(label)
                if [OBJECT_TABLE, OBJECT_MATVIEW, OBJECT_COLUMN].contains(&label.objtype)
                    || !super::classification::is_managed_label(label) =>
            {
                add(relation_of(label.objtype, child!(label.object)))
            }
            _ => {}
        }
        named
    }

    fn add(&mut self, name: Option<Ref<RangeVar>>) {
        let Some((relation, shown)) = find(name) else { return };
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
    pub fn of(relation: Oid) -> Self {
        if Distribution::of(relation).is_some() {
            Self::Table
        } else if partition::topmost(relation).is_some_and(|table| Distribution::of(table).is_some()) {
            Self::Shard
        } else if views::is_shared(relation) {
            Self::View
        } else if sequences::ddl::is_shared(relation) {
            Self::Sequence
        } else {
            Self::Other
        }
    }

    /// `None` if there is no such relation.
    pub fn named(name: Option<Ref<RangeVar>>) -> Option<Self> {
        find(name).map(|(relation, _)| Self::of(relation))
    }
}

/// Whether a relation comes with PostgreSQL or an extension. Each node has its own rows, but the privileges are the cluster's.
pub fn is_installed(relation: Oid) -> bool {
    !catalog::is_user_defined(relation) || catalog::is_extension_member(Catalog::Relation.object(relation))
}

/// The relation with this name, or its table if it is an index, and the unqualified name.
pub fn find(name: Option<Ref<RangeVar>>) -> Option<(Oid, String)> {
    let relation = parse_tree::relation(name)?;
    Some((lookup::index_table(relation).unwrap_or(relation), name?.name().to_string_lossy().into_owned()))
}

/// The relation of a name, which is not locked; invalid if there is none.
pub fn relation(name: impl Into<Option<Ref<RangeVar>>>) -> Oid {
    parse_tree::relation(name.into()).unwrap_or_default()
}
