//! Frees the names that the source's objects need. After two tables or columns have traded names, each one's index or constraint has the other's.

use super::Comparison;
use super::inventory::{Inventory, Kind, Object};
use super::repair::Repair;
use crate::mirror::local::quote;
use crate::pg::server::random;
use std::collections::HashMap;

/// A name, and the schema or the table in which it is unique.
#[derive(PartialEq, Eq, Hash)]
enum Claim<'a> {
    Relation { schema: &'a str, name: &'a str },
    Constraint { table: &'a str, name: &'a str },
}

impl Comparison<'_> {
    fn claim<'a>(&'a self, side: &'a Inventory, object: &'a Object) -> Option<Claim<'a>> {
        let table = self.ours.get(&side.whole(object).key).filter(|it| it.kind != Kind::Extension)?;
        match &object.relname {
            Some(name) => Some(Claim::Relation { schema: table.schema.as_ref()?, name }),
            None => Some(Claim::Constraint { table: table.relation.as_ref()?, name: object.name.as_ref()? }),
        }
    }

    /// The statement that gives a local index, sequence or constraint another name.
    pub(super) fn renaming(&self, ours: &Object, new: &str) -> Option<String> {
        let (table, new) = (self.ours.whole(ours), quote(new));
        if let Some(name) = &ours.name {
            return Some(format!(
                "ALTER TABLE {} RENAME CONSTRAINT {} TO {new}",
                table.relation.as_ref()?,
                quote(name)
            ));
        }
        let kind = if ours.kind == Kind::Identity { "SEQUENCE" } else { "INDEX" };
        Some(format!(
            "ALTER {kind} {}.{} RENAME TO {new}",
            quote(table.schema.as_ref()?),
            quote(ours.relname.as_ref()?)
        ))
    }

    /// Renames the local objects that have a name which another one needs. Returns whether there were any.
    pub(super) fn free_names(&mut self) -> bool {
        let pending = self.pending();
        let wanted: HashMap<_, _> =
            pending.iter().filter_map(|it| Some((self.claim(&self.theirs, it)?, &it.key))).collect();
        let is_in_the_way = |ours: &&Object| {
            let claimant = self.claim(&self.ours, ours).and_then(|claim| wanted.get(&claim));
            // A pending object gets its right name afterwards, and that of a plain index has no effect.
            let is_renamable =
                || pending.iter().any(|it| it.key == ours.key) || self.is_complete && ours.kind == Kind::Index;
            claimant.is_some_and(|key| **key != ours.key) && is_renamable()
        };
        let obstacles = Vec::from_iter(self.ours.all().filter(is_in_the_way).cloned());
        let mut has_renamed = false;
        for object in obstacles {
            let statement = self.renaming(&object, &format!("orochi_renamed_{:x}", random::number()));
            has_renamed |=
                self.run(&object, Repair { statements: Vec::from_iter(statement), ..Repair::default() }, |_| None);
        }
        has_renamed
    }
}
