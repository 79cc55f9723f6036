//! Compiles PostgreSQL expressions into vectorized expression nodes.

use super::call::Shortcuts;
use super::function::Function;
use super::kernels::arrays::{self, Element};
use super::logic::Connective;
use super::membership::Membership;
use super::native::{CompareAs, Native};
use super::row_by_row::RowByRow;
use super::{Node, Op, Program, Root, kind_of, rewrite};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, child, children, items};
use crate::pg::pg_sys::{self, BoolTestType, NodeTag};
use orochi_kernels::batch::{Comparison, Kind, MAX_ROWS};

/// Adds expressions to a program.
pub struct Compiler {
    /// `varno` of the Vars that are inputs, whose numbers are their attribute numbers less one.
    relation: i32,
    /// Inputs by number.
    inputs: Vec<Option<Kind>>,
    /// The node that evaluates.
    parent: *mut pg_sys::PlanState,
    /// The slot whose columns are the inputs.
    slot: *mut pg_sys::TupleTableSlot,
    pub(super) program: Program,
    /// The expression of each node of the program.
    expressions: Vec<NodeRef>,
}

/// Whether a condition compares two values without PostgreSQL's help.
///
/// # Safety
/// `condition` must be an expression.
pub unsafe fn is_native_comparison(condition: *mut pg_sys::Node) -> bool {
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        if (*condition).type_ != NodeTag::T_OpExpr {
            return false;
        }
        let call = &*condition.cast::<pg_sys::OpExpr>();
        let &[left, right] = pointers::<pg_sys::Node>(call.args).as_slice() else { return false };
        Native::of_comparison(call.opno, pg_sys::exprType(left), pg_sys::exprType(right), call.inputcollid).is_some()
    }
}

impl Compiler {
    /// With an empty program.
    pub fn new(
        relation: i32,
        inputs: Vec<Option<Kind>>,
        parent: *mut pg_sys::PlanState,
        slot: *mut pg_sys::TupleTableSlot,
    ) -> Self {
        Self { relation, inputs, parent, slot, program: Program::default(), expressions: Vec::new() }
    }

    /// The program.
    pub fn finish(self) -> Program {
        self.program
    }

