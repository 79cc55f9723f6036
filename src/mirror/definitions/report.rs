//! Describes the differences of a comparison, as a script that repairs them.

use super::Comparison;
use super::inventory::{Kind, Object, closure};
use super::repair::Repair;
use crate::mirror::local::{self, join};
use std::collections::BTreeSet;

impl Comparison<'_> {
    fn entry(&self, object: &Object, state: &str, repair: &Repair) -> String {
        let cause = self.failures.get(&object.key).map_or(String::new(), |cause| format!(": {cause}"));
        let statements = self.drops(repair).into_iter().chain(repair.statements.iter().cloned());
        local::script_entry(&format!("{} {state}{cause}", object.key), &join(statements, ";\n"))
    }

    /// The local objects of unknown origin in the mirror's schemas: those that change the behavior of the source's objects, and the others.
    fn additions(&self) -> (Vec<&Object>, Vec<&Object>) {
        let obsolete = BTreeSet::from_iter(self.obsolete().into_iter().map(|it| &it.key));
        let is_addition = |it: &&Object| match &it.parent {
            Some(parent) => self.scope.keys.contains(parent),
            None => self.mirror.target_schema.is_none() && self.mirror.covers(it.schema.as_deref()),
        };
        self.local_only().filter(|it| !obsolete.contains(&it.key)).filter(is_addition).partition(|it| {
            let is_part = it.parent.is_some() && self.ours.whole(it).kind != Kind::Schema;
            is_part && it.kind.changes_behavior() && it.kind != Kind::WriteSetting && !self.is_distribution_key(it)
        })
    }

    /// One entry for each difference.
    pub fn differences(&self) -> Vec<String> {
        let pending = self.pending();
        let roles = Vec::from_iter(pending.iter().flat_map(|it| it.roles.iter().cloned()));
        let missing =
            "SELECT to_json(r) FROM (SELECT DISTINCT unnest($1)) u (r) WHERE to_regrole(r) IS NULL ORDER BY r";
        let roles: Vec<String> = local::query(missing, &[roles.into()]);
        let mut entries = Vec::from_iter(
            roles.iter().map(|it| local::script_entry(&format!("role {it} is missing"), &format!("CREATE ROLE {it}"))),
        );
        for (objects, state) in [(self.obsolete(), "is obsolete"), (self.additions().0, "is not on the source")] {
            let keys = BTreeSet::from_iter(objects.iter().map(|it| &it.key));
            let ordered = self.ours.with_dependents(objects).into_iter().filter(|it| keys.contains(&it.key));
            entries.extend(
                ordered.map(|it| self.entry(it, state, &Repair { affected: Vec::new(), ..self.removal_of(it) })),
            );
        }
        // What this transaction has created is rolled back.
        let is_undone = |it: &&Object| self.applied.contains(&it.key) && !self.initial.contains(&it.key);
        for object in closure(pending, |it| self.theirs.needs(it).into_iter().filter(is_undone).collect()) {
            if is_undone(&object) {
                entries.push(self.entry(
                    object,
                    "is needed below",
                    &Repair { statements: self.creation(object), ..Repair::default() },
                ));
                continue;
            }
            let state = if self.ours.has(&object.key) { "differs" } else { "is missing" };
            entries.extend(self.repairs(object).first().map(|repair| self.entry(object, state, repair)));
        }
        entries
    }

    /// What stays different after a cutover.
    pub fn notices(&self) -> Vec<String> {
        let keys = |objects: Vec<&Object>| Vec::from_iter(objects.into_iter().map(|it| it.key.clone()));
        let has_other_key =
            |it: &&Object| self.ours.get(&it.key).is_some_and(|ours| !ours.equals(it) && self.is_distribution_key(it));
        let is_flattened = |it: &&Object| {
            it.is_partitioned && self.is_wanted(it) && self.ours.get(&it.key).is_some_and(|ours| !ours.is_partitioned)
        };
        let is_ignored =
            |it: &&Object| self.ignored.contains(&it.key) && self.scope.keys.contains(&it.key) && self.differs(it);
        let lists = [
            ("only here", keys(self.additions().1)),
            ("ignored", keys(self.theirs.all().filter(is_ignored).collect())),
            ("left out with tables that are not mirrored", self.scope.left_out.clone()),
            ("kept for the local partitioning", keys(self.theirs.all().filter(has_other_key).collect())),
            ("without the source's partitions", keys(self.theirs.all().filter(is_flattened).collect())),
            (
                "dropped with the objects that they belonged to",
                keys(self.displaced.iter().filter(|it| !self.ours.has(&it.key)).collect()),
            ),
        ];
        lists
            .into_iter()
            .filter(|(_, keys)| !keys.is_empty())
            .map(|(title, keys)| format!("{title}: {}", keys.join(", ")))
            .collect()
    }
}
