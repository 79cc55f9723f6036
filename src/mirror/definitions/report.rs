//! Describes the differences of a comparison, as a script that repairs them.
//!
//! The script must run in the state from before the cutover, and must not repeat a statement that would fail for the user too.

use super::Comparison;
use super::inventory::{Kind, Object, closure};
use super::repair::Repair;
use crate::mirror::catalog::Table;
use crate::mirror::local::{self, join};
use pgrx::spi::quote_literal;
use std::collections::{BTreeMap, BTreeSet};

/// What a script does about a difference.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remedy {
    /// The user runs the repair.
    Run,
    /// The cutover repeats the repair, which may only lack another statement of the script.
    Retry,
    /// The repair is impossible here, so the script ignores the difference.
    Accept,
}

impl Comparison<'_> {
    /// `has_repairs` tells whether the script changes anything.
    fn remedy(&self, object: &Object, has_repairs: bool) -> Remedy {
        let Some(failure) = self.failures.get(&object.key) else { return Remedy::Run };
        let whole = self.theirs.whole(object);
        if whole.key != object.key && !self.ours.has(&whole.key) && self.failures.contains_key(&whole.key) {
            return self.remedy(whole, has_repairs);
        }
        match failure.sqlstate.get(..2).unwrap_or_default() {
            _ if failure.needs_user => Remedy::Run,
            // Resources and internal errors.
            "53" | "58" | "XX" => Remedy::Run,
            // Another object is missing, or in the way.
            "42" | "2B" | "3F" | "55" if has_repairs => Remedy::Retry,
            // Rows that differ from the source's can make any repair fail.
            _ if self.tables.iter().any(|it| it.is_mirrored() && it.problem.is_some()) => Remedy::Retry,
            _ => Remedy::Accept,
        }
    }

    fn entry(&self, object: &Object, state: &str, repair: &Repair, remedy: Remedy) -> String {
        let cause = self.failures.get(&object.key).map_or(String::new(), |it| format!(": {}", it.cause));
        let comment = format!("{} {state}{cause}", object.key);
        let statements = join(self.drops(repair).into_iter().chain(repair.statements.iter().cloned()), ";\n");
        match remedy {
            Remedy::Run => local::script_entry(&comment, &statements),
            Remedy::Retry => local::script_entry(&format!("{comment}. The next cutover tries again"), ""),
            Remedy::Accept => {
                let comment =
                    format!("{comment}. Repair the cause so that this works, or accept the difference: {statements}");
                local::script_entry(&comment, &self.mirror.sql_ignore(&object.key))
            }
        }
    }

    /// The local objects of unknown origin in the mirror's schemas: those that change the behavior of the source's objects, and the others.
    fn additions(&self) -> (Vec<&Object>, Vec<&Object>) {
        let obsolete = BTreeSet::from_iter(self.obsolete().into_iter().map(|it| &it.key));
        let is_addition = |it: &&Object| match &it.parent {
            Some(parent) => self.scope.keys.contains(parent),
            None => self.mirror.target_schema.is_none() && self.mirror.covers(it.schema.as_deref()),
        };
        self.local_only().filter(|it| !obsolete.contains(&it.key)).filter(is_addition).partition(|it| {
            let is_container = matches!(self.ours.whole(it).kind, Kind::Schema | Kind::Database | Kind::Extension);
            let is_part = it.parent.is_some() && !is_container;
            is_part && it.kind.changes_behavior() && it.kind != Kind::WriteSetting && !self.is_distribution_key(it)
        })
    }

    /// The mirrored table if one of the source's objects belongs to or needs a partition of it that does not exist here.
    fn lacking_partition(&self, object: &Object) -> Option<&Table> {
        let mut needed = self.theirs.needs(object).into_iter().map(|it| self.theirs.whole(it));
        let partition = needed.find(|it| it.is_partition && !self.ours.has(&it.key))?;
        self.tables.iter().find(|table| table.is_mirrored() && Some(table.source_oid) == partition.table)
    }

    /// Replaces a target by one with the source's partitions, unless the user has partitioned it in another way.
    fn partitioning_entry(&self, table: &Table, objects: &[&Object]) -> Option<String> {
        let target = self.ours.table(table.target?.to_u32())?;
        let keys = join(objects.iter().map(|it| it.key.clone()), ", ");
        let comment = format!("{} lacks the source's partitions, which are needed for {keys}", target.key);
        if target.is_partitioned {
            let statements = join(objects.iter().map(|it| self.mirror.sql_ignore(&it.key)), ";\n");
            return Some(local::script_entry(&format!("{comment}. This accepts the difference"), &statements));
        }
        let arguments = format!("{}, ARRAY[{}]", quote_literal(&self.mirror.name), quote_literal(table.source.sql()));
        let statements = format!(
            "SELECT orochi.remove_mirror_tables({arguments});\nDROP TABLE {} CASCADE;\nSELECT orochi.add_mirror_tables({arguments})",
            target.relation.as_ref()?
        );
        Some(local::script_entry(
            &format!("{comment}. This drops what depends on it here, and copies it again"),
            &statements,
        ))
    }

    /// One entry for each difference. `has_other_repairs` tells whether the script has further statements.
    pub fn differences(&self, has_other_repairs: bool) -> Vec<String> {
        let (mut pending, mut unpartitioned) = (Vec::new(), BTreeMap::<i32, Vec<&Object>>::new());
        for object in self.pending() {
            match self.lacking_partition(object) {
                Some(table) => unpartitioned.entry(table.table_id).or_default().push(object),
                None => pending.push(object),
            }
        }
        let (obsolete, additions) = (self.obsolete(), self.additions().0);
        let is_run = |it: &&Object| self.remedy(it, false) == Remedy::Run;
        let has_repairs = has_other_repairs
            || !unpartitioned.is_empty()
            || pending.iter().chain(&obsolete).chain(&additions).any(is_run);
        let mut entries = Vec::new();
        for (objects, state) in [(obsolete, "is obsolete"), (additions, "is not on the source")] {
            let keys = BTreeSet::from_iter(objects.iter().map(|it| &it.key));
            for object in self.ours.with_dependents(objects).into_iter().filter(|it| keys.contains(&it.key)) {
                let repair = Repair { affected: Vec::new(), ..self.removal_of(object) };
                entries.push(self.entry(object, state, &repair, self.remedy(object, has_repairs)));
            }
        }
        entries.extend(self.creations(pending, has_repairs));
        for table in self.tables {
            entries
                .extend(unpartitioned.get(&table.table_id).and_then(|objects| self.partitioning_entry(table, objects)));
        }
        entries
    }

    /// The entries for the source's objects.
    fn creations(&self, pending: Vec<&Object>, has_repairs: bool) -> Vec<String> {
        let (run, others): (Vec<_>, Vec<_>) =
            pending.into_iter().partition(|it| self.remedy(it, has_repairs) == Remedy::Run);
        // What this transaction has created is rolled back.
        let is_undone = |it: &Object| self.applied.contains(&it.key) && !self.initial.contains(&it.key);
        let is_missing = |it: &&Object| is_undone(it) || !self.ours.has(&it.key) && self.failures.contains_key(&it.key);
        let run = closure(run, |it| self.theirs.needs(it).into_iter().filter(is_missing).collect());
        let keys = BTreeSet::from_iter(run.iter().map(|it| &it.key));
        let others =
            others.into_iter().filter(|it| !keys.contains(&it.key)).map(|it| (it, self.remedy(it, has_repairs)));
        let mut entries = Vec::new();
        for (object, remedy) in run.iter().map(|it| (*it, Remedy::Run)).chain(others) {
            if is_undone(object) && self.ours.has(&object.key) {
                let repair = Repair { statements: self.creation(object), ..Repair::default() };
                entries.push(self.entry(object, "is needed below", &repair, remedy));
            } else if let Some(repair) = self.repairs(object).first() {
                let state = if self.ours.has(&object.key) { "differs" } else { "is missing" };
                entries.push(self.entry(object, state, repair, remedy));
            }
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
        let is_stale = |it: &&Object| it.kind == Kind::Contents && self.failures.contains_key(&it.key);
        let lists = [
            ("not refreshed", keys(self.ours.all().filter(is_stale).collect())),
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
