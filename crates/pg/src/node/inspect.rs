//! Walks within one query level, and accessors for the common kinds of expressions.

use super::{NodeList, NodeRef, Ref, Relids, c_string, child, nodes};
use crate::pg_sys::{self, Datum, Oid, OpExpr, Query, SubLink};
use std::ffi::{CStr, CString};

impl NodeRef {
    /// Like [`Self::any_child`], but a query has no children. This is `expression_tree_walker`.
    pub fn any_operand(self, test: &mut dyn FnMut(Self) -> bool) -> bool {
        self.as_query().is_none() && self.any_child(test)
    }

    /// Like [`Self::map_children`], but a query is returned as it is. This is `expression_tree_mutator`.
    pub fn map_operands(self, change: &mut dyn FnMut(Self) -> Self) -> Self {
        if self.as_query().is_some() { self } else { self.map_children(change) }
    }

    /// Like [`Self::contains`], but does not enter subqueries.
    pub fn contains_in_level(self, test: &mut dyn FnMut(Self) -> bool) -> bool {
        test(self) || self.any_operand(&mut |operand| operand.contains_in_level(test))
    }

    /// Whether it has an unplanned subquery expression.
    pub fn has_sublinks(self) -> bool {
        self.contains(&mut |node| node.as_sublink().is_some())
    }

    /// Whether it refers to a column of the query so many levels up.
    pub fn has_columns_of_level(self, levels_up: i32) -> bool {
        // SAFETY: only reads a handle's tree, including its subqueries.
        unsafe { pg_sys::contain_vars_of_level(self.raw(), levels_up) }
    }

    /// Whether it refers to the result of a set operation. Such columns belong to no relation, and looking up their statistics raises an error.
    pub fn has_set_operation_columns(self) -> bool {
        self.contains_in_level(&mut |node| node.as_var().is_some_and(|column| column.varno == 0))
    }

    /// The columns of a planned expression. The `PVC_` flags say what to do with aggregates, window functions and placeholders.
    pub fn pull_columns(self, flags: u32) -> NodeList {
        // SAFETY: returns a new list of nodes of the handle's tree.
        unsafe { NodeList::new(pg_sys::pull_var_clause(self.raw(), flags as i32)) }
    }

    /// The numbers of the columns of one entry that it uses, in ascending order. 0 is the whole row.
    pub fn column_numbers(self, index: u32) -> impl Iterator<Item = i16> {
        let mut used = std::ptr::null_mut();
        // SAFETY: reads a handle's tree, and leaves null or a new set in `used`.
        let used = unsafe {
            pg_sys::pull_varattnos(self.raw(), index, &mut used);
            Relids(Ref::new(used))
        };
        used.iter().map(|member| (member + pg_sys::FirstLowInvalidHeapAttributeNumber) as i16)
    }

    /// The numbers of its parameters.
    pub fn parameter_ids(self) -> Relids {
        // SAFETY: reads a handle's tree, and returns null or a new set.
        Relids(unsafe { Ref::new(pg_sys::pull_paramids(self.raw())) })
    }

    /// The operands of a top-level AND, nothing for the constant TRUE, or else the condition itself.
    pub fn implicit_and(self) -> NodeList {
        // SAFETY: returns the node's own arguments or a new list.
        unsafe { NodeList::new(pg_sys::make_ands_implicit(self.raw())) }
    }

    /// A standalone expression with constants folded, ready for the executor.
    pub fn planned(self) -> Self {
        // SAFETY: returns a new well-formed expression.
        unsafe { Self::new(pg_sys::expression_planner(self.raw())) }.unwrap_or(self)
    }

    /// The value of a constant that is not null.
    #[inline]
    pub fn datum(self) -> Option<Datum> {
        self.as_const().filter(|value| !value.constisnull).map(|value| value.constvalue)
    }

    /// The contents of a varlena constant that is not null. They live as long as the node and the current memory context.
    pub fn constant_bytes(&self) -> Option<&[u8]> {
        let value = self.as_const().filter(|value| value.constlen == -1)?;
        // SAFETY: a constant of variable length is a varlena.
        unsafe { pgrx::FromDatum::from_datum(value.constvalue, value.constisnull) }
    }

    pub fn constant_interval(self) -> Option<pg_sys::Interval> {
        let value = self.as_const().filter(|value| value.consttype == pg_sys::INTERVALOID && !value.constisnull)?;
        // SAFETY: the constant is an interval, which is passed by reference.
        Some(unsafe { *value.constvalue.cast_mut_ptr() })
    }

    /// The function and the arguments of a function call or a plain operator.
    pub fn called_function(self) -> Option<(Oid, NodeList)> {
        match self.view() {
            super::View::FuncExpr(call) => Some((call.funcid, nodes!(call.args))),
            super::View::OpExpr(call) => Some((call.function(), nodes!(call.args))),
            _ => None,
        }
    }

    /// The contents of a String node.
    pub fn string_value(&self) -> Option<&CStr> {
        self.cast::<pg_sys::String>().and_then(|node| c_string!(node.sval))
    }

    /// A copy of the contents of a String node.
    pub fn owned_string(self) -> Option<CString> {
        self.string_value().map(CStr::to_owned)
    }

    /// The contents of an Integer node.
    pub fn integer_value(self) -> Option<i32> {
        self.cast::<pg_sys::Integer>().map(|node| node.ival)
    }
}

impl Ref<OpExpr> {
    /// `None` for a prefix operator.
    #[inline]
    pub fn operands(self) -> Option<[NodeRef; 2]> {
        nodes!(self.args).pair()
    }

    /// The function that implements the operator.
    pub fn function(self) -> Oid {
        // SAFETY: a system cache lookup, which accepts any OID.
        if self.opfuncid == Oid::INVALID { unsafe { pg_sys::get_opcode(self.opno) } } else { self.opfuncid }
    }
}

impl Ref<SubLink> {
    /// `None` before parse analysis.
    pub fn query(self) -> Option<Ref<Query>> {
        child!(self.subselect)?.as_query()
    }
}

impl Ref<pg_sys::Var> {
    /// Whether it is the system column `tableoid`.
    pub fn is_table_oid(self) -> bool {
        i32::from(self.varattno) == pg_sys::TableOidAttributeNumber
    }
}
