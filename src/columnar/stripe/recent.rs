//! Backend-local cache of recently used stripes, which saves descriptor searches in row lookups. Entries are hints: the
//! descriptor must still be visible to the snapshot.

use super::cache::Located;
use super::{Described, OpenStripe};
use crate::pg::access::relation::FileId;
use crate::pg::pg_sys;
use orochi_encoding::DeleteBitmap;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};

/// Stripes that are remembered.
const LIMIT: usize = 128;

/// A stripe, with what the session's cache had of it.
#[derive(Clone)]
pub struct Recent {
    pub described: Described,
    footer: Weak<Located>,
    deleted: Option<Weak<DeleteBitmap>>,
}

/// What is searched stands apart from the rest, so that it takes few lines of the processor's cache.
type Entry = (FileId, RangeInclusive<u64>, Box<Recent>);

thread_local! {
    static RECENT: RefCell<VecDeque<Entry>> = const { RefCell::new(VecDeque::new()) };
}

impl Recent {
    /// Opens it without a look into the cache, unless that has let go of it.
    pub fn open(&self, file: FileId) -> Option<Rc<OpenStripe>> {
        let Described { meta, xmin, .. } = self.described;
        let (footer, deleted) = (self.footer.upgrade()?, self.deleted.as_ref().map(Weak::upgrade));
        let deleted = deleted.map_or(Some(None), |deleted| deleted.map(Some))?;
        Some(Rc::new(OpenStripe {
            meta,
            xmin,
            file,
            footer,
            deleted,
            directories: RefCell::default(),
            usage: Default::default(),
        }))
    }
}

/// A remembered stripe whose interval has the row, other than those already tried. The newer ones come first.
pub fn candidate(file: FileId, row: u64, tried: usize) -> Option<Recent> {
    RECENT.with_borrow(|recent| {
        let with_row = |entry: &&Entry| entry.1.contains(&row) && entry.0 == file;
        recent.iter().rev().filter(with_row).nth(tried).map(|entry| Recent::clone(&entry.2))
    })
}

/// Remembers a stripe in place of the oldest.
pub fn note(described: Described, stripe: &OpenStripe) {
    let (footer, deleted) = (Rc::downgrade(&stripe.footer), stripe.deleted.as_ref().map(Rc::downgrade));
    let rows = described.meta.first_row..=described.meta.last_row;
    RECENT.with_borrow_mut(|recent| {
        if recent.len() >= LIMIT {
            recent.pop_front();
        }
        recent.push_back((stripe.file, rows, Box::new(Recent { described, footer, deleted })));
    });
}

/// Forgets a stripe that a snapshot did not see any more, or the cache does not have.
pub fn forget(file: FileId, tid: pg_sys::ItemPointerData) {
    RECENT.with_borrow_mut(|recent| {
        recent.retain(|(of, _, it)| *of != file || !crate::columnar::store::tid::same(&it.described.tid, &tid))
    });
}
