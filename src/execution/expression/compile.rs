//! Compiles PostgreSQL expressions into vectorized expression nodes.

use super::call::Shortcuts;
use super::function::Function;
use super::kernels::arrays::{self, Element};
use super::logic::Connective;
use super::membership::Membership;
use super::native::{CompareAs, Native};
use super::row_by_row::RowByRow;
use super::{Node, Op, Program, Root, kind_of, needs_row_order, rewrite};
use crate::pg::catalog::types;
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, EvalContext, ExecNode, Slot};
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, View, child, children, items};
use crate::pg::pg_sys::{self, BoolTestType, NodeTag, OpExpr};
use hashbrown::HashMap;
use orochi_kernels::batch::{Comparison, Kind, MAX_ROWS};
use std::collections::BTreeMap;

/// Adds expressions to a program.
pub struct Compiler {
    /// `varno` of the Vars that are inputs, whose numbers are their attribute numbers less one.
    relation: i32,
    /// Inputs by number.
    inputs: Vec<Option<Kind>>,
    /// The node that evaluates.
    parent: ExecNode,
    /// The slot whose columns are the inputs.
    slot: Slot,
    pub(super) program: Program,
    /// The inputs are the columns of a columnar table, and some may be `jsonb`.
    pub has_subcolumns: bool,
    /// The compiled expressions and their nodes, by fingerprint.
    expressions: HashMap<u64, Vec<(NodeRef, usize)>>,
    /// The calls of `random()`, which compiled expressions read as columns.
    pub(super) draws: Vec<NodeRef>,
}

/// Whether a condition is a comparison that has a native kernel.
pub fn is_native_comparison(condition: NodeRef) -> bool {
    let native = |call: Ref<OpExpr>| {
        let [left, right] = call.operands()?;
        Native::of_comparison(call.opno, left.result_type(), right.result_type(), call.inputcollid)
    };
    condition.as_op().and_then(native).is_some()
}

impl Compiler {
    /// The slot's leading columns are the inputs. The program is valid as long as the current memory context.
    pub fn new(relation: i32, inputs: Vec<Option<Kind>>, parent: ExecNode, slot: Slot) -> Self {
        assert!(inputs.len() <= slot.descriptor().len());
        Self {
            relation,
            inputs,
            parent,
            slot,
            program: Program::default(),
            has_subcolumns: false,
            expressions: HashMap::new(),
            draws: Vec::new(),
        }
    }

    /// For expressions over the leading columns of a node's `custom_scan_tlist`.
    pub fn for_node(node: CustomNode, inputs: Vec<Option<Kind>>) -> Self {
        Self::new(pg_sys::INDEX_VAR, inputs, node.base(), node.scan_slot())
    }

    /// The program.
    pub fn finish(self) -> Program {
        self.program
    }

    /// Adds an expression of the parent's plan.
    pub fn add(&mut self, expression: NodeRef) -> Result<Root, OrochiError> {
        // Checks the EXECUTE privileges.
        self.parent.compile(expression);
        let has_draw = expression.is_volatile() && !needs_row_order(expression);
        let expression = if has_draw { self.extract_draws(expression) } else { expression };
        self.compile(expression).map(Root)
    }

    pub fn add_all(&mut self, expressions: impl IntoIterator<Item = NodeRef>) -> Result<Vec<Root>, OrochiError> {
        expressions.into_iter().map(|expression| self.add(expression)).collect()
    }

    pub(super) fn compile(&mut self, expression: NodeRef) -> Result<usize, OrochiError> {
        stack::check_depth();
        let fingerprint = expression.fingerprint();
        let mut similar = self.expressions.get(&fingerprint).into_iter().flatten();
        if let Some((_, node)) = similar.find(|(known, _)| known.equals(expression)) {
            return Ok(*node);
        }
        let type_oid = expression.result_type();
        let Some(kind) = kind_of(type_oid) else {
            return Err(OrochiError::Internal(format!("an expression of type {type_oid} cannot be vectorized")));
        };
        if let View::RelabelType(cast) = expression.view()
            && let Some(argument) = child!(cast.arg)
            && kind_of(argument.result_type()) == Some(kind)
        {
            return self.compile(argument);
        }
        let op = self.op(expression, kind)?.unwrap_or_else(|| {
            let expression = self.row_by_row(expression);
            Op::RowByRow(expression.inputs.clone(), Function::Interpreted(expression))
        });
        let mut node = self.push(op, kind);
        if let Some(access) = self.json_access(expression) {
            node = self.field_read(expression, access, kind, node)?;
        } else {
            node = self.partial_read(expression, kind, node);
        }
        self.expressions.entry(fingerprint).or_default().push((expression, node));
        Ok(node)
    }

    pub(super) fn push(&mut self, op: Op, kind: Kind) -> usize {
        let is_stable = matches!(op, Op::Same(_));
        self.program.nodes.push(Node { op, kind, known: None, is_stable, max_rows: MAX_ROWS });
        self.program.nodes.len() - 1
    }

    fn compile_all(&mut self, expressions: Vec<NodeRef>) -> Result<Vec<usize>, OrochiError> {
        expressions.into_iter().map(|expression| self.compile(expression)).collect()
    }

