//! Sends the literals of a lookup by primary key as parameters. Its plan does not depend on them, so the node can cache one for all
//! executions of an unprepared statement.

use crate::cluster::transport::parameters;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::node::{Command, NodeRef, Ref, View, child, field, items, nodes, set};
use crate::pg::pg_sys::{self, Query, RangeTblEntry};
use crate::pg::{LockMode, OpenRel};

/// Edits the result of [`super::hoisting::Hoisting::replace`], and appends to its `values`.
pub fn parameterize(query: Ref<Query>, values: &mut Vec<NodeRef>) {
    let Some(from) = field!(query.jointree).filter(|_| is_key_lookup(query)) else { return };
    set!(from, quals = child!(from.quals).map(|condition| replace(condition, values)));
    for assignment in items!(query.targetList, TargetEntry).filter(|_| query.command() == Command::Update) {
        set!(assignment, expr = replace(assignment.value(), values));
    }
}

/// The same for an INSERT of one row.
pub fn parameterize_row(insert: Ref<Query>, values: &mut Vec<NodeRef>) {
    for entry in insert.outputs().filter(|_| nodes!(insert.rtable).len() == 1) {
        set!(entry, expr = replace(entry.value(), values));
    }
}

fn is_key_lookup(query: Ref<Query>) -> bool {
    let table = nodes!(query.rtable).only().and_then(|entry| entry.cast::<RangeTblEntry>()?.relation());
    let (Some(table), Some(condition)) = (table, query.where_clause()) else { return false };
    let equated = Vec::from_iter(condition.conjuncts().into_iter().filter_map(|condition| {
        let call = condition.as_op()?;
        let [column, value] = call.operands()?;
        // SAFETY: a system cache lookup.
        let is_equality = unsafe { pg_sys::get_oprrest(call.opno) }.to_u32() == pg_sys::F_EQSEL;
        column
            .without_relabeling()
            .as_var()
            .filter(|_| is_equality && !value.has_columns())
            .map(|column| column.varattno)
    }));
    let key = OpenRel::table(table, LockMode::NoLock).rel().primary_key();
    !key.is_empty() && key.iter().all(|column| equated.contains(column))
}

fn replace(node: NodeRef, values: &mut Vec<NodeRef>) -> NodeRef {
    use BuiltinType::*;
    match node.view() {
        View::Const(literal) => {
            let is_plain = [Int2, Int4, Int8, Numeric, Text, Varchar, Uuid, Date, Timestamp, TimestampTz, Jsonb]
                .iter()
                .any(|kind| kind.is(literal.consttype));
            // The parser's own constants, such as the length in a cast, have no location.
            if !is_plain || literal.location < 0 || literal.constcollid != catalog::type_collation(literal.consttype) {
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
