//! Bucket boundaries, found by evaluating the aggregate's own `time_bucket` call, which never decreases.

use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::executor::unary_expression::UnaryExpression;
use crate::pg::node::NodeRef;
use crate::pg::server::backend;

pub struct Buckets {
    pub kind: Kind,
    expression: UnaryExpression,
}

fn with_parameter(node: NodeRef) -> NodeRef {
    if super::shape::time_column(node).is_none() {
        return node.map_children(&mut with_parameter);
    }
    UnaryExpression::argument(node.result_type())
}

impl Buckets {
    /// The only time expression in `call`, and its result, are of this kind, which is passed by value.
    pub fn new(call: NodeRef, kind: Kind) -> Self {
        Self {
            kind,
            expression: UnaryExpression::compile(c"continuous aggregate buckets", || with_parameter(call.copy())),
        }
    }

    /// `None` if an argument of the call is NULL.
    pub fn evaluate(&self, tick: i64) -> Option<i64> {
        // SAFETY: the argument and the result are of this kind, which is passed by value, so a tick is its datum.
        unsafe { self.expression.evaluate(tick.into()).map(|bucket| self.kind.tick(bucket)) }
    }

    /// The first tick of a tick's bucket. Ticks at or beyond the type's limits are unbounded.
    pub fn floor(&self, tick: i64) -> i64 {
        match self.kind.limits() {
            limits if tick <= limits.first => i64::MIN,
            limits if tick > limits.last || tick == i64::MAX => i64::MAX,
            _ => self.evaluate(tick).unwrap_or(i64::MIN),
        }
    }

    /// The last tick of a tick's bucket.
    pub fn last(&self, tick: i64) -> i64 {
        let (limits, mut step) = (self.kind.limits(), 1i64);
        if tick < limits.first || tick == i64::MIN {
            // -infinity is a bucket of its own.
            return limits.first.saturating_sub(1);
        }
        if tick >= limits.last {
            return i64::MAX;
        }
        let mut next = loop {
            let probe = tick.saturating_add(step).min(limits.last);
            match self.floor(probe) {
                later if later > tick => break later,
                _ if probe == limits.last || step == i64::MAX => return i64::MAX,
                _ => step = step.saturating_mul(2),
            }
        };
        loop {
            match self.floor(next - 1) {
                earlier if earlier > tick && earlier < next => next = earlier,
                _ => return next - 1,
            }
        }
    }

    /// The first boundary at or after a tick.
    pub fn ceil(&self, tick: i64) -> i64 {
        if tick <= self.kind.limits().first { i64::MIN } else { self.last(tick - 1).saturating_add(1) }
    }

    /// The buckets that overlap a span.
    pub fn covering(&self, span: Span) -> Span {
        Span { first: self.floor(span.first), last: self.last(span.last) }
    }

    /// The buckets that start in a span.
    pub fn starting_in(&self, span: Span) -> Span {
        Span { first: self.ceil(span.first), last: self.last(span.last) }
    }

    /// The width of one bucket. Others differ with the calendar.
    pub fn typical_width(&self) -> i64 {
        self.last(0).saturating_sub(self.floor(0)).saturating_add(1)
    }

    /// The start of the bucket of the current time; `None` for integers.
    pub fn open(&self) -> Option<i64> {
        const DAY: i64 = 86_400_000_000;
        let (ticks_per_day, _) = self.kind.unit().days()?;
        Some(self.floor(backend::clock_timestamp() / (DAY / ticks_per_day)))
    }
}
