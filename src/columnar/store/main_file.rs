//! Tells what a table's main file holds. That of a columnar table may only have its metapage.

use super::metapage;
use crate::pg::Rel;
use crate::pg::access::locked_page::SharedPage;
use crate::pg::access::page::Page;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    /// No page, or a single one that is neither a metapage nor has tuples.
    Nothing,
    Columnar,
    Heap,
    /// A metapage, and heap tuples on it or further pages.
    Mixed,
}

impl Contents {
    pub fn has_heap_pages(self) -> bool {
        matches!(self, Self::Heap | Self::Mixed)
    }
}

pub fn contents(table: Rel) -> Contents {
    let blocks = table.physical_blocks();
    if blocks == 0 {
        return Contents::Nothing;
    }
    let first = SharedPage::lock(Page::read(table, 0));
    let is_metapage = metapage::content_bytes(&first).is_some();
    let has_heap_pages = blocks > 1 || first.has_tuples();
    match (is_metapage, has_heap_pages) {
        (true, true) => Contents::Mixed,
        (true, false) => Contents::Columnar,
        (false, true) => Contents::Heap,
        (false, false) => Contents::Nothing,
    }
}
