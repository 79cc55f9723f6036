//! Forwards a whole write to the node that has its shard or its unsharded tables, with its joins, subqueries, CTEs and functions.
//!
//! `DELETE FROM jobs WHERE ctid IN (SELECT ctid FROM jobs LIMIT 1 FOR UPDATE SKIP LOCKED)` then takes one round trip, and the rows of
//! INSERT ... SELECT never leave their node.
//!
//! - [`evaluation`]: which node evaluates an expression. [`inserts`]: the form in which an INSERT can be deparsed.

mod evaluation;
mod inserts;

use super::{ctes, has_querying_policies, modifies, normalize, reduce_to_stub, serials, validate};
use crate::cluster::executor::write::write_plan::{Strategy, WritePlan};
use crate::cluster::executor::write::{fragment, pushdown, target, tree, views, volatile};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::metadata::placement;
use crate::cluster::planner::deparse::template;
use crate::cluster::planner::{router, shippable};
use crate::cluster::transaction::snapshot;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, Nil, NodeRef, Ref, children, construct, items, set};
use crate::pg::pg_sys::{Query, TargetEntry};
use crate::pg::statement::supplied_columns;
use crate::pg::statement::triggers::Trigger;
use crate::pg::{OpenRel, compat};
use evaluation::OnOwner;

/// A statement whose tables may all be on one other node.
struct Candidate {
    top: Ref<Query>,
    /// Its data-modifying queries. There is at least one.
    writes: Vec<Ref<Query>>,
    distribution: Distribution,
}

/// Plans a statement that qualifies, and reduces it to a stub. `parts` are its top level and its writable CTEs, and `key` is the router's.
pub fn plan(parts: &[Ref<Query>], key: Option<NodeRef>) -> Result<Option<WritePlan>, OrochiError> {
    let (top, writes) = (parts[0], Vec::from_iter(parts.iter().copied().filter(|part| modifies(*part))));
    let Some(&first) = writes.first().filter(|first| !fragment::is_part(tree::target(**first))) else {
        return Ok(None);
    };
    let table = tree::target(first).relid;
    let key = key.or_else(|| unsharded::is(table).then(|| construct::boolean(true)));
    let Some((key, distribution)) = key.zip(target::distribution(table)?) else { return Ok(None) };
    writes.iter().copied().for_each(normalize::mark_excluded);
    let candidate = Candidate { top, writes, distribution };
    let (mut parameters, table) = (Vec::new(), open_target(first));
    let Some(shipped) = candidate.ship(&mut parameters) else { return Ok(None) };
    validate::table(table.rel())?;
    validate::transition_tables(table.rel())?;
    snapshot::note_plan();
    shippable::literals::parameterize(shipped, &mut parameters);
    views::inline_checks(shipped);
    let supplied =
        (top.command() == Command::Insert).then(|| supplied_columns::comment(table.rel(), &fragment::supplied(top)));
    let template = fragment::template(|aliases| Ok(fragment::sql(shipped, aliases) + &supplied.unwrap_or_default()))?;
    let runs_queries =
        candidate.writes.iter().copied().any(has_querying_policies) || pushdown::calls_user_code(shipped.node());
    Ok(Some(WritePlan {
        runs_queries,
        template: Some(template),
        expressions: std::iter::once(key).chain(parameters).map(planned).collect(),
        outer_command: top.hasModifyingCTE.then(|| top.command()),
        other_targets: candidate.writes[1..].iter().map(|write| tree::target(*write).relid).collect(),
        ..WritePlan::new(Strategy::Router, candidate.reduce(), candidate.distribution)
    }))
}

fn planned(value: NodeRef) -> NodeRef {
    if value.as_const().is_some() { value } else { value.copy().planned() }
}

fn open_target(write: Ref<Query>) -> OpenRel {
    target::open(tree::target(write).relid)
}

