//! Sends the literals of a lookup by primary key as parameters. Its plan does not depend on them, so the node can cache one for all
//! executions of an unprepared statement. The same goes for the lookups and the written values of a statement with writable CTEs.

use crate::cluster::transport::parameters;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::node::{Command, EntryKind, NodeList, NodeRef, Ref, View, child, field, items, nodes, set};
use crate::pg::pg_sys::{self, Query};
use crate::pg::{LockMode, OpenRel};

/// Further literals stay in the text. The protocol allows 65,535 parameters.
const MAX_PARAMETERS: usize = 1024;

/// Edits the result of [`super::hoisting::Hoisting::replace`], and appends to its `values`.
pub fn parameterize(query: Ref<Query>, values: &mut Vec<NodeRef>) {
    if query.hasModifyingCTE {
        query.levels().into_iter().for_each(|level| parameterize_part(level, values));
    } else if nodes!(query.rtable).len() == 1 && is_key_lookup(query) {
        parameterize_condition(query, values);
        if query.command() == Command::Update {
            parameterize_outputs(query, values);
        }
    }
}

/// For one query level of a statement with writable CTEs.
fn parameterize_part(level: Ref<Query>, values: &mut Vec<NodeRef>) {
    if is_key_lookup(level) {
        parameterize_condition(level, values);
    }
    // These clauses find their outputs by equality.
    let has_keys =
        level.is_grouped() || level.hasWindowFuncs || !level.sortClause.is_null() || !level.distinctClause.is_null();
    if !has_keys {
        parameterize_outputs(level, values);
    }
    for list in level.entries().filter(|entry| entry.kind() == EntryKind::Values) {
        let rows = nodes!(list.values_lists).lists();
        let rows = rows.map(|row| NodeList::of(row.iter().map(|value| replace(value, values))));
        set!(list, values_lists = NodeList::of_lists(rows));
    }
}

fn parameterize_condition(query: Ref<Query>, values: &mut Vec<NodeRef>) {
    if let Some(from) = field!(query.jointree) {
        set!(from, quals = child!(from.quals).map(|condition| replace(condition, values)));
    }
}

fn parameterize_outputs(query: Ref<Query>, values: &mut Vec<NodeRef>) {
    for entry in items!(query.targetList, TargetEntry) {
        set!(entry, expr = replace(entry.value(), values));
    }
}

/// The same for an INSERT of one row.
pub fn parameterize_row(insert: Ref<Query>, values: &mut Vec<NodeRef>) {
    if nodes!(insert.rtable).len() == 1 {
        parameterize_outputs(insert, values);
    }
}

/// Whether a query level finds the rows of its only table by their primary key. It may also read CTEs.
fn is_key_lookup(query: Ref<Query>) -> bool {
    let sources = Vec::from_iter(query.entries().zip(1..).filter(|(entry, _)| !entry.is_cte()));
    let [(entry, index)] = sources[..] else { return false };
    let (Some(table), Some(condition)) = (entry.relation(), query.where_clause()) else { return false };
    let mut is_own =
        |node: NodeRef| node.as_var().is_some_and(|column| column.varno == index && column.varlevelsup == 0);
    let equated = Vec::from_iter(condition.conjuncts().into_iter().filter_map(|condition| {
        let call = condition.as_op()?;
        let [column, value] = call.operands()?;
        // SAFETY: a system cache lookup.
        let is_equality = unsafe { pg_sys::get_oprrest(call.opno) }.to_u32() == pg_sys::F_EQSEL;
        let column = column.without_relabeling();
        let is_lookup = is_equality && is_own(column) && !value.contains(&mut is_own);
        column.as_var().filter(|_| is_lookup).map(|column| column.varattno)
    }));
    let key = OpenRel::table(table, LockMode::NoLock).rel().primary_key();
    !key.is_empty() && key.iter().all(|column| equated.contains(column))
}

/// A copy of an expression with parameters for its plain literals.
pub fn replace(node: NodeRef, values: &mut Vec<NodeRef>) -> NodeRef {
    use BuiltinType::*;
    match node.view() {
        View::Const(literal) => {
            let is_plain = [Int2, Int4, Int8, Numeric, Text, Varchar, Uuid, Date, Timestamp, TimestampTz, Jsonb]
                .iter()
                .any(|kind| kind.is(literal.consttype));
            // The parser's own constants, such as the length in a cast, have no location.
            if values.len() >= MAX_PARAMETERS
                || !is_plain
                || literal.location < 0
                || literal.constcollid != catalog::type_collation(literal.consttype)
            {
                return node;
            }
            values.push(node);
            parameters::placeholder(values.len() as i32, node)
        }
        View::FuncExpr(call) if call.funcformat != pg_sys::CoercionForm::COERCE_IMPLICIT_CAST => node,
        View::List(_) | View::BoolExpr(_) | View::OpExpr(_) | View::FuncExpr(_) | View::RelabelType(_) => {
            node.map_children(&mut |child| replace(child, values))
        }
        _ => node,
    }
}
