//! The plan representation of VectorWindow, and the executor state that is built from it.
//!
//! `custom_scan_tlist` is the child's output followed by the calls. `custom_exprs` holds the two frame offsets, then the
//! FILTER and the arguments of each call. `custom_private` holds the keys, five numbers for the window, and three per call.

use super::aggregate::{Counter, Inputs, moving};
use super::exact_sum::ExactSum;
use super::extreme::Extreme;
use super::float_sum::FloatSum;
use super::frame::{Bound, Edge, Layout, UNBOUNDED};
use super::function::{Evaluator, Function};
use super::navigation::Navigation;
use super::range::RangeEdge;
use super::ranking::{Rank, Ranking};
use super::spool::Spool;
use super::state::Window;
use crate::execution::contexts::Contexts;
use crate::execution::expression::Root;
use crate::execution::vector_sort::keys::{KeyPlan, default_operators, kind};
use crate::execution::vector_sort::operator::Setup;
use crate::execution::vector_sort::plan;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::executor::CustomNode;
use crate::pg::node::{NodeList, NodeRef, Ref, child, children, construct, nodes};
use crate::pg::pg_sys::{self, Oid, WindowClause, WindowFunc};

/// `custom_private` and `custom_exprs`.
pub fn encode(clause: Ref<WindowClause>, keys: &[KeyPlan], calls: &[Ref<WindowFunc>]) -> (NodeList, NodeList) {
    let or_true = |node: Option<NodeRef>| node.unwrap_or_else(|| construct::boolean(true));
    let number = |oid: Oid| oid.to_u32() as usize;
    let mut numbers = vec![children!(clause.partitionClause).len(), clause.frameOptions as usize];
    numbers.extend([clause.startInRangeFunc, clause.endInRangeFunc, clause.inRangeColl].map(number));
    let mut expressions = vec![or_true(child!(clause.startOffset)), or_true(child!(clause.endOffset))];
    for &call in calls {
        numbers.extend([number(call.winfnoid), number(call.inputcollid), children!(call.args).len()]);
        expressions.push(or_true(child!(call.aggfilter)));
        expressions.extend(children!(call.args));
    }
    (plan::encode(keys, &numbers), NodeList::of(expressions))
}

pub fn compile(node: CustomNode, setup: Setup) -> Result<Window, OrochiError> {
    let Setup { plan, columns, child, mut compiler } = setup;
    let invalid = || OrochiError::Internal("invalid VectorWindow plan".into());
    let oid = |number: usize| Oid::from(number as u32);
    let (keys, numbers) = plan::decode(nodes!(plan.custom_private));
    let (&[partitioned, options, start_in_range, end_in_range, collation], calls) =
        numbers.split_first_chunk().ok_or_else(invalid)?;
    // SAFETY: the keys compare the child's batches, and nodes begin in the query's memory context.
    let mut partition_keys = unsafe { KeyPlan::compile_all(&keys, &columns) };
    let order_keys = partition_keys.split_off(partitioned);
    let mut expressions = children!(plan.custom_exprs).into_iter();
    let offsets = [expressions.next(), expressions.next()];
    let bounds = Bound::of_frame(options as i32, offsets).map_err(|_| invalid())?;
    // Without ORDER BY, all rows of a partition are peers.
    let is_running = bounds[0] == Bound::Rows(-UNBOUNDED) || bounds[0] == Bound::Groups(0) && order_keys.is_empty();
    let (mut kinds, mut functions) = (Vec::new(), Vec::new());
    for &[function, collation, count] in calls.as_chunks().0 {
        // SAFETY: a catalog lookup within the query's transaction.
        unsafe { crate::pg::compat::check_execute(oid(function), pg_sys::ObjectType::OBJECT_FUNCTION) };
        let filter = compiler.add(expressions.next().ok_or_else(invalid)?)?;
        let arguments: Vec<NodeRef> = expressions.by_ref().take(count).collect();
        let roots = compiler.add_all(arguments.iter().copied())?;
        let function = Function::new(oid(function), &arguments).ok_or_else(invalid)?;
        let inputs = Inputs { value: roots.first().copied(), filter, is_running };
        // SAFETY: the roots were just compiled from these arguments, in the query's memory context.
        functions.push(unsafe { evaluator(function, &arguments, &roots, inputs, oid(collation)) });
        kinds.push(function);
    }
    let edge = |side: usize| {
        let range = match (bounds[side], offsets[side].and_then(NodeRef::cast)) {
            (Bound::Range { is_preceding }, Some(offset)) => {
                let in_range = oid([start_in_range, end_in_range][side]);
                // SAFETY: the parser resolved `in_range` for the ORDER BY key and this offset.
                Some(unsafe {
                    RangeEdge::new(order_keys[0].clone(), side == 1, is_preceding, offset, in_range, oid(collation))
                })
            }
            _ => None,
        };
        Edge::new(bounds[side], side == 1, range)
    };
    let edges = kinds.iter().any(|kind| kind.uses_frame()).then(|| [0, 1].map(edge));
    let bounds = if edges.is_some() { bounds } else { [Bound::Rows(0); 2] };
    let lookahead = kinds.iter().map(|kind| kind.lookahead()).chain(bounds.map(Bound::lookahead)).max().unwrap_or(0);
    let uses_peers = kinds.iter().any(|kind| kind.uses_peers()) || !matches!(bounds, [Bound::Rows(_), Bound::Rows(_)]);
    let uses_last_peer = bounds[1] == Bound::Groups(0) || kinds.contains(&Function::Rank(Rank::Cumulative));
    let peer_lookahead = uses_peers.then_some(if uses_last_peer { UNBOUNDED } else { 0 });

    let spool = Spool::new(
        child,
        [&partition_keys, if uses_peers { &order_keys } else { &[] }],
        compiler.finish(),
        Contexts(node.base()),
    );
    Ok(Window {
        partition_keys,
        order_keys,
        functions,
        edges,
        lookahead,
        peer_lookahead,
        spool,
        layout: Layout::default(),
        position: 0,
    })
}

/// # Safety
/// The roots must be those of the arguments, and the current memory context must outlive the result.
unsafe fn evaluator(
    function: Function,
    arguments: &[NodeRef],
    roots: &[Root],
    inputs: Inputs,
    collation: Oid,
) -> Box<dyn Evaluator> {
    let input = arguments.first().map_or(Oid::INVALID, |argument| argument.result_type());
    match function {
        Function::Rank(rank) => Box::new(Ranking { rank, dense: 0 }),
        Function::Value(target) => {
            Box::new(Navigation { target, kind: kind(arguments[0]), value: roots[0], default: roots.get(2).copied() })
        }
        Function::Tally(tally) => moving(Counter { tally, sum: 0, results: Vec::new() }, inputs),
        Function::Exact { is_average } => moving(ExactSum::new(is_average), inputs),
        Function::Float(statistic) => {
            moving(FloatSum::new(statistic, BuiltinType::Float4.is(input), inputs.is_running), inputs)
        }
        Function::Extreme { is_max } => {
            let key =
                KeyPlan { column: 0, operator: default_operators(input)[usize::from(is_max)], nulls_first: false };
            // SAFETY: the operator is that of the argument's type.
            let key = unsafe { key.compile(arguments[0], collation) };
            moving(Extreme::new(key, inputs.is_running, BuiltinType::Bpchar.is(input)), inputs)
        }
    }
}