impl Candidate {
    /// A copy for the deparser, with parameters for what the coordinator evaluates.
    fn ship(&self, parameters: &mut Vec<NodeRef>) -> Option<Ref<Query>> {
        let top = self.top;
        let (levels, is_current) = (top.levels(), map::cluster_version() >= Version::V3);
        let tables = || levels.iter().flat_map(|level| level.entries()).filter(|it| fragment::is_distributed(*it));
        let has_system_columns = top.node().contains(&mut |node| node.as_var().is_some_and(|it| it.varattno < 0));
        // In parts, the statement would be refused.
        let is_required =
            has_system_columns && self.writes.iter().any(|it| validate::statement(normalize::detach(*it)).is_err());
        let only_inserts = top.command() == Command::Insert && !top.hasModifyingCTE && tables().count() == 1;
        let is_possible = (is_required || !only_inserts)
            && levels.iter().all(|level| self.has_only_colocated_tables(*level, is_required))
            // A shard with chunks or partitions has several rows with one ctid.
            && (!is_required || tables().all(|it| unsharded::is(it.relid) || router::has_plain_shards(it.relid)))
            && (is_required && !top.hasModifyingCTE || !self.writes.iter().copied().any(views::is_through_view))
            && (!top.hasModifyingCTE || is_current && (is_required || !self.has_statement_triggers()))
            && !self.result().iter().any(|entry| pushdown::is_pseudo_type(entry.value()))
            && (modifies(top) || !self.result().is_empty());
        is_possible.then(|| normalize::ignore_only(top))?;
        let rereads_settings = self.writes.iter().any(|it| volatile::rereads_settings(top, open_target(*it).rel()));
        if !top.hasModifyingCTE && !rereads_settings {
            let omitted = serials::omitted(top, open_target(top).rel());
            let normalized = self.normalized(&|_, entry| Some(omitted.contains(&entry.resno)))?;
            if let Some(shipped) = evaluation::with_invariants_hoisted(normalized, parameters) {
                return Some(shipped);
            }
        }
        let is_unsharded = unsharded::is(tree::target(self.writes[0]).relid);
        let owner = is_current.then_some(OnOwner {
            is_required,
            is_unsharded,
            has_ctes: top.hasModifyingCTE,
            rereads_settings,
        })?;
        let is_left_to_owner = |insert: Ref<Query>, entry: Ref<TargetEntry>| {
            if serials::is_default(entry, open_target(insert).rel()) {
                // The other values would be computed first, in the statement's SELECT.
                let is_read = insert.outputs().any(|other| volatile::reads_drawn_values(other.value()));
                return (owner.draws_sequences() && !is_read).then_some(true);
            }
            // A constraint violation would show the defaults that a CTE names.
            let is_hidden = !insert.canSetTag && top.hasModifyingCTE && !compat::is_supplied(insert, entry.resno);
            (!is_hidden || owner.evaluates_all(entry.value())).then_some(is_hidden)
        };
        owner.ship(self.normalized(&is_left_to_owner)?, parameters)
    }

    /// A copy without policies, in the form that the deparser expects.
    fn normalized(&self, is_omitted: inserts::IsOmitted) -> Option<Ref<Query>> {
        let copy = self.top.copy();
        let inner = items!(copy.cteList, CommonTableExpr).map(ctes::query_of);
        for write in std::iter::once(copy).chain(inner).filter(|part| modifies(*part)) {
            let checks = items!(write.withCheckOptions, WithCheckOption).filter(views::is_view_check);
            set!(write, withCheckOptions = Vec::from_iter(checks));
            normalize::for_fragments(write, open_target(write).rel());
            if write.command() == Command::Insert {
                inserts::restore(write, is_omitted)?;
            }
        }
        tree::all_entries(copy).for_each(|entry| set!(entry, securityQuals = Nil));
        template::survives_deparsing(copy).then_some(copy)
    }

    /// The node checks the current user's privileges and policies on the tables that are only read, even behind a view.
    fn has_only_colocated_tables(&self, level: Ref<Query>, is_required: bool) -> bool {
        let mut tables = tree::entries(level).filter(|(_, it)| it.is_relation() && it.relation_kind() != RelKind::VIEW);
        tables.all(|(index, entry)| {
            let is_target = index == level.resultRelation;
            let is_placed = match placement::of(entry.relid).as_ref().map(|table| &table.distribution) {
                Some(Distribution::Reference) => level.rowMarks.is_null() && !is_target,
                found => found == Some(&self.distribution) && !fragment::is_part(entry),
            };
            is_placed
                && (views::owner(level, entry).is_none()
                    || is_required && (is_target || !target::open(entry.relid).rel().has_policies()))
        })
    }

    /// They may use what only the coordinator has.
    fn has_statement_triggers(&self) -> bool {
        self.writes.iter().map(|write| open_target(*write)).any(|table| {
            Trigger::all_of(table.rel()).iter().any(|trigger| !trigger.is_per_row())
                || target::UserTriggers::of(table.rel()).per_cascaded_statement
        })
    }

    fn result(&self) -> Vec<Ref<TargetEntry>> {
        let top = self.top;
        if top.is_select() { top.outputs().collect() } else { items!(top.returningList, TargetEntry).collect() }
    }

    /// Turns the top level into a stub, and returns the statement of the plan.
    fn reduce(&self) -> Ref<Query> {
        let (top, first) = (self.top, self.writes[0]);
        let original = top.shallow_copy();
        let others =
            Vec::from_iter(original.levels().into_iter().skip(usize::from(first == top)).filter(|it| *it != first));
        if first != top {
            let result = self.result().into_iter().map(|entry| tree::with_value(entry, entry.value().as_null()));
            top.assign(first);
            set!(
                top,
                returningList = Vec::from_iter(result),
                queryId = original.queryId,
                canSetTag = original.canSetTag,
                stmt_location = original.stmt_location,
                stmt_len = original.stmt_len
            );
        }
        let statement = normalize::detach(top);
        normalize::for_fragments(statement, open_target(top).rel());
        if top.command() != Command::Insert && !top.cteList.is_null() {
            let copy = top.copy();
            set!(statement, cteList = children!(copy.cteList), hasRecursive = top.hasRecursive);
        }
        // The stub of an UPDATE computes no rows.
        set!(top, commandType = Command::Update, cteList = Nil, hasModifyingCTE = false, hasTargetSRFs = false);
        reduce_to_stub(top, &others);
        statement
    }
}
