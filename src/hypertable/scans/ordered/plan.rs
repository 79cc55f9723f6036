//! The plan representation of OrderedChunkScan.

use crate::hypertable::definition::TimeColumn;
use crate::hypertable::earliest::DAY;
use crate::hypertable::interval::Unit;
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::node::build::Strategy;
use crate::pg::node::{NodeList, NodeRef, Planner, Ref};
use crate::pg::pg_sys::Query;

#[derive(Clone, Copy)]
pub struct Plan {
    /// `SELECT time, columns FROM table WHERE conditions ORDER BY time`, for this node's rows.
    pub query: Ref<Query>,
    pub descending: bool,
    /// How many rows to fetch at first.
    pub limit: i32,
    /// The query uses only the first `limit` rows, with any choice among ties.
    pub is_limit_final: bool,
}

impl Plan {
    pub fn encode(self) -> NodeList {
        let numbers = NodeList::of_ints([self.descending.into(), self.limit, self.is_limit_final.into()]);
        NodeList::of_lists([NodeList::of([self.query]), numbers])
    }

    pub fn decode(list: NodeList) -> Option<Self> {
        let [query, numbers] = list.pair()?.map(NodeRef::as_list);
        let [descending, limit, is_limit_final] = numbers.ints()[..] else { return None };
        Some(Self {
            query: query.only()?.cast()?,
            descending: descending == 1,
            limit,
            is_limit_final: is_limit_final == 1,
        })
    }
}

/// All values of a type whose values are ticks, including the infinities.
pub fn domain(kind: Kind) -> Option<Span> {
    match kind {
        Kind::TimestampTz | Kind::Timestamp | Kind::BigInt => Some(Span::ALL),
        Kind::Date | Kind::Integer => Some(Kind::Integer.limits()),
        Kind::SmallInt => Some(kind.limits()),
        Kind::Uuid | Kind::Cuid => None,
    }
}

/// The times that conditions probably leave of the table with this range table index. Results must not depend on it.
pub fn expected_span(root: Planner, index: i32, time: TimeColumn, conditions: &[NodeRef]) -> Span {
    let span = |condition: &NodeRef| {
        let as_time = |node: NodeRef| node.as_var().filter(|var| var.varno == index && var.varattno == time.number);
        let (_, strategy, bound) = Strategy::of(*condition, as_time)?;
        let (kind, value) = (Kind::of(bound.result_type())?, root.estimate(bound).datum()?);
        // SAFETY: the value is not null, and has the type of the bound.
        let tick = unsafe { kind.tick(value) };
        let tick = match (kind.unit(), time.kind.unit()) {
            (Unit::Day, Unit::Microsecond) => tick.saturating_mul(DAY),
            (Unit::Microsecond, Unit::Day) => tick.div_euclid(DAY),
            _ => tick,
        };
        let first = if strategy >= Strategy::Equal { tick } else { i64::MIN };
        Some(Span { first, last: if strategy <= Strategy::Equal { tick } else { i64::MAX } })
    };
    conditions.iter().filter_map(span).fold(Span::ALL, Span::and)
}
