//! PostgreSQL's lists of nodes, integers and OIDs.

use super::{NodeRef, Ref, Tagged, list_of};
use crate::compat;
use crate::pg_sys::{self, List, NodeTag, Oid};
use std::ptr::null_mut;

/// A list that may be empty. Reading it allocates nothing, and each access checks which kind of cells it has.
#[derive(Clone, Copy, Default)]
pub struct NodeList(pub Option<Ref<List>>);

impl NodeList {
    pub const EMPTY: Self = Self(None);

    /// # Safety
    /// `list` must be null, or a well-formed list that outlives the handle. Its pointers must be null or point to nodes.
    #[inline]
    pub unsafe fn new(list: *mut List) -> Self {
        // SAFETY: such a list meets the invariant of handles.
        Self(unsafe { Ref::new(list) })
    }

    pub fn of(nodes: impl IntoIterator<Item = impl Into<NodeRef>>) -> Self {
        // SAFETY: a new list of nodes from handles.
        unsafe { Self::new(list_of(nodes.into_iter().map(Into::into))) }
    }

    /// A list of lists, in which empty ones keep their positions.
    pub fn of_lists(lists: impl IntoIterator<Item = Self>) -> Self {
        // SAFETY: a new list of null pointers and lists from handles.
        unsafe { Self::new(compat::list(lists.into_iter().map(Self::raw))) }
    }

    pub fn of_ints(numbers: impl IntoIterator<Item = i32>) -> Self {
        // SAFETY: a new list without pointers.
        unsafe { Self::new(compat::list_of_ints(numbers)) }
    }

    pub fn of_oids(oids: impl IntoIterator<Item = Oid>) -> Self {
        // SAFETY: a new list, to which only OIDs are appended.
        unsafe { Self::new(oids.into_iter().fold(null_mut(), |list, oid| pg_sys::lappend_oid(list, oid))) }
    }

    #[inline]
    pub fn raw(self) -> *mut List {
        self.0.map_or(null_mut(), Ref::raw)
    }

    /// For functions that accept a list in the place of an expression.
    #[inline]
    pub fn node(self) -> Option<NodeRef> {
        self.0.map(Ref::node)
    }

    #[inline]
    pub fn len(self) -> usize {
        self.0.map_or(0, |list| list.length as usize)
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.is_none()
    }

    /// Counted from 0. `None` also for a null member.
    #[inline]
    pub fn get(self, index: usize) -> Option<NodeRef> {
        self.0?.member(i32::try_from(index).ok()?.checked_add(1)?)
    }

    /// The members that are not null.
    #[inline]
    pub fn iter(self) -> impl DoubleEndedIterator<Item = NodeRef> + Clone {
        (0..self.len()).filter_map(move |index| self.get(index))
    }

    /// The members of one type.
    #[inline]
    pub fn items<T: Tagged>(self) -> impl DoubleEndedIterator<Item = Ref<T>> + Clone {
        self.iter().filter_map(NodeRef::cast)
    }

    /// The members of a list of lists, including empty ones.
    pub fn lists(self) -> impl Iterator<Item = Self> {
        (0..self.len()).map(move |index| self.get(index).map_or(Self::EMPTY, NodeRef::as_list))
    }

    /// The members of a list that has exactly two.
    #[inline]
    pub fn pair(self) -> Option<[NodeRef; 2]> {
        if self.len() == 2 { Some([self.get(0)?, self.get(1)?]) } else { None }
    }

    /// The member of a list that has exactly one.
    #[inline]
    pub fn only(self) -> Option<NodeRef> {
        self.get(0).filter(|_| self.len() == 1)
    }

    pub fn to_vec(self) -> Vec<NodeRef> {
        let mut members = Vec::with_capacity(self.len());
        members.extend(self.iter());
        members
    }

    /// The expressions of a target list.
    pub fn values(self) -> impl Iterator<Item = NodeRef> + Clone {
        self.items::<pg_sys::TargetEntry>().map(|entry| entry.value())
    }

    /// The expressions of this target list that sort or group clauses refer to.
    pub fn values_for(self, clauses: Self) -> Self {
        let (clauses, targets) = (clauses.raw_of::<pg_sys::SortGroupClause>(), self.raw_of::<pg_sys::TargetEntry>());
        // SAFETY: the members of both lists have been checked, and the result is a new list.
        unsafe { Self::new(pg_sys::get_sortgrouplist_exprs(clauses, targets)) }
    }

    pub fn ints(self) -> Vec<i32> {
        // SAFETY: the tag proves that the cells are integers.
        unsafe { compat::int_list(self.checked(NodeTag::T_IntList)) }
    }

    pub fn oids(self) -> Vec<Oid> {
        // SAFETY: the tag proves that the cells are OIDs.
        unsafe { compat::oid_list(self.checked(NodeTag::T_OidList)) }
    }

    /// Appends in place, unless the list is empty.
    #[must_use]
    pub fn append(self, node: impl Into<NodeRef>) -> Self {
        // SAFETY: the list holds pointers, and its header does not move when it grows.
        unsafe { Self::new(pg_sys::lappend(self.checked(NodeTag::T_List), node.into().raw())) }
    }

    /// Inserts in place, unless the list is empty.
    #[must_use]
    pub fn insert(self, index: usize, node: impl Into<NodeRef>) -> Self {
        assert!(index <= self.len());
        // SAFETY: the list holds pointers, and the index is at most its length.
        unsafe { Self::new(pg_sys::list_insert_nth(self.checked(NodeTag::T_List), index as i32, node.into().raw())) }
    }

    /// Appends in place, unless the list is empty.
    #[must_use]
    pub fn append_oid(self, oid: Oid) -> Self {
        // SAFETY: the list holds OIDs, and its header does not move when it grows.
        unsafe { Self::new(pg_sys::lappend_oid(self.checked(NodeTag::T_OidList), oid)) }
    }

    /// A deep copy.
    pub fn copy(self) -> Self {
        Self(self.0.map(Ref::copy))
    }

    /// The conditions of a list of RestrictInfos, without pseudoconstant ones.
    pub fn actual_clauses(self) -> Self {
        // SAFETY: all members are RestrictInfos, and the result is a new list of their clauses.
        unsafe { Self::new(pg_sys::extract_actual_clauses(self.raw_of::<pg_sys::RestrictInfo>(), false)) }
    }

    /// For a function of PostgreSQL that takes each member for a `T`.
    pub(crate) fn raw_of<T: Tagged>(self) -> *mut List {
        assert!(self.items::<T>().count() == self.len(), "expected a list of {}", std::any::type_name::<T>());
        self.raw()
    }

    fn checked(self, tag: NodeTag) -> *mut List {
        assert!(self.0.is_none_or(|list| list.type_ == tag), "expected a {tag:?}");
        self.raw()
    }
}

impl NodeRef {
    /// The node as a list of any kind; empty if it is no list.
    pub fn as_list(self) -> NodeList {
        let is_list = matches!(self.tag(), NodeTag::T_List | NodeTag::T_IntList | NodeTag::T_OidList);
        // SAFETY: the tag proves the layout.
        if is_list { unsafe { NodeList::new(self.raw()) } } else { NodeList::EMPTY }
    }
}

/// `nodes!(query.rtable)`: a field as a [`NodeList`].
#[macro_export]
macro_rules! nodes {
    ($($path:tt)+) => { $crate::node::NodeList($crate::node::field!($($path)+)) };
}
pub use nodes;
