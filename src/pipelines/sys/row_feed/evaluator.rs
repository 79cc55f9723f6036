//! Computes the values of one row at a time, by input functions and expressions.

use super::{Expression, shortcuts};
use crate::pg::catalog::columns::Type;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::unwinding;

/// A value with its type. It is valid until the evaluator is used again.
pub struct Value<'a> {
    pub(super) kind: Oid,
    pub(super) content: Content<'a>,
}

pub(super) enum Content<'a> {
    Null,
    Datum(Datum),
    /// The contents of a `text` or `varchar`, in the server encoding.
    Text(&'a str),
}

/// Lives in the current memory context, and must not be used after an error.
pub struct Evaluator {
    context: *mut pg_sys::ExprContext,
    /// Input functions by type, with their I/O parameter.
    inputs: Vec<(Oid, Box<pg_sys::FmgrInfo>, Oid)>,
    states: Vec<(*mut pg_sys::Expr, *mut pg_sys::ExprState)>,
    variables: usize,
    terminated: Vec<u8>,
    is_utf8: bool,
}

impl Evaluator {
    pub fn new(variables: usize) -> Self {
        // SAFETY: the list has `variables` entries. Reading one that has no type yet is an error.
        let (context, is_utf8) = unsafe {
            let (context, list) = (pg_sys::CreateStandaloneExprContext(), pg_sys::makeParamList(variables as i32));
            (*list).params.as_mut_ptr().write_bytes(0, variables);
            (*context).ecxt_param_list_info = list;
            (context, pg_sys::GetDatabaseEncoding() == pg_sys::pg_enc::PG_UTF8 as i32)
        };
        Self { context, inputs: Vec::new(), states: Vec::new(), variables, terminated: Vec::new(), is_utf8 }
    }

    fn parameters(&mut self) -> &mut [pg_sys::ParamExternData] {
        // SAFETY: `new` has allocated and zeroed this many.
        unsafe { (*(*self.context).ecxt_param_list_info).params.as_mut_slice(self.variables) }
    }

    /// Frees the previous row's values and unbinds all variables.
    #[inline]
    pub fn reset(&mut self) {
        self.parameters().iter_mut().for_each(|parameter| parameter.ptype = pg_sys::InvalidOid);
        // SAFETY: no variable refers to this memory any more, and a `Value` would borrow `self`.
        unsafe { pg_sys::MemoryContextReset((*self.context).ecxt_per_tuple_memory) };
    }

    /// Converts a string as the type's input function does.
    #[inline]
    pub fn convert<'a>(&'a mut self, kind: &Type, text: Option<&'a str>) -> Value<'a> {
        let content = match text {
            None => {
                if kind.is_domain() {
                    self.input(kind, None);
                }
                Content::Null
            }
            Some(text) if self.is_utf8 && kind.holds_verbatim(text) => Content::Text(text),
            Some(text) => Content::Datum(shortcuts::parse(kind, text).unwrap_or_else(|| self.input(kind, Some(text)))),
        };
        Value { kind: kind.oid, content }
    }

    pub fn is_bound(&mut self, variable: usize) -> bool {
        self.parameters()[variable].ptype != pg_sys::InvalidOid
    }

    pub fn bind(&mut self, variable: usize, kind: &Type, text: Option<&str>) {
        let value = self.input(kind, text);
        self.parameters()[variable] =
            pg_sys::ParamExternData { value, isnull: text.is_none(), pflags: 0, ptype: kind.oid };
    }

    /// Checks the current user's EXECUTE privileges on first use.
    pub fn evaluate(&mut self, expression: &Expression) -> Value<'_> {
        let (node, mut is_null) = (expression.node.raw(), false);
        let known = self.states.iter().find(|state| state.0 == node).map(|state| state.1);
        // SAFETY: the expression is planned, and the executor checks the number and type of each parameter.
        let datum = unsafe {
            let state = known.unwrap_or_else(|| pg_sys::ExecInitExpr(node, std::ptr::null_mut()));
            self.states.extend(known.is_none().then_some((node, state)));
            pg_sys::ExecEvalExprSwitchContext(state, self.context, &mut is_null)
        };
        Value { kind: expression.result, content: if is_null { Content::Null } else { Content::Datum(datum) } }
    }

    /// `None` for NULL.
    pub fn test(&mut self, condition: &Expression) -> Option<bool> {
        if let Content::Datum(datum) = self.evaluate(condition).content { Some(datum.value() != 0) } else { None }
    }

    fn input(&mut self, kind: &Type, text: Option<&str>) -> Datum {
        let index = self.inputs.iter().position(|input| input.0 == kind.oid).unwrap_or_else(|| {
            let (mut function, mut parameter, mut info) = (Oid::INVALID, Oid::INVALID, Box::default());
            // SAFETY: catalog lookups that fill in the arguments.
            unsafe {
                pg_sys::getTypeInputInfo(kind.oid, &mut function, &mut parameter);
                pg_sys::fmgr_info(function, &raw mut *info);
            }
            self.inputs.push((kind.oid, info, parameter));
            self.inputs.len() - 1
        });
        let (_, function, parameter) = &mut self.inputs[index];
        // SAFETY: the string is null or terminated. After an error, the rollback restores the memory context.
        unsafe {
            let previous = pg_sys::CurrentMemoryContext;
            pg_sys::CurrentMemoryContext = (*self.context).ecxt_per_tuple_memory;
            let mut string = std::ptr::null_mut();
            if let Some(text) = text {
                self.terminated.clear();
                self.terminated.reserve(text.len() + 1);
                self.terminated.extend_from_slice(text.as_bytes());
                self.terminated.push(0);
                string = self.terminated.as_mut_ptr().cast();
                if !self.is_utf8 {
                    string = pg_sys::pg_any_to_server(string, text.len() as i32, pg_sys::pg_enc::PG_UTF8 as i32);
                }
            }
            let datum = pg_sys::InputFunctionCall(&raw mut **function, string, *parameter, kind.typmod);
            pg_sys::CurrentMemoryContext = previous;
            datum
        }
    }
}

impl Drop for Evaluator {
    fn drop(&mut self) {
        if !unwinding() {
            // SAFETY: created in `new`, and freed only here.
            unsafe { pg_sys::FreeExprContext(self.context, true) };
        }
    }
}
