//! Bulk loading during a build: buffers entries, then writes each list's entries to consecutive pages, without WAL.

use super::layout::{self, NO_PAGE};
use super::lists::{Head, Lists};
use crate::pg::check_for_interrupts;
use crate::pg::index::index_pages::{CONTENT, append, read, with_extension_lock, write};

/// A larger buffer would not speed up builds or scans.
const MAX_BUFFER_BYTES: usize = 256 << 20;

pub struct Loader<'a> {
    lists: &'a Lists<'a>,
    capacity: usize,
    entries: Vec<u8>,
    /// The list and the position of each entry.
    order: Vec<(u32, u32)>,
}

impl<'a> Loader<'a> {
    /// Uses at most `memory` bytes, and no more than the expected rows need.
    pub fn new(lists: &'a Lists<'a>, memory: usize, expected_rows: usize) -> Self {
        let size = lists.layout.entry_bytes();
        let capacity = (memory.min(MAX_BUFFER_BYTES) / (size + size_of::<(u32, u32)>())).min(expected_rows).max(1);
        Self { lists, capacity, entries: vec![0; capacity * size], order: Vec::with_capacity(capacity) }
    }

    /// Returns the space for a new entry of a list.
    pub fn add(&mut self, list: u32) -> &mut [u8] {
        if self.order.len() == self.capacity {
            self.flush();
        }
        let (position, size) = (self.order.len(), self.lists.layout.entry_bytes());
        self.order.push((list, position as u32));
        &mut self.entries[position * size..][..size]
    }

    pub fn flush(&mut self) {
        self.order.sort_unstable();
        let size = self.lists.layout.entry_bytes();
        for run in self.order.chunk_by(|a, b| a.0 == b.0) {
            check_for_interrupts();
            let entries = run.iter().map(|(_, position)| &self.entries[*position as usize * size..][..size]);
            // Unlike other heavyweight locks, this one also excludes the other processes of a parallel build.
            with_extension_lock(self.lists.index, || write_run(self.lists, run[0].0, entries));
        }
        self.order.clear();
    }
}

/// Adds entries to a list, in which only the first page has free space before and after.
fn write_run<'a>(lists: &Lists, list: u32, mut entries: impl ExactSizeIterator<Item = &'a [u8]>) {
    let (index, layout, old_first) = (lists.index, &lists.layout, lists.head(list).first);
    if old_first != NO_PAGE {
        edit(lists, old_first, |page| layout.fill(page, &mut entries));
    }
    if entries.len() == 0 {
        return;
    }
    let (first, mut page) = (index.physical_blocks(), Vec::new());
    let end = first + entries.len().div_ceil(layout.capacity) as u32;
    // The chain ascends, which lets the operating system read ahead.
    for next in first + 1..=end {
        let count = (entries.len() - 1) % layout.capacity + 1;
        page.clear();
        page.extend(layout::header(list, if next == end { old_first } else { next }));
        page.resize(CONTENT, 0);
        layout.fill(&mut page, entries.by_ref().take(count));
        append(index, &page);
    }
    let (block, at) = lists.locate(list);
    edit(lists, block, |directory| Head::starting_at(first).store(directory, at));
}

fn edit(lists: &Lists, block: u32, change: impl FnOnce(&mut [u8])) {
    let mut page = read(lists.index, block, <[u8]>::to_vec);
    change(&mut page);
    write(lists.index, block, &page);
}