    /// Adds an expression.
    ///
    /// # Safety
    /// `expression` must be one of the parent's plan, in its final form; the current memory context must live as long as the parent.
    pub unsafe fn add(&mut self, expression: *mut pg_sys::Node) -> Result<Root, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            // PostgreSQL checks here whether the user may call the functions.
            pg_sys::ExecInitExpr(expression.cast(), self.parent);
            self.compile(Ref::of(expression).node()).map(Root)
        }
    }

    pub(super) fn compile(&mut self, expression: NodeRef) -> Result<usize, OrochiError> {
        stack::check_depth();
        if let Some(known) = self.expressions.iter().position(|known| known.equals(expression)) {
            return Ok(known);
        }
        let type_oid = expression.result_type();
        let Some(kind) = kind_of(type_oid) else {
            return Err(OrochiError::Internal(format!("an expression of type {type_oid} cannot be vectorized")));
        };
        if let Some(argument) = expression.cast::<pg_sys::RelabelType>().and_then(|cast| child!(cast.arg))
            && kind_of(argument.result_type()) == Some(kind)
        {
            return self.compile(argument);
        }
        let op = self.op(expression, kind)?.unwrap_or_else(|| {
            let expression = self.row_by_row(expression);
            Op::RowByRow(expression.inputs.clone(), Function::Interpreted(expression))
        });
        let lasting = matches!(op, Op::Same(_));
        self.program.nodes.push(Node { op, kind, known: None, lasting, max_rows: MAX_ROWS });
        self.expressions.push(expression);
        Ok(self.program.nodes.len() - 1)
    }

    fn compile_all(&mut self, expressions: Vec<NodeRef>) -> Result<Vec<usize>, OrochiError> {
        expressions.into_iter().map(|expression| self.compile(expression)).collect()
    }

    /// `None` if PostgreSQL has to evaluate the whole expression for every row.
    fn op(&mut self, expression: NodeRef, kind: Kind) -> Result<Option<Op>, OrochiError> {
        if !expression.has_columns() && !has_subplans(expression) {
            return Ok(Some(Op::Same(self.row_by_row(expression))));
        }
        if let Some(var) = expression.cast::<pg_sys::Var>() {
            return Ok(self.input(&var).map(Op::Input));
        }
        match self.conditional(expression, kind)? {
            None if !has_subplans(expression) => self.call(expression, kind),
            op => Ok(op),
        }
    }

    /// Expressions that test or choose among their operands.
    fn conditional(&mut self, expression: NodeRef, kind: Kind) -> Result<Option<Op>, OrochiError> {
        Ok(Some(if let Some(boolean) = expression.cast::<pg_sys::BoolExpr>() {
            let arguments = self.compile_all(children!(boolean.args))?;
            match boolean.boolop {
                pg_sys::BoolExprType::NOT_EXPR => Op::Not(arguments[0]),
                pg_sys::BoolExprType::AND_EXPR => Op::Connect(Connective::And, arguments),
                _ => Op::Connect(Connective::Or, arguments),
            }
        } else if let Some(test) = expression.cast::<pg_sys::NullTest>()
            && let Some(argument) = child!(test.arg).filter(|argument| !test.argisrow && is_scalar(*argument))
        {
            Op::Is(None, test.nulltesttype == pg_sys::NullTestType::IS_NULL, self.compile(argument)?)
        } else if let Some(test) = expression.cast::<pg_sys::BooleanTest>()
            && let Some(argument) = child!(test.arg)
        {
            let (value, wanted) = match test.booltesttype {
                BoolTestType::IS_TRUE => (Some(true), true),
                BoolTestType::IS_NOT_TRUE => (Some(true), false),
                BoolTestType::IS_FALSE => (Some(false), true),
                BoolTestType::IS_NOT_FALSE => (Some(false), false),
                other => (None, other == BoolTestType::IS_UNKNOWN),
            };
            Op::Is(value, wanted, self.compile(argument)?)
        } else if let Some(coalesce) = expression.cast::<pg_sys::CoalesceExpr>() {
            Op::Coalesce(self.compile_all(children!(coalesce.args))?)
        } else if let Some(call) = expression.cast::<pg_sys::OpExpr>().filter(|_| expression.tag() != NodeTag::T_OpExpr)
            && let [left, right] = children!(call.args)[..]
            && is_scalar(left)
            && is_scalar(right)
            && !has_subplans(expression)
        {
            let equality = rewrite::operation(call.opno, call.inputcollid, [left, right]);
            let nodes = [self.compile(left)?, self.compile(right)?, self.compile(equality)?];
            if expression.tag() == NodeTag::T_NullIfExpr { Op::NullIf(nodes) } else { Op::IsDistinct(nodes) }
        } else if let Some(case) = expression.cast() {
            return self.case(case);
        } else if let Some(test) = expression.cast() {
            return self.array_test(test, kind);
        } else if let Some(expanded) =
            expression.cast().filter(|_| !has_subplans(expression)).and_then(rewrite::expand_rows)
        {
            return self.conditional(expanded, kind);
        } else {
            return Ok(None);
        }))
    }

    pub(super) fn input(&self, var: &pg_sys::Var) -> Option<usize> {
        let number = usize::try_from(var.varattno).ok()?.checked_sub(1)?;
        (var.varno == self.relation && var.varlevelsup == 0 && self.inputs.get(number)?.is_some()).then_some(number)
    }

    fn case(&mut self, case: Ref<pg_sys::CaseExpr>) -> Result<Option<Op>, OrochiError> {
        let mut branches = Vec::new();
        for branch in items!(case.args, CaseWhen) {
            let condition = child!(branch.expr).and_then(|condition| match child!(case.arg) {
                Some(argument) if has_subplans(argument) => None,
                Some(argument) => rewrite::case_condition(condition, argument),
                None => Some(condition),
            });
            let Some((condition, result)) = condition.zip(child!(branch.result)) else { return Ok(None) };
            branches.push((self.compile(condition)?, self.compile(result)?));
        }
        Ok(Some(Op::Case(branches, child!(case.defresult).map(|result| self.compile(result)).transpose()?)))
    }

    /// IN, ANY and ALL.
    fn array_test(&mut self, test: Ref<pg_sys::ScalarArrayOpExpr>, kind: Kind) -> Result<Option<Op>, OrochiError> {
        let [value, array] = children!(test.args)[..] else { return Ok(None) };
        // SAFETY: catalog lookups, inside the query's transaction.
        let (element, comparison) = unsafe {
            let element = pg_sys::get_base_element_type(array.result_type());
            (element, Native::of_comparison(test.opno, value.result_type(), element, test.inputcollid))
        };
        let membership = if test.useOr { Comparison::Equal } else { Comparison::NotEqual };
        let way = match comparison {
            Some(Native::Compare(op, way @ (CompareAs::Words | CompareAs::Content | CompareAs::Padded)))
                if op == membership =>
            {
                Some(way)
            }
            _ => None,
        };
        match way {
            Some(way) if !array.has_columns() && !has_subplans(array) => {
                let membership = Membership::new(self.row_by_row(array), element, way, !test.useOr);
                Ok(Some(Op::Among(Box::new(membership), self.compile(value)?)))
            }
            _ if has_subplans(test.node()) => Ok(None),
            Some(_) => {
                let element = Element::of_array(array.result_type(), test.inputcollid);
                let kernel = element.and_then(|element| arrays::membership(element, !test.useOr));
                self.interpreted(test.node(), &[value, array], kind, Shortcuts { kernel, ..Shortcuts::default() })
            }
            None => rewrite::expand_array(test).map_or(Ok(None), |expanded| self.conditional(expanded, kind)),
        }
    }

    pub(super) fn context(&self) -> *mut pg_sys::ExprContext {
        // SAFETY: `add` requires a parent that has been initialized.
        unsafe { (*self.parent).ps_ExprContext }
    }

    fn row_by_row(&self, expression: NodeRef) -> RowByRow {
        let mut inputs = Vec::new();
        expression.walk(|node| inputs.extend(node.cast::<pg_sys::Var>().and_then(|var| self.input(&var))));
        inputs.sort_unstable();
        inputs.dedup();
        // SAFETY: the expression is part of the parent's plan, or built from such parts.
        let state = unsafe { pg_sys::ExecInitExpr(expression.raw(), self.parent) };
        RowByRow { state, context: self.context(), slot: self.slot, inputs }
    }
}

fn has_subplans(expression: NodeRef) -> bool {
    // SAFETY: only walks the tree.
    unsafe { pg_sys::contain_subplans(expression.raw()) }
}

fn is_scalar(expression: NodeRef) -> bool {
    // SAFETY: a catalog lookup, inside the query's transaction.
    kind_of(expression.result_type()).is_some() && !unsafe { pg_sys::type_is_rowtype(expression.result_type()) }
}
