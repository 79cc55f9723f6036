//! Properties of expressions, and constructors for their leaves.

use super::{NodeRef, Ref, child, children, list_of};
use crate::pg_sys::{self, BoolExpr, Datum, NodeTag, Oid, RelabelType, TargetEntry};
use std::ffi::CString;

/// Methods that pass the node to a function of PostgreSQL.
macro_rules! properties {
    ($($(#[$doc:meta])* $name:ident: $function:ident -> $result:ty;)*) => {$(
        $(#[$doc])*
        pub fn $name(self) -> $result {
            // SAFETY: the function only reads the tree, and raises an error for a kind of node that it does not know.
            unsafe { pg_sys::$function(self.raw()) }
        }
    )*};
}

impl NodeRef {
    properties! {
        result_type: exprType -> Oid;
        typmod: exprTypmod -> i32;
        collation: exprCollation -> Oid;
        input_collation: exprInputCollation -> Oid;
        /// Whether it refers to a column of its own query level.
        has_columns: contain_var_clause -> bool;
        /// Whether it has a subquery, planned or not.
        has_subplans: contain_subplans -> bool;
        /// The expression must have no unplanned subqueries.
        has_aggregates: contain_agg_clause -> bool;
        has_window_functions: contain_windowfuncs -> bool;
        /// Whether it calls a stable or volatile function.
        is_mutable: contain_mutable_functions -> bool;
        is_nonstrict: contain_nonstrict_functions -> bool;
        /// Whether it passes a column to a function that is not leakproof.
        leaks_columns: contain_leaked_vars -> bool;
        returns_set: expression_returns_set -> bool;
    }

    /// Structural equality.
    pub fn equals(self, other: Self) -> bool {
        // SAFETY: reads the trees of two handles.
        unsafe { pg_sys::equal(self.raw(), other.raw()) }
    }

    /// Whether both handles point to the same node.
    pub fn is(self, other: Self) -> bool {
        self.0 == other.0
    }

    /// Whether one evaluation can stand for both. Each occurrence of a volatile expression has its own value.
    pub fn has_same_value(self, other: Self) -> bool {
        self.is(other) || self.equals(other) && !self.is_volatile()
    }

    /// A deep copy in the current memory context.
    pub fn copy(self) -> Self {
        // SAFETY: the copy of a well-formed node is one.
        unsafe { Self::new(pg_sys::copyObjectImpl(self.raw())) }.unwrap_or(self)
    }

    /// Whether `test` holds for the node or any of its descendants.
    pub fn contains(self, test: &mut dyn FnMut(Self) -> bool) -> bool {
        test(self) || self.any_child(&mut |child| child.contains(test))
    }

    pub fn for_each_child(self, mut visit: impl FnMut(Self)) {
        self.any_child(&mut |child| {
            visit(child);
            false
        });
    }

    /// Visits the node and all of its descendants.
    pub fn walk(self, mut visit: impl FnMut(Self)) {
        self.contains(&mut |node| {
            visit(node);
            false
        });
    }

    /// The functions that this node calls, without those of its children.
    pub fn functions(self) -> Vec<Oid> {
        unsafe extern "C-unwind" fn add(function: Oid, found: *mut std::ffi::c_void) -> bool {
            // SAFETY: the context is the vector below.
            unsafe { (*found.cast::<Vec<Oid>>()).push(function) };
            false
        }
        let mut found = Vec::new();
        if self.is_leaf()
            || matches!(
                self.tag(),
                NodeTag::T_List | NodeTag::T_TargetEntry | NodeTag::T_BoolExpr | NodeTag::T_FromExpr | NodeTag::T_Query
            )
        {
            return found;
        }
        let called = self.as_func().map(|call| call.funcid).or_else(|| Some(self.as_op()?.opfuncid));
        if let Some(function) = called.filter(|function| *function != Oid::INVALID) {
            return vec![function];
        }
        // SAFETY: accepts any node, and `found` outlives the call.
        unsafe { pg_sys::check_functions_in_node(self.raw(), Some(add), (&raw mut found).cast()) };
        found
    }

    /// The expression below casts that keep the value's representation.
    pub fn without_relabeling(self) -> Self {
        std::iter::successors(Some(self), |node| node.cast::<RelabelType>().and_then(|cast| child!(cast.arg)))
            .last()
            .unwrap_or(self)
    }

    /// The operands of nested ANDs, or else the condition itself.
    pub fn conjuncts(self) -> Vec<Self> {
        crate::memory::stack::check_depth();
        let operands = match self.cast::<BoolExpr>() {
            Some(all) if all.boolop == pg_sys::BoolExprType::AND_EXPR => children!(all.args),
            _ if self.tag() == NodeTag::T_List => self.list_members(),
            _ => return vec![self],
        };
        operands.into_iter().flat_map(Self::conjuncts).collect()
    }

    /// The index of an expression with the same value in a list, to which this one is appended if there is none.
    pub fn intern(self, list: &mut Vec<Self>) -> usize {
        list.iter().position(|other| other.has_same_value(self)).unwrap_or_else(|| {
            list.push(self);
            list.len() - 1
        })
    }

    /// A reference to a column that has this expression's type.
    pub fn as_column(self, relation: i32, number: i16) -> Self {
        // SAFETY: makeVar takes numbers only, and returns a new node.
        unsafe { Ref::of(pg_sys::makeVar(relation, number, self.result_type(), self.typmod(), self.collation(), 0)) }
            .node()
    }

    /// The null value of this expression's type.
    pub fn as_null(self) -> Self {
        // SAFETY: makeNullConst takes numbers only, and returns a new node.
        unsafe { Ref::of(pg_sys::makeNullConst(self.result_type(), self.typmod(), self.collation())) }.node()
    }

    /// An entry of a target list.
    pub fn as_target(self, number: i16, name: &str) -> Ref<TargetEntry> {
        let name = CString::new(name).unwrap_or_default();
        // SAFETY: the expression comes from a handle, and the name is copied.
        unsafe { Ref::of(pg_sys::makeTargetEntry(self.raw(), number, pg_sys::pstrdup(name.as_ptr()), false)) }
    }
}

pub fn bigint(value: i64) -> NodeRef {
    // SAFETY: bigint is passed by value on all supported platforms.
    unsafe { Ref::of(pg_sys::makeConst(pg_sys::INT8OID, -1, pg_sys::InvalidOid, 8, Datum::from(value), false, true)) }
        .node()
}

/// The number of rows that a LIMIT and an OFFSET consume together. It is null for LIMIT NULL, and cannot overflow.
pub fn limit_with_offset(count: NodeRef, offset: Option<NodeRef>) -> NodeRef {
    let Some(offset) = offset else { return count };
    let (none, form) = (pg_sys::InvalidOid, pg_sys::CoercionForm::COERCE_EXPLICIT_CALL);
    let xpr = pg_sys::Expr { type_: NodeTag::T_CoalesceExpr };
    // SAFETY: the parser has cast LIMIT and OFFSET to bigint, which both functions take and return.
    unsafe {
        let call = |function: u32, operands: [NodeRef; 2]| {
            Ref::of(pg_sys::makeFuncExpr(function.into(), pg_sys::INT8OID, list_of(operands), none, none, form)).node()
        };
        let args = list_of([offset, bigint(0)]);
        let offset =
            NodeRef::alloc(pg_sys::CoalesceExpr { xpr, coalescetype: pg_sys::INT8OID, args, ..Default::default() });
        call(pg_sys::F_INT8PL, [count, offset].map(|rows| call(pg_sys::F_INT8SMALLER, [rows, bigint(i64::MAX / 2)])))
    }
}
