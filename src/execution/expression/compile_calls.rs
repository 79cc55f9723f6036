//! Compiles function calls, and other expressions that evaluate all of their operands, into [`Call`] nodes.

use super::call::{Call, Shortcuts};
use super::compile::Compiler;
use super::function::Function;
use super::kernels::arrays::{self, Element};
use super::kernels::jsonb::{self, Outcome};
use super::kernels::{self, Kernel, casts, intervals, numerics, regex, strings, timestamps};
use super::native::{Native, comparison_of};
use super::result_cache::ResultCache;
use super::row_by_row::RowByRow;
use super::{Op, kind_of, logic, rewrite};
use crate::pg::catalog::{self, BuiltinType, Volatility};
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, View, child, children};
use crate::pg::pg_sys::{self, NodeTag, Oid};
use orochi_kernels::batch::Kind;

type Compiled = Result<Option<Op>, OrochiError>;

/// The function and arguments of a function call or an operator.
pub fn as_call(expression: NodeRef) -> Option<(Oid, Vec<NodeRef>)> {
    if let Some(call) = expression.as_func() {
        return (!call.funcretset).then(|| (call.funcid, children!(call.args)));
    }
    let call = expression.as_op().filter(|call| !call.opretset)?;
    Some((*expression.functions().first()?, children!(call.args)))
}

fn strict(kernel: Option<Kernel>) -> Shortcuts {
    Shortcuts { is_strict: kernel.is_some(), kernel, ..Shortcuts::default() }
}

/// The leaves and the kernel of nested calls that run as one.
fn fused(function: Oid, arguments: &[NodeRef], is_leaf: impl Fn(NodeRef) -> bool) -> Option<(Vec<NodeRef>, Shortcuts)> {
    let mut leaves = arguments.to_vec();
    if let Some((last, outcome)) = jsonb::classify(function.to_u32()) {
        let mut accessors = Vec::from_iter(last);
        while !is_leaf(leaves[0])
            && let Some((inner, operands)) = as_call(leaves[0])
            && let Some((Some(accessor), Outcome::Jsonb)) = jsonb::classify(inner.to_u32())
        {
            accessors.insert(0, accessor);
            leaves.splice(..1, operands);
        }
        return Some((leaves, strict(jsonb::chain(accessors, outcome))));
    }
    let kernel = numerics::rounding(function.to_u32(), true)?;
    let (_, operands) = as_call(leaves[0]).filter(|(inner, _)| inner.to_u32() == pg_sys::F_NUMERIC_DIV)?;
    // A null scale would hide a division by zero.
    let has_scale = leaves[1..].iter().all(|scale| scale.constant_value::<i32>().is_some());
    leaves.splice(..1, operands);
    has_scale.then(|| (leaves, Shortcuts { accepts_packed: true, ..strict(Some(kernel)) }))
}

fn shortcuts(expression: NodeRef, function: Oid, arguments: &[NodeRef]) -> Shortcuts {
    let (collation, number) = (expression.input_collation(), function.to_u32());
    let types: Vec<Oid> = arguments.iter().map(|argument| argument.result_type()).collect();
    let (mut native, mut kernel) = (Native::of_function(function), numerics::of_function(number));
    let accepts_packed = kernel.is_some();
    if let (Some(operator), &[left, right], None) = (expression.cast::<pg_sys::OpExpr>(), &types[..], native) {
        native = Native::of_comparison(operator.opno, left, right, collation);
        let comparison = comparison_of(operator.opno, left);
        kernel = kernel.or_else(|| match left == right && BuiltinType::Interval.is(left) {
            true => intervals::compare(comparison?),
            false => timestamps::compare(comparison?, left, right),
        });
    }
    let is_strict = catalog::is_strict(function);
    let is_by_value = |r#type| kind_of(r#type).is_some_and(|kind| kind.pointed_len().is_none());
    Shortcuts {
        is_strict,
        native: native.filter(|_| is_strict),
        kernel: kernel
            .or_else(|| kernels::of_function(function, collation))
            .or_else(|| arrays::of_function(number, *types.first()?, collation)),
        accepts_packed,
        coarsening: kernels::coarsening::of_function(function, arguments.len()),
        is_cheap: catalog::is_builtin(function)
            && Volatility::of(function) == Volatility::Immutable
            && types.into_iter().chain([expression.result_type()]).all(is_by_value),
        costly_kernel: regex::of_function(number, collation).or_else(|| kernels::md5::of_function(number)),
    }
}

/// The direct operands that depend on the row.
fn varying_operands(expression: NodeRef) -> Vec<NodeRef> {
    let mut operands = Vec::new();
    expression.for_each_child(|child| {
        operands.extend(if child.tag() == NodeTag::T_List { child.list_members() } else { vec![child] })
    });
    operands.retain(|operand| operand.has_columns());
    operands
}

