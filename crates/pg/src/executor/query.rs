//! What the executor hooks can read of a query without allocating or raising errors.

use crate::node::{Ref, field};
use crate::pg_sys::{self, QueryDesc, RangeTblEntry};
use crate::transaction::snapshot::Snap;

impl Ref<QueryDesc> {
    /// The entries of its range table for relations other than system catalogs.
    pub fn user_relations(self) -> impl Iterator<Item = Ref<RangeTblEntry>> {
        let query = self;
        let table = field!(query.plannedstmt).and_then(|plan| field!(plan.rtable));
        let entries = table.into_iter().flat_map(|list| {
            // SAFETY: the index is within the list, whose members are range table entries.
            (0..list.length as usize)
                .map(move |index| unsafe { Ref::<RangeTblEntry>::of((*list.elements.add(index)).ptr_value.cast()) })
        });
        entries.filter(|entry| entry.relid.to_u32() >= pg_sys::FirstNormalObjectId)
    }

    pub fn snap(self) -> Option<Snap> {
        // SAFETY: a query keeps its snapshot registered.
        (!self.snapshot.is_null()).then(|| unsafe { Snap::new(self.snapshot) })
    }
}
