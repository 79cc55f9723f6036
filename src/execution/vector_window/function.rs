//! The window functions that are vectorized.

use super::float_sum::Statistic;
use super::frame::{Layout, UNBOUNDED};
use super::navigation::Target;
use super::ranking::Rank;
use super::spool::{Chunk, Spool};
use crate::execution::batch_path::{can_project, have_kinds};
use crate::execution::vector_sort::keys::default_operators;
use crate::execution::vector_sort::planning::builtin_name;
use crate::pg::OidExt;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, child, children, list_of};
use crate::pg::pg_sys::*;
use orochi_kernels::batch::Column;
use std::result::Result;

pub trait Evaluator {
    /// The results for the next chunk.
    fn evaluate(&mut self, spool: &mut Spool, chunk: &Chunk, layout: &Layout) -> Result<Column, OrochiError>;

    /// The first position that later chunks need, given the layout of this one.
    fn retained(&self, _chunk: &Chunk, _layout: &Layout) -> i64 {
        UNBOUNDED
    }

    /// Prepares for a rescan.
    fn reset(&mut self) {}
}

/// Aggregates that follow from a count and a 64-bit sum.
#[derive(Clone, Copy, PartialEq)]
pub enum Tally {
    Count,
    Sum,
    All,
    Any,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Function {
    Rank(Rank),
    Value(Target),
    Tally(Tally),
    Exact { is_average: bool },
    Float(Statistic),
    Extreme { is_max: bool },
}

/// The value of an integer constant.
pub fn integer(node: NodeRef) -> Option<i64> {
    node.constant_value::<i64>()
        .or_else(|| node.constant_value::<i32>().map(i64::from))
        .or_else(|| node.constant_value::<i16>().map(i64::from))
}

impl Function {
    pub fn new(function: Oid, arguments: &[NodeRef]) -> Option<Self> {
        let constant = |index: usize| arguments.get(index).map_or(Some(1), |node| integer(*node));
        let positive = |index| constant(index).filter(|value| *value > 0);
        let offset = || constant(1).filter(|offset| *offset != i64::from(i32::MIN));
        let input = arguments.first().map_or(InvalidOid, |node| node.result_type());
        let variance = |is_sample, is_root| Self::Float(Statistic::Variance { is_sample, is_root });
        Some(match (builtin_name(function)?.as_str(), input) {
            ("row_number", _) => Self::Rank(Rank::RowNumber),
            ("rank", _) => Self::Rank(Rank::Sparse),
            ("dense_rank", _) => Self::Rank(Rank::Dense),
            ("percent_rank", _) => Self::Rank(Rank::Percent),
            ("cume_dist", _) => Self::Rank(Rank::Cumulative),
            ("ntile", _) => Self::Rank(Rank::Tile(positive(0)?)),
            ("lag", _) => Self::Value(Target::Offset(-offset()?)),
            ("lead", _) => Self::Value(Target::Offset(offset()?)),
            ("first_value" | "nth_value", _) => Self::Value(Target::Nth(positive(1)? - 1)),
            ("last_value", _) => Self::Value(Target::Last),
            ("count", _) => Self::Tally(Tally::Count),
            ("sum", INT2OID | INT4OID) => Self::Tally(Tally::Sum),
            ("bool_and" | "every", _) => Self::Tally(Tally::All),
            ("bool_or", _) => Self::Tally(Tally::Any),
            (name @ ("sum" | "avg"), INT2OID | INT4OID | INT8OID | NUMERICOID) => {
                Self::Exact { is_average: name == "avg" }
            }
            (name @ ("min" | "max"), _) if default_operators(input)[0].is_valid() => {
                Self::Extreme { is_max: name == "max" }
            }
            ("sum", FLOAT4OID) => Self::Float(Statistic::RealSum),
            ("sum", FLOAT8OID) => Self::Float(Statistic::Sum),
            ("avg", FLOAT4OID | FLOAT8OID) => Self::Float(Statistic::Average),
            ("variance" | "var_samp", FLOAT4OID | FLOAT8OID) => variance(true, false),
            ("var_pop", FLOAT4OID | FLOAT8OID) => variance(false, false),
            ("stddev" | "stddev_samp", FLOAT4OID | FLOAT8OID) => variance(true, true),
            ("stddev_pop", FLOAT4OID | FLOAT8OID) => variance(false, true),
            _ => return None,
        })
    }

    /// The function of a call, or why it is not vectorized.
    pub fn of_call(call: Ref<WindowFunc>) -> Result<Self, &'static str> {
        let arguments = children!(call.args);
        let inputs = list_of(arguments.iter().copied().chain(child!(call.aggfilter)));
        // SAFETY: both are lists of expressions.
        if unsafe { !can_project(inputs) || !have_kinds(list_of([call.node()])) } || call.wintype == RECORDOID {
            return Err("a subquery, a volatile function or a whole row in a window function");
        }
        Self::new(call.winfnoid, &arguments).ok_or("a window function that is not vectorized")
    }

    pub fn uses_frame(self) -> bool {
        !matches!(self, Self::Rank(_) | Self::Value(Target::Offset(_)))
    }

    pub fn uses_peers(self) -> bool {
        matches!(self, Self::Rank(Rank::Sparse | Rank::Dense | Rank::Percent | Rank::Cumulative))
    }

    /// How far ahead the end of the partition must be known, apart from the frame.
    pub fn lookahead(self) -> i64 {
        match self {
            Self::Rank(Rank::Percent | Rank::Cumulative | Rank::Tile(_)) => UNBOUNDED,
            Self::Value(Target::Offset(offset)) => offset.max(0),
            _ => 0,
        }
    }
}

/// The distinct window function calls in some expressions.
pub fn calls(expressions: impl IntoIterator<Item = NodeRef>) -> Vec<Ref<WindowFunc>> {
    let mut found = Vec::new();
    for expression in expressions {
        expression.walk(|node| {
            if node.tag() == NodeTag::T_WindowFunc {
                node.intern(&mut found);
            }
        });
    }
    found.into_iter().filter_map(NodeRef::cast).collect()
}
