//! Projection pushdown for `jsonb`: moves the extraction of fields into the scans of a finished plan, where subcolumns supply them.
//!
//! For `sum((doc ->> 'price')::numeric)`, PostgreSQL plans a scan that outputs `doc`. After this pass, it outputs `doc ->> 'price'`.
//! Extraction cannot fail and maps NULL to NULL, so it may run before filters and outer joins. The cast stays where it was.

mod consumer;

use super::columnar_scan::node::{HEAP_METHODS, INDEX_METHODS, SCAN_METHODS};
use super::expression::json_access::{JsonAccess, Usage};
use super::expression::substitute;
use crate::columnar::stripe::columns::is_jsonb;
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, NodeRef, PlanView, Ref, construct, nodes, set};
use crate::pg::pg_sys::{self, Plan, PlannedStmt, TargetEntry, Var};
use consumer::Consumer;

/// # Safety
/// `statement` must be a finished plan that nothing else refers to.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn apply(statement: *mut PlannedStmt) {
    // SAFETY: the finished plan outlives this call.
    let statement = unsafe { Ref::of(statement) };
    // Parents come first, so that fields descend one level at a time.
    let mut pending = Vec::from_iter(statement.roots());
    while let Some(plan) = pending.pop() {
        for (input, child) in plan.children().enumerate() {
            for (column, value) in nodes!(child.targetlist).values().enumerate() {
                if value.as_var().is_some_and(|var| is_jsonb(var.vartype))
                    && let Some(consumer) = Consumer::of(plan).filter(|consumer| !consumer.is_key(column))
                    && reaches_scan(child, column) == Some(true)
                {
                    push_down(&consumer, input, child, column);
                }
            }
            pending.push(child);
        }
    }
}

/// Replaces an output column of `child` with the fields that its parent reads, unless that needs whole documents.
fn push_down(consumer: &Consumer, input: usize, child: Ref<Plan>, column: usize) {
    let (relation, first) = consumer.first_column(input);
    let is_document = |var: Ref<Var>| var.varno == relation && var.varattno == first + column as i16;
    let is_field = |node| {
        JsonAccess::of(node)
            .is_some_and(|access| is_document(access.document) && !matches!(access.usage, Usage::IsNull(_)))
    };
    let (mut pending, mut fields) =
        (Vec::from_iter(consumer.expressions().into_iter().flat_map(NodeList::iter)), Vec::new());
    while let Some(node) = pending.pop() {
        if node.as_var().is_some_and(is_document) {
            return;
        } else if is_field(node) {
            node.intern(&mut fields);
        } else {
            node.for_each_child(|operand| pending.push(operand));
        }
    }
    if fields.is_empty() || consumer.width() + fields.len() > pg_sys::MaxHeapAttributeNumber as usize {
        return;
    }
    // The first field takes the document's position, and the others are appended.
    let (end, added) = (first + nodes!(child.targetlist).len() as i16, fields.len() as i16 - 1);
    consumer.rewrite(&|node| {
        if let Some(var) = node.as_var().filter(|var| var.varno == relation && var.varattno >= end) {
            let shifted = var.shallow_copy();
            set!(shifted, varattno = var.varattno + added);
            return Some(shifted.node());
        }
        let index = fields.iter().position(|field| field.equals(node))? as i16;
        Some(node.as_column(relation, if index == 0 { first + column as i16 } else { end + index - 1 }))
    });
    consumer
        .describe_input(input, |columns| with_fields(columns, first as usize - 1 + column, end as usize - 1, &fields));
    output_fields(child, column, &fields);
}

/// A target list in which the first field replaces the documents at `column`, and the others are inserted at `end`.
fn with_fields(targets: NodeList, column: usize, end: usize, fields: &[NodeRef]) -> NodeList {
    let mut entries = Vec::from_iter(targets.items::<TargetEntry>().map(|entry| entry.shallow_copy()));
    let document = entries[column].value();
    let mut added = fields
        .iter()
        .map(|field| construct::target(substitute(*field, &|node| node.as_var().map(|_| document.copy())), 0, None));
    entries.splice(column..=column, added.next());
    entries.splice(end..end, added);
    entries.iter().zip(1i16..).for_each(|(entry, number)| set!(*entry, resno = number));
    NodeList::of(entries)
}

fn output_fields(plan: Ref<Plan>, column: usize, fields: &[NodeRef]) {
    stack::check_depth();
    let targets = with_fields(nodes!(plan.targetlist), column, nodes!(plan.targetlist).len(), fields);
    if is_passed_on(plan, column) {
        plan.children().for_each(|child| output_fields(child, column, fields));
        for entry in targets.items::<TargetEntry>().filter(|entry| JsonAccess::of(entry.value()).is_some()) {
            set!(entry, expr = entry.value().as_column(pg_sys::OUTER_VAR, entry.resno));
        }
    }
    set!(plan, targetlist = targets);
}

/// Whether a node returns the rows of its inputs without projection, and does not read the column.
fn is_passed_on(plan: Ref<Plan>, column: usize) -> bool {
    matches!(plan.view(), PlanView::Append(_) | PlanView::MergeAppend(_) | PlanView::Material(_) | PlanView::Sort(_))
        && !plan.key_columns().contains(&column)
}

/// Whether an output column comes from a columnar scan. `None` if the node cannot output fields instead.
fn reaches_scan(plan: Ref<Plan>, column: usize) -> Option<bool> {
    stack::check_depth();
    if is_passed_on(plan, column) {
        let width = nodes!(plan.targetlist).len();
        return plan.children().try_fold(false, |any, child| {
            Some(any | reaches_scan(child, column).filter(|_| nodes!(child.targetlist).len() == width)?)
        });
    }
    let var = nodes!(plan.targetlist).values().nth(column)?.as_var()?;
    match plan.view() {
        PlanView::SeqScan(_) | PlanView::IndexScan(_) | PlanView::BitmapHeapScan(_) => Some(false),
        _ if plan.as_custom(&HEAP_METHODS.0).is_some() => Some(false),
        _ if plan.as_custom(&SCAN_METHODS.0).or(plan.as_custom(&INDEX_METHODS.0)).is_some() => Some(true),
        _ => {
            let consumer = Consumer::of(plan)?;
            plan.children().enumerate().find_map(|(input, child)| {
                let (relation, first) = consumer.first_column(input);
                let column = usize::try_from(var.varattno - first).ok()?;
                let is_source =
                    var.varno == relation && column < nodes!(child.targetlist).len() && !consumer.is_key(column);
                is_source.then(|| reaches_scan(child, column))?
            })
        }
    }
}
