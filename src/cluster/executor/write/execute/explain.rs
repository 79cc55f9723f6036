//! What EXPLAIN shows for a ClusterWrite node. The row counts of joined relations may still move work to the coordinator.

use super::{constants, modify};
use crate::cluster::executor::write::write_plan::{Strategy, WritePlan};
use crate::cluster::executor::write::{fragment, locality, target, tree};
use crate::cluster::metadata::part;
use crate::cluster::planner::deparse::{operators, template};
use crate::pg::node::{Command, EntryKind};
use std::ffi::CStr;

pub fn properties(plan: &WritePlan) -> Vec<(&'static CStr, String)> {
    match plan.strategy {
        Strategy::Insert | Strategy::InsertRow => Vec::new(),
        Strategy::Replicate => vec![(c"Rows Are Found", "on the coordinator, and replicated to all nodes".into())],
        Strategy::Router if plan.statement.command() == Command::Insert || plan.outer_command.is_some() => {
            let sql = plan.template.iter().map(|sql| template::render(sql, |number| part::alias(0, number)));
            sql.map(|sql| (c"Statement", template::on_one_line(&sql))).collect()
        }
        Strategy::Router => Vec::from_iter(statement(plan)),
        Strategy::Modify => {
            let folded = constants::fold_to_placeholders(plan.statement);
            let (table, non_local) = (target::open(tree::target(folded).relid), locality::non_local(folded));
            let reread = plan.rereads_settings.then(|| "a setting that the statement changes".into());
            if let Some(reason) = reread.or_else(|| modify::pushdown_obstacle(folded, table.rel(), &non_local)) {
                return vec![(c"Rows Are Found", format!("on the coordinator, because of {reason}"))];
            }
            let names: Vec<_> = non_local.iter().map(|relation| relation.entry.name()).collect();
            statement(plan)
                .into_iter()
                .chain((!names.is_empty()).then(|| (c"Sent As Rows", names.join(", "))))
                .collect()
        }
    }
}

fn statement(plan: &WritePlan) -> Option<(&'static CStr, String)> {
    let has_sql = tree::all_entries(plan.statement).all(|entry| entry.kind() != EntryKind::NamedTuplestore)
        && operators::unshippable(plan.statement.node()).is_none();
    has_sql.then(|| {
        (
            c"Statement",
            fragment::without_comment(plan.statement, part::Aliases::plain(0))
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" "),
        )
    })
}
