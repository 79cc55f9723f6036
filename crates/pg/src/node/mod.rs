//! Safe handles for the nodes of queries, paths and plans, and constructors for simple expressions.

pub mod build;
pub mod construct;
pub mod costs;
pub mod dml;
mod edit;
mod expression;
mod fingerprint;
pub mod infallible;
mod inspect;
mod join_planning;
mod join_tree;
mod kinds;
mod lists;
pub mod named_columns;
pub mod object_names;
pub mod parse_tree;
pub mod partitions;
pub mod paths;
pub mod plan_links;
pub mod plan_notes;
mod planner;
mod plans;
mod query;
mod rewriting;
pub mod scan_paths;
pub mod sql_text;
pub mod system_column;
mod tags;
mod typed;
mod view;

pub use edit::{FieldValue, Nil};
pub use edit::{copy_with, make, set};
pub use expression::{bigint, limit_with_offset};
pub use kinds::{Command, EntryKind, JoinKind, SubLinkKind};
pub use lists::NodeList;
pub use lists::nodes;
pub use planner::{Planner, PlannerRel};
pub use tags::Tagged;
pub use typed::{Ref, Relids};
pub use typed::{c_string, child, children, field, items, relids};
pub use view::{PathView, PlanView, View};

use super::compat::{list, pointers};
use crate::pg_sys::{self, List, Node, NodeTag};
use std::ffi::c_void;
use std::ptr::NonNull;

/// Invariant: points to a well-formed node, whose memory context outlives the handle and every handle derived from it.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct NodeRef(NonNull<Node>);

impl NodeRef {
    /// `None` for a null pointer.
    ///
    /// # Safety
    /// Any other pointer must meet the type's invariant. The children of a node that meets it do so too.
    pub unsafe fn new<T>(node: *mut T) -> Option<Self> {
        NonNull::new(node.cast()).map(Self)
    }

    /// The members of a list of nodes.
    ///
    /// # Safety
    /// As for [`Self::new`], for the list and each member.
    pub unsafe fn members(nodes: *mut List) -> Vec<Self> {
        // SAFETY: a list of nodes holds pointers, and null is the empty list.
        unsafe { pointers::<Node>(nodes).into_iter().filter_map(|node| Self::new(node)).collect() }
    }

    /// Allocates a node in the current memory context.
    ///
    /// # Safety
    /// `node` must have its tag set, and its children must meet the type's invariant.
    pub unsafe fn alloc<T: Tagged + Copy>(node: T) -> Self {
        // SAFETY: `Ref::alloc` has the same requirements.
        unsafe { Ref::alloc(node) }.node()
    }

    pub fn raw<T>(self) -> *mut T {
        self.0.as_ptr().cast()
    }

    pub fn tag(self) -> NodeTag {
        // SAFETY: every node starts with its tag.
        unsafe { self.0.as_ref().type_ }
    }

    /// A shallow copy of the node, if it is a `T`.
    pub fn get<T: Tagged + Copy>(self) -> Option<T> {
        // SAFETY: the tag proves the layout.
        T::TAGS.contains(&self.tag()).then(|| unsafe { *self.raw::<T>() })
    }

    /// Half of a typical query's nodes have neither children nor functions, and need no guarded call to find that out.
    #[inline]
    fn is_leaf(self) -> bool {
        matches!(self.tag(), NodeTag::T_Var | NodeTag::T_Const | NodeTag::T_Param | NodeTag::T_RangeTblRef)
            || super::compat::is_json_clause(self.tag())
    }

    /// Whether it is a part of an expression that PostgreSQL's mutator visits, but at which its walkers cannot start.
    fn is_fragment(self) -> bool {
        let first = match self.view() {
            View::List(list) => list.member(1).unwrap_or(self),
            _ => self,
        };
        first.tag() == NodeTag::T_CaseWhen || super::compat::is_json_clause(first.tag())
    }

    /// Whether `test` holds for a direct child. Subqueries count as children, and so do the conditions and results of a CASE.
    pub fn any_child(self, mut test: &mut dyn FnMut(Self) -> bool) -> bool {
        #[pgrx::pg_guard]
        unsafe extern "C-unwind" fn call(node: *mut Node, test: *mut c_void) -> bool {
            // SAFETY: the walker passes children of a well-formed node, and the context given below.
            unsafe { NodeRef::new(node).is_some_and(&mut **test.cast::<&mut dyn FnMut(NodeRef) -> bool>()) }
        }
        if self.is_leaf() {
            return false;
        }
        super::memory::stack::check_depth();
        // The most common nodes are walked here, which saves two error guards for each child.
        let members = match self.view() {
            // SAFETY: the tag is that of a list of nodes.
            View::List(list) if self.tag() == NodeTag::T_List => Some(unsafe { NodeList::new(list.raw()) }),
            View::OpExpr(call) => Some(nodes!(call.args)),
            View::FuncExpr(call) => Some(nodes!(call.args)),
            View::BoolExpr(connective) => Some(nodes!(connective.args)),
            View::TargetEntry(entry) => return child!(entry.expr).is_some_and(test),
            View::RelabelType(cast) => return child!(cast.arg).is_some_and(test),
            View::RestrictInfo(info) => return child!(info.clause).is_some_and(test),
            View::CaseWhen(branch) => {
                return child!(branch.expr).is_some_and(&mut *test) || child!(branch.result).is_some_and(test);
            }
            View::FromExpr(from) => {
                return child!(from.fromlist).is_some_and(&mut *test) || child!(from.quals).is_some_and(test);
            }
            _ => None,
        };
        if let Some(members) = members {
            return (0..members.len()).filter_map(|position| members.get(position)).any(test);
        }
        // SAFETY: the tag selects the walker, and `test` outlives the walk.
        unsafe {
            match self.tag() {
                NodeTag::T_Query => pg_sys::query_tree_walker(self.raw(), Some(call), (&raw mut test).cast(), 0),
                _ => pg_sys::expression_tree_walker(self.raw(), Some(call), (&raw mut test).cast()),
            }
        }
    }