    /// `None` if PostgreSQL has to evaluate the whole expression for every row.
    fn op(&mut self, expression: NodeRef, kind: Kind) -> Result<Option<Op>, OrochiError> {
        if !expression.has_columns() && !expression.has_subplans() {
            return Ok(Some(Op::Same(self.row_by_row(expression))));
        }
        if let Some(var) = expression.as_var() {
            return Ok(self.input(&var).map(Op::Input).or_else(|| Some(self.draw(self.draw_of(&var)?))));
        }
        match self.conditional(expression, kind)? {
            None if !expression.has_subplans() => self.call(expression, kind),
            None => self.subplan_lookup(expression, kind),
            op => Ok(op),
        }
    }

    /// A lookup in a hashed subplan depends only on the row's columns, so its results are cached like those of a function.
    fn subplan_lookup(&mut self, expression: NodeRef, kind: Kind) -> Result<Option<Op>, OrochiError> {
        let View::SubPlan(plan) = expression.view() else { return Ok(None) };
        let is_pure = child!(plan.testexpr).is_some_and(|test| !test.has_subplans() && !test.is_volatile());
        let is_lookup = plan.useHashTable && plan.parParam.is_null() && is_pure;
        let mut columns = BTreeMap::new();
        expression.walk(|node| columns.extend(node.as_var().map(|var| (self.input(&var), node))));
        if !is_lookup || columns.is_empty() || columns.contains_key(&None) {
            return Ok(None);
        }
        let function = Function::Interpreted(self.row_by_row(expression));
        self.call_node(function, &Vec::from_iter(columns.into_values()), kind, Shortcuts::default())
    }

    /// Expressions that test or choose among their operands.
    fn conditional(&mut self, expression: NodeRef, kind: Kind) -> Result<Option<Op>, OrochiError> {
        Ok(Some(if let Some(boolean) = expression.as_bool_expr() {
            let arguments = self.compile_all(children!(boolean.args))?;
            if boolean.is_not() {
                Op::Not(arguments[0])
            } else {
                Op::Connect(if boolean.is_and() { Connective::And } else { Connective::Or }, arguments)
            }
        } else if let View::NullTest(test) = expression.view()
            && let Some(argument) = child!(test.arg).filter(|argument| !test.argisrow && is_scalar(*argument))
        {
            Op::Is(None, test.tests_for_null(), self.compile(argument)?)
        } else if let View::BooleanTest(test) = expression.view()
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
        } else if let View::CoalesceExpr(coalesce) = expression.view() {
            Op::Coalesce(self.compile_all(children!(coalesce.args))?)
        } else if let View::DistinctExpr(call) | View::NullIfExpr(call) = expression.view()
            && let [left, right] = children!(call.args)[..]
            && is_scalar(left)
            && is_scalar(right)
            && !expression.has_subplans()
        {
            let equality = rewrite::operation(call.opno, call.inputcollid, [left, right]);
            let nodes = [self.compile(left)?, self.compile(right)?, self.compile(equality)?];
            if expression.tag() == NodeTag::T_NullIfExpr { Op::NullIf(nodes) } else { Op::IsDistinct(nodes) }
        } else if let Some(case) = expression.cast() {
            return self.case(case);
        } else if let Some(test) = expression.cast() {
            return self.array_test(test, kind);
        } else if let Some(expanded) =
            expression.cast().filter(|_| !expression.has_subplans()).and_then(rewrite::expand_rows)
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
                Some(argument) if argument.has_subplans() => None,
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
        let element = types::base_element(array.result_type());
        let comparison = Native::of_comparison(test.opno, value.result_type(), element, test.inputcollid);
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
            Some(way) if !array.has_columns() && !array.has_subplans() => {
                let membership = Membership::new(self.row_by_row(array), element, way, !test.useOr);
                Ok(Some(Op::Among(Box::new(membership), self.compile(value)?)))
            }
            _ if test.node().has_subplans() => Ok(None),
            Some(_) => {
                let element = Element::of_array(array.result_type(), test.inputcollid);
                let kernel = element.and_then(|element| arrays::membership(element, !test.useOr));
                self.interpreted(test.node(), &[value, array], kind, Shortcuts { kernel, ..Shortcuts::default() })
            }
            None => rewrite::expand_array(test).map_or(Ok(None), |expanded| self.conditional(expanded, kind)),
        }
    }

    pub(super) fn context(&self) -> EvalContext {
        self.parent.eval_context()
    }

    pub(super) fn row_by_row(&self, expression: NodeRef) -> RowByRow {
        let expression = self.restore_draws(expression);
        let mut inputs = Vec::new();
        expression.walk(|node| inputs.extend(node.as_var().and_then(|var| self.input(&var))));
        inputs.sort_unstable();
        inputs.dedup();
        let state = self.parent.compile(expression);
        RowByRow { state, context: self.context(), slot: self.slot, inputs }
    }
}

fn is_scalar(expression: NodeRef) -> bool {
    kind_of(expression.result_type()).is_some() && !types::is_row(expression.result_type())
}