/// The operands of an expression other than a call, if PostgreSQL evaluates all of them for every row.
fn eager_operands(expression: NodeRef) -> Option<(Vec<NodeRef>, Shortcuts)> {
    if let View::CoerceViaIO(cast) = expression.view() {
        let source = child!(cast.arg)?;
        return Some((
            vec![source],
            strict(casts::between(super::datums::base_type(source.result_type()), cast.resulttype)),
        ));
    }
    if let View::MinMaxExpr(extreme) = expression.view() {
        return Some((children!(extreme.args), Shortcuts { kernel: logic::extreme(&extreme), ..Shortcuts::default() }));
    }
    if let View::SubscriptingRef(reference) = expression.view() {
        let is_fetch = reference.reflowerindexpr.is_null() && reference.refassgnexpr.is_null();
        let container = child!(reference.refexpr).filter(|_| is_fetch)?;
        // The subscript of a null container is not evaluated, so it must not be able to fail.
        let [subscript] = children!(reference.refupperindexpr)[..] else { return None };
        let kernel = Element::of_array(container.result_type(), pg_sys::C_COLLATION_OID).and_then(arrays::subscript);
        return matches!(subscript.tag(), NodeTag::T_Const | NodeTag::T_Var)
            .then(|| (vec![container, subscript], strict(kernel)));
    }
    use NodeTag::{
        T_ArrayCoerceExpr, T_ArrayExpr, T_CoerceToDomain, T_FieldSelect, T_FuncExpr, T_RowExpr, T_ScalarArrayOpExpr,
    };
    [T_ArrayCoerceExpr, T_ArrayExpr, T_CoerceToDomain, T_FieldSelect, T_FuncExpr, T_RowExpr, T_ScalarArrayOpExpr]
        .contains(&expression.tag())
        .then(|| (varying_operands(expression), Shortcuts::default()))
}

impl Compiler {
    /// For any expression without subqueries. `None` if it refers to columns that are not inputs.
    pub(super) fn call(&mut self, expression: NodeRef, kind: Kind) -> Compiled {
        let has_kind = |argument: &NodeRef| kind_of(argument.result_type()).is_some();
        if let Some((concat, texts, has_separator)) = rewrite::concat_of_texts(expression) {
            let shortcuts = Shortcuts { kernel: strings::concat(has_separator), ..Shortcuts::default() };
            return self.interpreted(concat, &texts, kind, shortcuts);
        }
        if let Some((function, arguments)) = as_call(expression).filter(|(_, arguments)| arguments.iter().all(has_kind))
        {
            // Subcolumns supply the longest prefix of a chain that they can.
            let is_leaf = |operand| self.json_access(operand).is_some() && self.json_access(expression).is_none();
            if let Some((leaves, shortcuts)) = fused(function, &arguments, is_leaf) {
                return self.interpreted(expression, &leaves, kind, shortcuts);
            }
            let shortcuts = shortcuts(expression, function, &arguments);
            return self.call_node(Function::new(function, expression, arguments.len()), &arguments, kind, shortcuts);
        }
        if let Some((operands, shortcuts)) = eager_operands(expression)
            && operands.iter().all(|operand| has_kind(operand) && !BuiltinType::Record.is(operand.result_type()))
        {
            return self.interpreted(expression, &operands, kind, shortcuts);
        }
        let (mut columns, mut are_inputs) = (Vec::new(), true);
        expression.walk(|node| {
            if let Some(var) = node.as_var() {
                are_inputs &= self.input(&var).is_some() || self.draw_of(&var).is_some();
                node.intern(&mut columns);
            }
        });
        if are_inputs { self.interpreted(expression, &columns, kind, Shortcuts::default()) } else { Ok(None) }
    }

    /// Treats an expression as a function of some subexpressions, which must cover all of its columns.
    pub(super) fn interpreted(
        &mut self,
        expression: NodeRef,
        arguments: &[NodeRef],
        kind: Kind,
        shortcuts: Shortcuts,
    ) -> Compiled {
        if arguments.len() > pg_sys::MaxTupleAttributeNumber as usize {
            return Ok(None);
        }
        let function = Function::Interpreted(RowByRow::of_arguments(expression, arguments, self.context()));
        self.call_node(function, arguments, kind, shortcuts)
    }

    pub(super) fn call_node(
        &mut self,
        function: Function,
        arguments: &[NodeRef],
        kind: Kind,
        shortcuts: Shortcuts,
    ) -> Compiled {
        let numbers = arguments.iter().map(|argument| self.compile(*argument)).collect::<Result<Vec<_>, _>>()?;
        let nodes = &self.program.nodes;
        let cache = ResultCache::new((0..numbers.len()).filter(|index| !nodes[numbers[*index]].is_stable).collect());
        let argument_kinds = numbers.iter().map(|number| nodes[*number].kind).collect();
        Ok(Some(Op::Call(Box::new(Call { function, shortcuts, cache, argument_kinds, kind }), numbers)))
    }
}
