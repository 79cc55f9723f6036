//! Turns a rewritten query into a statement that can be deparsed for other nodes.

use crate::cluster::executor::write::{fragment, target, tree, views};
use crate::cluster::metadata::definition;
use crate::pg::catalog::RelKind;
use crate::pg::node::{Command, Nil, NodeRef, Ref, View, construct, field, items, set};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::{self, Query, TargetEntry};
use crate::pg::{Rel, compat};

/// A copy without WITH, the checks of policies, and the rows of an INSERT.
pub fn detach(query: Ref<Query>) -> Ref<Query> {
    let statement = query.shallow_copy();
    let checks = items!(query.withCheckOptions, WithCheckOption).filter(views::is_view_check);
    set!(
        statement,
        cteList = Nil,
        hasModifyingCTE = false,
        hasRecursive = false,
        withCheckOptions = Vec::from_iter(checks)
    );
    if query.command() == Command::Insert {
        // A view leaves its own `excluded` behind, and the deparser would rename the table's.
        let excluded = field!(query.onConflict).map(|conflict| conflict.exclRelIndex);
        for (index, entry) in tree::entries(query) {
            if !entry.is_relation() || RelKind::new(entry.relkind) == RelKind::COMPOSITE_TYPE && Some(index) != excluded
            {
                tree::replace_entry(statement, index, tree::blank_entry());
            }
        }
        set!(
            statement,
            targetList = Nil,
            jointree = tree::from([], Vec::new()),
            override_ = pg_sys::OverridingKind::OVERRIDING_NOT_SET
        );
    }
    statement.copy()
}

/// In the action of a rule, `excluded` has lost the kind that tells it from its table.
pub fn mark_excluded(query: Ref<Query>) {
    if let Some(excluded) = field!(query.onConflict).and_then(|conflict| query.entry(conflict.exclRelIndex)) {
        set!(excluded, relkind = RelKind::COMPOSITE_TYPE.raw());
    }
}

/// Shards are not inheritance children to users, so ONLY does not exclude them.
pub fn ignore_only(statement: Ref<Query>) {
    for level in statement.levels() {
        let is_scanned = |index| level.command() != Command::Insert || index != level.resultRelation;
        let only = tree::entries(level).filter(|(index, entry)| {
            !entry.inh
                && is_scanned(*index)
                && fragment::is_distributed(*entry)
                && definition::has_own_shards(entry.relid)
        });
        only.for_each(|(_, entry)| set!(entry, inh = true));
    }
}

pub fn for_fragments(statement: Ref<Query>, table: Rel) {
    if matches!(statement.command(), Command::Update | Command::Delete) && views::is_through_view(statement) {
        views::inline_barriers(statement);
    }
    if statement.command() == Command::Update {
        set!(statement, targetList = restore_defaults(items!(statement.targetList, TargetEntry), statement, table));
    }
    if let Some(conflict) = statement.conflict_update() {
        let entries = items!(conflict.onConflictSet, TargetEntry);
        set!(conflict, onConflictSet = restore_defaults(entries, statement, table));
    }
    for action in items!(statement.mergeActionList, MergeAction).filter(|action| action.command() == Command::Update) {
        set!(action, targetList = restore_defaults(items!(action.targetList, TargetEntry), statement, table));
    }
}

/// The rewriter drops `SET generated = DEFAULT`, but an upsert into a partitioned table expects an assignment to remain.
pub fn keep_an_assignment(fragment: Ref<Query>) {
    if let Some(conflict) = fragment.conflict_update()
        && conflict.onConflictSet.is_null()
    {
        let columns = tree::table_columns(target::open(tree::target(fragment).relid).rel());
        let stored = columns.iter().find(|column| !column.attisdropped && column.attgenerated as u8 != b'v');
        let unchanged = stored.map(|column| {
            construct::column(fragment.resultRelation, column).node().as_target(column.attnum, "unchanged")
        });
        set!(conflict, onConflictSet = Vec::from_iter(unchanged));
    }
}

/// Restores `column = DEFAULT` where nothing else can be assigned. The rewriter drops it for generated columns, and expands it for
/// identity columns.
fn restore_defaults(
    entries: impl Iterator<Item = Ref<TargetEntry>>,
    statement: Ref<Query>,
    table: Rel,
) -> Vec<Ref<TargetEntry>> {
    let is_identity = |entry: Ref<TargetEntry>| {
        matches!(entry.value().view(), View::NextValueExpr(_))
            && HashKey::of(table).is_none_or(|key| key.column() != entry.resno)
    };
    let restore =
        |entry| if is_identity(entry) { tree::with_value(entry, tree::default_for(entry.value())) } else { entry };
    let mut entries: Vec<_> = entries.map(restore).collect();
    for column in tree::table_columns(table) {
        if column.attgenerated != 0 && compat::is_assigned(statement, column.attnum) {
            let default: NodeRef = tree::default_for(construct::column(1, &column).node());
            entries.retain(|entry| entry.resno != column.attnum);
            entries.push(default.as_target(column.attnum, &table.column_name(column.attnum)));
        }
    }
    entries.sort_by_key(|entry| entry.resno);
    entries
}
