//! Calls of `random()`, the only volatile function that batches evaluate.
//!
//! Its one side effect is to advance the session's generator, so it may run ahead of the rest of its row. The compiler replaces each call
//! by a column of its own, which gets one draw per row. Caches and shared subexpressions then depend on that draw like on any other column.

use super::function::Function;
use super::rewrite::substitute;
use super::{Compiler, Op};
use crate::pg::catalog::{self, Volatility};
use crate::pg::node::infallible::name_of;
use crate::pg::node::{NodeRef, children};
use crate::pg::pg_sys::Var;

/// The `varno` of the columns that stand for calls. No relation has it.
const DRAWS: i32 = 0;

/// Whether a node calls a built-in `random` or `random_normal` with arguments that are the same for all rows.
fn is_draw(node: NodeRef) -> bool {
    let Some(call) = node.as_func().filter(|call| catalog::is_builtin(call.funcid)) else { return false };
    Volatility::of(call.funcid) == Volatility::Volatile
        && matches!(&name_of(call.funcid)[..], b"random" | b"random_normal")
        && children!(call.args).into_iter().all(NodeRef::is_row_independent)
}

/// Whether an expression or a list of them must be evaluated one row at a time, because of its volatile functions.
///
/// A single `random()` draws for the rows in their order, as in PostgreSQL. Two would take turns by batch instead of by row.
pub fn needs_row_order(expressions: NodeRef) -> bool {
    if !expressions.is_volatile() {
        return false;
    }
    let mut draws = 0;
    expressions.walk(|node| draws += usize::from(is_draw(node)));
    // PostgreSQL evaluates a subplan together with its operands.
    draws != 1
        || expressions.has_subplans()
        || substitute(expressions, &|node| is_draw(node).then(|| node.as_null())).is_volatile()
}

impl Compiler {
    /// An expression with columns in place of its calls of `random()`.
    pub(super) fn extract_draws(&mut self, expression: NodeRef) -> NodeRef {
        if !is_draw(expression) {
            return expression.map_children(&mut |child| self.extract_draws(child));
        }
        self.draws.push(expression);
        expression.as_column(DRAWS, self.draws.len() as i16)
    }

    /// The call that a column stands for.
    pub(super) fn draw_of(&self, column: &Var) -> Option<NodeRef> {
        let index = usize::try_from(column.varattno).ok()?.checked_sub(1)?;
        self.draws.get(index).copied().filter(|_| column.varno == DRAWS)
    }

    /// The reverse of [`Self::extract_draws`], for an expression that PostgreSQL evaluates as a whole.
    pub(super) fn restore_draws(&self, expression: NodeRef) -> NodeRef {
        let call_of = |node: NodeRef| self.draw_of(&*node.as_var()?);
        if self.draws.is_empty() || !expression.contains(&mut |node| call_of(node).is_some()) {
            return expression;
        }
        substitute(expression, &call_of)
    }

    /// Runs a call for each row.
    pub(super) fn draw(&self, call: NodeRef) -> Op {
        let function = match call.called_function() {
            Some((function, arguments)) if arguments.is_empty() => Function::new(function, call, 0),
            _ => Function::Interpreted(self.row_by_row(call)),
        };
        Op::RowByRow(Vec::new(), function)
    }
}
