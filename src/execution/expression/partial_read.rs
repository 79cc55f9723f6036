//! Expressions that PostgreSQL evaluates without detoasting a whole value: NULL tests, lengths, equality and substrings.
//!
//! Kernels need whole values. So PostgreSQL evaluates such an expression for the rows whose values are TOASTed, and fetches what it would
//! fetch in its own plan. The other rows use the kernels.

use super::blend::blend;
use super::compile::Compiler;
use super::function::Function;
use super::row_by_row::RowByRow;
use super::toast::toasted_rows;
use super::{Input, Op, Program, Stop};
use crate::pg::executor::EvalContext;
use crate::pg::node::{NodeRef, View, child, children, items};
use crate::pg::pg_sys::{self, Oid};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::rc::Rc;

fn reads_part(function: Oid) -> bool {
    matches!(
        function.to_u32(),
        pg_sys::F_OCTET_LENGTH_TEXT
            | pg_sys::F_OCTET_LENGTH_BPCHAR
            | pg_sys::F_OCTET_LENGTH_BYTEA
            | pg_sys::F_LENGTH_BYTEA
            | pg_sys::F_TEXTEQ
            | pg_sys::F_TEXTNE
            | pg_sys::F_BYTEAEQ
            | pg_sys::F_BYTEANE
            | pg_sys::F_LEFT
            | pg_sys::F_STARTS_WITH
            | pg_sys::F_SUBSTR_TEXT_INT4
            | pg_sys::F_SUBSTR_TEXT_INT4_INT4
            | pg_sys::F_SUBSTRING_TEXT_INT4
            | pg_sys::F_SUBSTRING_TEXT_INT4_INT4
            | pg_sys::F_SUBSTR_BYTEA_INT4
            | pg_sys::F_SUBSTR_BYTEA_INT4_INT4
            | pg_sys::F_SUBSTRING_BYTEA_INT4
            | pg_sys::F_SUBSTRING_BYTEA_INT4_INT4
    )
}

/// The column references that an expression reads at most in part.
pub fn partly_read_columns(expression: NodeRef) -> Vec<NodeRef> {
    let is_partial = match expression.view() {
        View::NullTest(test) => !test.argisrow,
        View::FuncExpr(_) | View::OpExpr(_) | View::DistinctExpr(_) | View::ScalarArrayOpExpr(_) => {
            expression.functions().into_iter().any(reads_part)
        }
        _ => false,
    };
    let mut columns = Vec::new();
    if is_partial {
        expression.for_each_child(|operand| columns.extend(returned_columns(operand)));
    }
    columns
}

/// The column references whose values an expression can return as they are.
pub fn returned_columns(expression: NodeRef) -> Vec<NodeRef> {
    let mut pending = vec![expression];
    let mut columns = Vec::new();
    while let Some(node) = pending.pop() {
        match node.view() {
            View::Var(_) => columns.push(node),
            View::RelabelType(cast) => pending.extend(child!(cast.arg)),
            View::CoalesceExpr(choice) => pending.extend(children!(choice.args)),
            View::NullIfExpr(call) if reads_part(call.opfuncid) => pending.extend(children!(call.args)),
            View::CaseExpr(case) => {
                pending.extend(items!(case.args, CaseWhen).filter_map(|branch| child!(branch.result)));
                pending.extend(child!(case.defresult));
            }
            _ => {}
        }
    }
    columns
}

pub struct PartialRead {
    expression: NodeRef,
    /// The node that evaluates it for detoasted values.
    whole: usize,
    /// All of its columns, and their input numbers.
    columns: Vec<NodeRef>,
    inputs: Vec<usize>,
    /// The inputs that it reads in part, and those of them that may be TOASTed.
    partly_read: Vec<usize>,
    toasted: Vec<usize>,
    context: EvalContext,
    /// Compiled for the first TOASTed value.
    function: Option<Function>,
}

impl PartialRead {
    pub(super) fn expect_toasted(&mut self, inputs: &[bool]) {
        self.toasted = self.partly_read.iter().copied().filter(|number| inputs[*number]).collect();
    }
}

impl Compiler {
    /// Wraps `whole`, the node of an expression, if the expression reads columns only in part.
    pub(super) fn partial_read(&mut self, expression: NodeRef, kind: Kind, whole: usize) -> usize {
        // This needs no function, and ignores the value.
        if let Op::Is(_, _, argument) = self.program.nodes[whole].op
            && matches!(self.program.nodes[argument].op, Op::Input(_))
        {
            return whole;
        }
        let input_of = |column: &NodeRef| column.as_var().and_then(|var| self.input(&var));
        let partly_read: Vec<usize> = partly_read_columns(expression).iter().filter_map(input_of).collect();
        if partly_read.is_empty() || expression.has_subplans() {
            return whole;
        }
        let mut columns = Vec::new();
        expression.walk(|node| {
            if node.as_var().is_some() {
                node.intern(&mut columns);
            }
        });
        let Some(inputs) = columns.iter().map(input_of).collect::<Option<Vec<_>>>() else { return whole };
        let context = self.context();
        let read = PartialRead {
            expression,
            whole,
            columns,
            inputs,
            partly_read,
            toasted: Vec::new(),
            context,
            function: None,
        };
        self.push(Op::PartialRead(Box::new(read)), kind)
    }
}

impl Program {
    pub(super) fn read_partly(
        &mut self,
        read: &mut PartialRead,
        kind: Kind,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        let mut toasted = Selection::none();
        for number in &read.toasted {
            toasted = toasted.or(&toasted_rows(&*input.column(*number)?, rows));
        }
        if toasted.is_empty() {
            return self.value(read.whole, rows, input);
        }
        let compile = || Function::Interpreted(RowByRow::of_arguments(read.expression, &read.columns, read.context));
        let function = read.function.get_or_insert_with(|| read.context.query_memory().run(compile));
        let columns = read.inputs.iter().map(|number| input.column(*number)).collect::<Result<Vec<_>, _>>()?;
        let mut parts = vec![(toasted, Rc::new(function.call(&columns, kind, &toasted, input.len())?))];
        let others = rows.and_not(&toasted);
        if !others.is_empty() {
            parts.push((others, self.value(read.whole, &others, input)?));
        }
        blend(kind, &parts, input.len())
    }
}
