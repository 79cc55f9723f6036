//! The index conditions of a finished plan, and the B-tree entries that meet them.

use super::btree::btgettuple;
use super::scan_keys::constant_keys;
use crate::access::tid::Tid;
use crate::catalog::relations;
use crate::memory::ScratchContext;
use crate::node::{NodeList, NodeRef, Planner, View, child, copy_with, nodes};
use crate::pg_sys::{self, Oid, ScanDirection};
use crate::transaction::snapshot::Snap;
use crate::{OpenRel, Rel, compat};
use std::ptr::null_mut;

/// The access methods that a planner has to tell apart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IndexMethod {
    Btree,
    Brin,
    Other,
}

impl IndexMethod {
    pub fn of(index: Oid) -> Self {
        match relations::class(index).map(|class| class.relam) {
            Some(pg_sys::BTREE_AM_OID) => Self::Btree,
            Some(pg_sys::BRIN_AM_OID) => Self::Brin,
            _ => Self::Other,
        }
    }
}

/// Invariant: `node` is a member of the `indexqual` of a plan.
#[derive(Clone, Copy)]
pub struct Condition {
    node: NodeRef,
    /// The index column, counted from 0.
    pub column: usize,
    /// True for `=`, `= ANY` and IS NULL.
    pub is_equality: bool,
    /// What the column is compared with; `None` for a NULL test.
    pub operand: Option<NodeRef>,
}

impl Condition {
    /// `None` for a row comparison.
    fn parse(node: NodeRef) -> Option<Self> {
        let (key, is_equality, operand) = match node.view() {
            View::OpExpr(call) => {
                let [key, operand] = call.operands()?;
                (key, call.is_mergejoinable(), Some(operand))
            }
            View::ScalarArrayOpExpr(call) => {
                let [key, array] = nodes!(call.args).pair()?;
                // SAFETY: a cache lookup, which tolerates a missing operator.
                let is_equality = unsafe { pg_sys::op_mergejoinable(call.opno, key.result_type()) };
                (key, is_equality, Some(array))
            }
            View::NullTest(test) => (child!(test.arg)?, test.tests_for_null(), None),
            _ => return None,
        };
        let column = usize::try_from(key.without_relabeling().as_var()?.varattno - 1).ok()?;
        Some(Self { node, column, is_equality, operand })
    }

    /// The same with its stable functions evaluated; `None` if its operand is known only at run time.
    fn with_constant(self, root: Planner) -> Option<NodeRef> {
        let Some(operand) = self.operand else { return Some(self.node) };
        let constant = root.estimate(operand).as_const()?.node();
        match self.node.view() {
            View::OpExpr(call) => Some(copy_with!(call, args = [nodes!(call.args).get(0)?, constant]).node()),
            View::ScalarArrayOpExpr(call) => {
                Some(copy_with!(call, args = [nodes!(call.args).get(0)?, constant]).node())
            }
            _ => None,
        }
    }
}

/// An index scan of a plan. Invariant: the conditions are those of a scan of this index.
pub struct PlannedScan {
    index: OpenRel,
    conditions: Vec<Condition>,
}

impl PlannedScan {
    /// `None` for a hypothetical index, or with a row comparison.
    ///
    /// # Safety
    /// The arguments must be the `indexid` and the `indexqual` of a node of a plan whose locks are held.
    pub unsafe fn open(index: Oid, conditions: NodeList) -> Option<Self> {
        let conditions = conditions.iter().map(Condition::parse).collect::<Option<_>>()?;
        Some(Self { index: OpenRel::locked(index)?, conditions })
    }

    pub fn index(&self) -> Rel<'_> {
        self.index.rel()
    }

    pub fn conditions(&self) -> &[Condition] {
        &self.conditions
    }

    /// The conditions that delimit the part of a B-tree that is read: equalities on leading columns, and those on the next column.
    pub fn bounds(&self) -> impl Iterator<Item = Condition> {
        let is_fixed = |column: &usize| self.conditions.iter().any(|it| it.column == *column && it.is_equality);
        let fixed_columns = (0..self.conditions.len()).take_while(is_fixed).count();
        self.conditions.iter().copied().filter(move |condition| condition.column <= fixed_columns)
    }

    /// Passes `each` the TIDs within the bounds, whatever their visibility, while it returns true. Returns whether it has seen all.
    ///
    /// `None` unless the index is a B-tree and the bounds are known before execution. No heap page is read, and no predicate lock taken.
    pub fn read_entries(&self, table: Rel, mut each: impl FnMut(Tid) -> bool) -> Option<bool> {
        if IndexMethod::of(self.index().oid()) != IndexMethod::Btree {
            return None;
        }
        let _scratch = ScratchContext::enter();
        let root = Planner::for_folding(None);
        let bounds: Vec<_> = self.bounds().map(|condition| condition.with_constant(root)).collect::<Option<_>>()?;
        // SAFETY: both relations are open, and by the invariant the bounds are conditions of this B-tree. Their operands are constants.
        unsafe {
            let (keys, count) = constant_keys(self.index(), NodeList::of(bounds));
            let scan = compat::index_beginscan(table.raw(), self.index().raw(), Snap::any().raw(), count);
            pg_sys::index_rescan(scan, keys, count, null_mut(), 0);
            let mut is_complete = true;
            while is_complete && btgettuple(scan, ScanDirection::ForwardScanDirection) {
                is_complete = each((*scan).xs_heaptid.into());
            }
            pg_sys::index_endscan(scan);
            Some(is_complete)
        }
    }
}
