//! An index scan that merges the packed entries with those that the B-tree has received since the build.

use super::Packed;
use super::cursor::Cursor;
use crate::columnar::store::tid;
use crate::columnar::sys::conditions::Conditions;
use crate::pg::access::tid::Tid;
use crate::pg::index::btree::{Values, btgettuple};
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, IndexScanDesc, IndexTuple, ScanDirection};
use std::ptr::null_mut;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Packed,
    Tree,
}

/// One side is at the entry that was returned last, and the other at its next one. A reversal therefore moves both.
///
/// Invariant: `scan` is a running scan of the packed index, and outlives the value.
pub struct MergedScan {
    scan: IndexScanDesc,
    packed: Packed<'static>,
    /// Reset by each rescan.
    memory: Context,
    conditions: Option<Conditions<'static>>,
    cursor: Cursor<'static>,
    /// The B-tree's current entry, which is valid until it moves.
    tree: Option<(Tid, IndexTuple)>,
    tree_values: Values,
    direction: Option<ScanDirection::Type>,
    returned: Option<Side>,
    is_index_only: bool,
    /// The last packed entry of an index-only scan, or null.
    formed: IndexTuple,
}

impl MergedScan {
    /// # Safety
    /// The arguments must meet the type's invariant, and `parent` must live as long as the scan.
    pub unsafe fn new(scan: IndexScanDesc, packed: Packed<'static>, parent: Context) -> Self {
        Self {
            scan,
            packed,
            memory: parent.child(c"Orochi packed index scan"),
            conditions: None,
            cursor: Cursor::new(packed),
            tree: None,
            tree_values: Values::default(),
            direction: None,
            returned: None,
            // SAFETY: the flag may be set until the first rescan. The merge needs the keys of the B-tree's entries.
            is_index_only: unsafe { std::mem::replace(&mut (*scan).xs_want_itup, true) },
            formed: null_mut(),
        }
    }

    /// Must accompany each rescan of the B-tree.
    pub fn reset(&mut self) {
        (self.conditions, self.tree, self.direction, self.returned) = (None, None, None, None);
        (self.cursor, self.formed) = (Cursor::new(self.packed), null_mut());
        // SAFETY: nothing points into the context any more.
        unsafe { self.memory.reset() };
    }

    /// Moves to the next entry, and sets the outputs of `amgettuple`.
    pub fn advance(&mut self, direction: ScanDirection::Type) -> bool {
        let forward = direction == ScanDirection::ForwardScanDirection;
        let moves_both = self.direction.replace(direction) != Some(direction);
        let (index, scan, memory) = (self.packed.index, self.scan, self.memory);
        if moves_both || self.returned == Some(Side::Packed) {
            // SAFETY: the keys' arguments and the context last until the next rescan, which drops the conditions.
            let conditions =
                self.conditions.get_or_insert_with(|| memory.run(|| unsafe { Conditions::new(index, scan) }));
            self.cursor.advance(conditions, forward);
        }
        if moves_both || self.returned == Some(Side::Tree) {
            self.advance_tree(direction);
        }
        let packed = self.cursor.current().filter(|packed| {
            self.tree.is_none() || index.compare(&packed.entry(), &self.tree_values.entry()).is_le() == forward
        });
        self.returned = packed.map(|_| Side::Packed).or(self.tree.map(|_| Side::Tree));
        if let Some(packed) = packed.filter(|_| self.is_index_only) {
            let previous = std::mem::replace(&mut self.formed, memory.run(|| index.form_tuple(&packed.entry())));
            if !previous.is_null() {
                // SAFETY: an earlier call allocated it, and a returned tuple is valid only until the next call.
                unsafe { pg_sys::pfree(previous.cast()) };
            }
        }
        let Some((tid, tuple)) = packed.map(|packed| (tid::to_tid(packed.row()), self.formed)).or(self.tree) else {
            return false;
        };
        // SAFETY: these are the outputs of `amgettuple`, which the B-tree does not read.
        unsafe { ((*scan).xs_heaptid, (*scan).xs_itup) = (tid.raw(), tuple) };
        true
    }

    /// Skips the copies of packed entries.
    fn advance_tree(&mut self, direction: ScanDirection::Type) {
        self.tree = None;
        // SAFETY: the scan is running, and returns tuples because `new` asked for them.
        unsafe {
            // A dead row must not get another row's entry killed.
            (*self.scan).kill_prior_tuple &= self.returned == Some(Side::Tree);
            while self.tree.is_none() && btgettuple(self.scan, direction) {
                (*self.scan).kill_prior_tuple = false;
                let (tid, tuple) = (Tid::from((*self.scan).xs_heaptid), (*self.scan).xs_itup);
                self.packed.index.deform(tuple, &mut self.tree_values);
                let is_copy =
                    tid::from_tid(tid).is_some_and(|row| self.packed.contains(&self.tree_values.entry(), row));
                self.tree = (!is_copy).then_some((tid, tuple));
            }
        }
    }

    /// Not done on drop: after an error, the parent context deletes its children first.
    pub fn end(self) {
        // SAFETY: only this value points into the context, and it is consumed here.
        unsafe { self.memory.delete() }
    }
}
