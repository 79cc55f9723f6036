//! Finds and reads tables whose main file an extension has replaced, or has written as a heap.

use super::survey::{self, tolerating_damage};
use crate::columnar::am;
use crate::columnar::store::main_file::{self, Contents};
use crate::columnar::store::{Store, metapage};
use crate::pg::access::heap;
use crate::pg::access::locked_page::SharedPage;
use crate::pg::access::page::Page;
use crate::pg::access::tid::Tid;
use crate::pg::executor::{OwnedSlot, Slot, SlotKind};
use crate::pg::{Rel, check_for_interrupts, pg_sys};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mismatch {
    /// The storage relation is then the heap's TOAST relation.
    HeapFile,
    HeapPages,
    ColumnarFile,
}

impl Mismatch {
    pub fn find(table: Rel) -> Option<Self> {
        if !table.has_table_storage() {
            return None;
        }
        // An unreadable first page is reported by the check of the metapage.
        let contents = tolerating_damage(|| main_file::contents(table)).ok()?;
        match (am::is_columnar(table), contents) {
            (true, Contents::Heap) => Some(Self::HeapFile),
            (true, Contents::Mixed) => Some(Self::HeapPages),
            (false, Contents::Columnar | Contents::Mixed) => Some(Self::ColumnarFile),
            // VACUUM takes the metapage for an empty page, and truncates it.
            (false, Contents::Nothing) if has_only_toast_rows(table) => Some(Self::ColumnarFile),
            _ => None,
        }
    }

    pub fn problem(self) -> &'static str {
        match self {
            Self::HeapFile => "the table is columnar, but has the file of a heap",
            Self::HeapPages => "the table's main file has heap pages, whose rows no query reads",
            Self::ColumnarFile => "the table is not columnar, but has the files of a columnar table",
        }
    }
}

fn has_only_toast_rows(table: Rel) -> bool {
    let snapshot = survey::snapshot();
    let Some(store) = Store::open(table) else { return false };
    let has_rows = |block| survey::tuples(&store, block, snapshot.snap()).next().is_some();
    table.physical_blocks() == 0 && (0..store.relation().physical_blocks()).any(has_rows)
}

/// Passes `each` the visible heap tuples of the main file.
pub fn salvage(table: Rel, mut each: impl FnMut(Slot)) {
    let snapshot = survey::snapshot();
    let slot = OwnedSlot::new(table.descriptor(), SlotKind::Virtual);
    for block in 0..table.physical_blocks() {
        check_for_interrupts();
        let page = Page::read(table, block);
        let last = page.items();
        // The content of a metapage takes the place of the first line pointers.
        let reserved = metapage::content_bytes(&SharedPage::lock(page)).unwrap_or(0) / size_of::<pg_sys::ItemIdData>();
        for offset in reserved as u16 + 1..=last {
            // SAFETY: the block exists, and heap functions have written this line pointer for a row of this table.
            if unsafe { heap::fetch_into(table, Tid::new(block, offset), snapshot.snap(), *slot) } {
                each(*slot);
            }
        }
    }
}
