//! Bucket boundaries, found by evaluating the aggregate's own `time_bucket` call, which never decreases.

use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::node::NodeRef;
use crate::pg::{memory, pg_sys};

pub struct Buckets {
    pub kind: Kind,
    memory: pg_sys::MemoryContext,
    expression: *mut pg_sys::ExprState,
    context: *mut pg_sys::ExprContext,
}

fn with_parameter(node: NodeRef) -> NodeRef {
    if super::shape::time_column(node).is_none() {
        return node.map_children(&mut with_parameter);
    }
    let (xpr, paramkind) = (pg_sys::Expr { type_: pg_sys::NodeTag::T_Param }, pg_sys::ParamKind::PARAM_EXEC);
    // SAFETY: the tag is set, and a parameter has no children.
    unsafe {
        NodeRef::alloc(pg_sys::Param {
            xpr,
            paramkind,
            paramtype: node.result_type(),
            paramtypmod: -1,
            ..Default::default()
        })
    }
}

impl Buckets {
    /// The only time expression in `call`, and its result, are of this kind, which is passed by value.
    pub fn new(call: NodeRef, kind: Kind) -> Self {
        // SAFETY: everything is allocated in a new context, which outlives its parent only once nothing can fail.
        unsafe {
            let memory = memory::new_context(pg_sys::CurrentMemoryContext, c"continuous aggregate buckets");
            let previous = pg_sys::MemoryContextSwitchTo(memory);
            let planned = pg_sys::expression_planner(with_parameter(call.copy()).raw());
            let expression = pg_sys::ExecInitExpr(planned, std::ptr::null_mut());
            let context = pg_sys::CreateStandaloneExprContext();
            (*context).ecxt_param_exec_vals = pg_sys::palloc0(size_of::<pg_sys::ParamExecData>()).cast();
            pg_sys::MemoryContextSwitchTo(previous);
            pg_sys::MemoryContextSetParent(memory, pg_sys::TopMemoryContext);
            Self { kind, memory, expression, context }
        }
    }

    /// `None` if an argument of the call is NULL.
    pub fn evaluate(&self, tick: i64) -> Option<i64> {
        let mut is_null = false;
        // SAFETY: the context has the expression's one parameter, and a tick is the datum of its type.
        unsafe {
            pg_sys::MemoryContextReset((*self.context).ecxt_per_tuple_memory);
            (*(*self.context).ecxt_param_exec_vals).value = tick.into();
            let bucket = pg_sys::ExecEvalExprSwitchContext(self.expression, self.context, &mut is_null);
            (!is_null).then(|| self.kind.tick(bucket))
        }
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
        // SAFETY: reads the clock.
        Some(self.floor(unsafe { pg_sys::GetCurrentTimestamp() } / (DAY / ticks_per_day)))
    }
}

impl Drop for Buckets {
    fn drop(&mut self) {
        // SAFETY: the context belongs to this value alone.
        unsafe { pg_sys::MemoryContextDelete(self.memory) }
    }
}
