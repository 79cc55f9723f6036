//! Recognizes calls of the marker functions.

use crate::pg::catalog::BuiltinType;
use crate::pg::fmgr::frame::Frame;
use crate::pg::node::build::{self, orochi_function_name};
use crate::pg::node::{NodeRef, Ref, items};
use crate::pg::pg_sys::{FuncExpr, Query, Var};
use pgrx::datum::Internal;
use pgrx::prelude::*;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    Bucket,
    Locf,
    Interpolate,
}

impl Marker {
    pub fn of(node: NodeRef) -> Option<Self> {
        match orochi_function_name(node.cast::<FuncExpr>()?.funcid)?.as_str() {
            "time_bucket_gapfill" => Some(Self::Bucket),
            "locf" => Some(Self::Locf),
            "interpolate" => Some(Self::Interpolate),
            _ => None,
        }
    }

    /// Whether an expression calls it, outside of subqueries.
    pub fn is_in(self, node: NodeRef) -> bool {
        Self::of(node) == Some(self) || node.cast::<Query>().is_none() && node.any_child(&mut |child| self.is_in(child))
    }
}

/// The expression behind a column of a join or of GROUP BY.
pub fn unaliased(query: Ref<Query>, node: NodeRef) -> NodeRef {
    let behind = |node: &NodeRef| {
        let column = node.cast::<Var>().filter(|column| column.varlevelsup == 0)?;
        query.entry(column.varno)?.aliased_expression(column.varattno)
    };
    std::iter::successors(Some(node), behind).last().unwrap_or(node)
}

/// Whether GROUP BY mentions `time_bucket_gapfill`.
pub fn fills_gaps(query: Ref<Query>) -> bool {
    let mut keys = items!(query.groupClause, SortGroupClause).filter_map(|clause| query.target_of(clause));
    keys.any(|key| Marker::Bucket.is_in(unaliased(query, key.value())))
}

/// The arguments of `time_bucket_gapfill`.
#[derive(Clone, Copy)]
pub struct BucketCall {
    pub width: NodeRef,
    pub time: NodeRef,
    pub zone: Option<NodeRef>,
    pub start: NodeRef,
    pub finish: NodeRef,
}

impl BucketCall {
    pub fn of(node: NodeRef) -> Option<Self> {
        let call = node.cast::<FuncExpr>().filter(|_| Marker::of(node) == Some(Marker::Bucket))?;
        let [width, time, ref zone @ .., start, finish] = call.positional_arguments()[..] else { return None };
        Some(Self { width, time, zone: zone.first().copied(), start, finish })
    }

    /// `time_bucket` of a value, with this call's width and time zone.
    pub fn time_bucket(self, value: NodeRef) -> NodeRef {
        let r#type = self.time.result_type();
        let arguments: &[NodeRef] = match self.zone {
            Some(zone) => &[self.width, value, zone, build::null(r#type), build::null(BuiltinType::Interval.oid())],
            None if self.width.result_type() == r#type => &[self.width, value, build::constant(r#type, 0)],
            None => &[self.width, value],
        };
        let types: Vec<_> = arguments.iter().map(|argument| argument.result_type()).collect();
        build::call(build::function(c"orochi", c"time_bucket", &types), r#type, arguments)
    }
}

/// A copy with `time_bucket` in the place of `time_bucket_gapfill`.
pub fn with_plain_buckets(node: NodeRef) -> NodeRef {
    let node = node.map_children(&mut with_plain_buckets);
    BucketCall::of(node).map_or(node, |call| call.time_bucket(call.time))
}

/// `locf` and `interpolate` in a query that fills no gaps.
#[pg_extern(sql = false)]
fn gapfill_identity(frame: Frame) -> Internal {
    Internal::from(frame.value(0))
}