    /// A copy of the node with `change` applied to each direct child. Any walker can start at such a child: for a CASE, `change` gets the
    /// conditions and results, but not the WHEN clauses.
    pub fn map_children(self, mut change: &mut dyn FnMut(Self) -> Self) -> Self {
        #[pgrx::pg_guard]
        unsafe extern "C-unwind" fn call(node: *mut Node, change: *mut c_void) -> *mut Node {
            // SAFETY: the mutator passes children of a well-formed node, and the context given below.
            let (child, change) =
                unsafe { (NodeRef::new(node), &mut **change.cast::<&mut dyn FnMut(NodeRef) -> NodeRef>()) };
            match child {
                Some(child) if child.is_fragment() => child.map_children(change).raw(),
                Some(child) => change(child).raw(),
                None => node,
            }
        }
        super::memory::stack::check_depth();
        // SAFETY: the tag selects the mutator, and `change` outlives the walk.
        let copy = unsafe {
            match self.tag() {
                NodeTag::T_Query => Self::new(super::compat::mutate_query(self.raw(), call, (&raw mut change).cast())),
                _ => Self::new(super::compat::mutate_expression(self.raw(), call, (&raw mut change).cast())),
            }
        };
        copy.unwrap_or(self)
    }

    /// The expression below its implicit casts.
    pub fn without_implicit_casts(self) -> Self {
        // SAFETY: accepts any node, and returns it or one of its descendants.
        unsafe { Self::new(pg_sys::strip_implicit_coercions(self.raw())) }.unwrap_or(self)
    }

    pub fn is_volatile(self) -> bool {
        // SAFETY: only reads the tree and the catalog.
        unsafe { pg_sys::contain_volatile_functions(self.raw()) }
    }
}

/// A new list of nodes.
pub fn list_of(nodes: impl IntoIterator<Item = NodeRef>) -> *mut List {
    // SAFETY: allocates in the current memory context, and stores the pointers without reading them.
    unsafe { list(nodes.into_iter().map(NodeRef::raw::<Node>)) }
}

/// AND, OR or NOT of conditions.
pub fn bool_expr(boolop: pg_sys::BoolExprType::Type, conditions: impl IntoIterator<Item = NodeRef>) -> NodeRef {
    let xpr = pg_sys::Expr { type_: NodeTag::T_BoolExpr };
    // SAFETY: the tag is set, and the children come from handles.
    unsafe { NodeRef::alloc(pg_sys::BoolExpr { xpr, boolop, args: list_of(conditions), location: -1 }) }
}

/// `value IS NULL` or `IS NOT NULL`. A composite value is tested as a whole, not by its fields.
pub fn null_test(value: NodeRef, nulltesttype: pg_sys::NullTestType::Type) -> NodeRef {
    let xpr = pg_sys::Expr { type_: NodeTag::T_NullTest };
    // SAFETY: the tag is set, and the child comes from a handle.
    unsafe { NodeRef::alloc(pg_sys::NullTest { xpr, arg: value.raw(), nulltesttype, argisrow: false, location: -1 }) }
}

/// `left operator right`, for an operator that returns a boolean.
pub fn comparison(opno: pg_sys::Oid, inputcollid: pg_sys::Oid, operands: [NodeRef; 2]) -> NodeRef {
    let (xpr, args) = (pg_sys::Expr { type_: NodeTag::T_OpExpr }, list_of(operands));
    let node = pg_sys::OpExpr { xpr, opno, opresulttype: pg_sys::BOOLOID, inputcollid, args, ..Default::default() };
    // SAFETY: the tag is set, and the children come from handles.
    unsafe { NodeRef::alloc(node) }
}

/// `CASE WHEN condition THEN result ELSE otherwise END`; `None` is the null value.
pub fn case_when(condition: NodeRef, result: Option<NodeRef>, otherwise: NodeRef) -> NodeRef {
    // SAFETY: the tags are set, and the children come from handles; `exprType` raises an error for a node that is no expression.
    unsafe {
        let (casetype, casecollid) = (pg_sys::exprType(otherwise.raw()), pg_sys::exprCollation(otherwise.raw()));
        let null = || pg_sys::makeNullConst(casetype, pg_sys::exprTypmod(otherwise.raw()), casecollid).cast();
        let when = NodeRef::alloc(pg_sys::CaseWhen {
            xpr: pg_sys::Expr { type_: NodeTag::T_CaseWhen },
            expr: condition.raw(),
            result: result.map_or_else(null, NodeRef::raw),
            location: -1,
        });
        NodeRef::alloc(pg_sys::CaseExpr {
            xpr: pg_sys::Expr { type_: NodeTag::T_CaseExpr },
            casetype,
            casecollid,
            args: list_of([when]),
            defresult: otherwise.raw(),
            ..Default::default()
        })
    }
}
