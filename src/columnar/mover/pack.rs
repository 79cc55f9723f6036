//! Moves tuples from the end of the storage relation into earlier free space, so that VACUUM can truncate the file.
//!
//! Rewrites leave free pages throughout the file, but only trailing pages can be truncated. Blob pieces and stripe
//! descriptors keep their keys when moved, and a snapshot sees one of two identical tuples. Tombstones are read without
//! such a snapshot and both copies could be missed, so they are folded into delete bitmaps instead.

use super::Effort;
use super::fold::fold;
use super::rewrite::{command, fresh_snapshot, remove};
use crate::columnar::store::key::{Item, RowNumber};
use crate::columnar::store::{Store, Stored, activity, tombstones};
use crate::columnar::stripe::{self, StripeDescriptor, blob};
use crate::monitor::counters::{self, Counter};
use crate::pg::access::free_space;
use crate::pg::access::page::Page;
use crate::pg::access::tid::Tid;
use crate::pg::access::tuple::OVERHEAD;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::{check_for_interrupts, pg_sys};

/// Trailing pages per step.
const BATCH: u32 = 1024;
/// Excess pages that are tolerated at any table size.
const SLACK_PAGES: u64 = 64;
/// The same with cold stripes, whose tables are small and rarely grow.
const COLD_SLACK_PAGES: u64 = 4;

/// How far a file has been packed.
#[derive(Clone, Copy)]
pub struct Packing {
    /// Tuples from this page on are moved.
    end: u32,
    /// Pages from this one on have been processed.
    tail: u32,
    /// The first pages that may have free space for a large and for a small tuple.
    next_free: [u32; 2],
}

/// The result of a step.
enum Outcome {
    /// There may be more to do.
    More,
    /// No further tuple can be moved.
    Done,
}

/// Moves the tuples of some pages; true if there may be more.
pub fn pack(store: &Store, packing: &mut Option<Packing>, effort: Effort) -> Result<bool, OrochiError> {
    let snapshot = fresh_snapshot();
    if packing.is_none() {
        *packing = begin(store, &snapshot, effort)?;
    }
    let Some(now) = packing else { return Ok(false) };
    let outcome = move_pages(store, now, &snapshot)?;
    if matches!(outcome, Outcome::Done) {
        *packing = None;
    }
    Ok(packing.is_some())
}

/// Whether the file is so much larger than its stripes that the background job packs it.
pub fn is_bloated(store: &Store) -> Result<bool, OrochiError> {
    Ok(begin(store, &LatestMvcc::take(), Effort::Economic)?.is_some())
}

/// Starts packing if the file is much larger than its stripes.
fn begin(store: &Store, snapshot: &LatestMvcc, effort: Effort) -> Result<Option<Packing>, OrochiError> {
    let blocks = store.relation().physical_blocks();
    let stripes = super::stripes(store, snapshot, None)?;
    let slack =
        if stripes.iter().any(|described| described.meta.cold.is_some()) { COLD_SLACK_PAGES } else { SLACK_PAGES };
    let needed: u64 = stripes
        .iter()
        .map(|described| {
            let bitmap = described.meta.deleted.map_or(0, blob::pages);
            1 + blob::stored_pages(described.meta.blob) + bitmap
        })
        .sum();
    let spare = match effort {
        Effort::Thorough => needed / 16,
        // Allow for the row store, whose size fluctuates.
        Effort::Economic => needed / 2,
    };
    let is_worthwhile = u64::from(blocks) > needed + spare + slack;
    let end = u32::try_from(needed + needed / 64).unwrap_or(u32::MAX);
    Ok(is_worthwhile.then_some(Packing { end, tail: blocks, next_free: [0; 2] }))
}

fn move_pages(store: &Store, now: &mut Packing, snapshot: &LatestMvcc) -> Result<Outcome, OrochiError> {
    let mut untouched = super::stripes(store, snapshot, None)?;
    let stop = now.end.max(now.tail.saturating_sub(BATCH));
    // VACUUM may have truncated the file.
    now.tail = now.tail.min(store.relation().physical_blocks());
    while now.tail > stop {
        check_for_interrupts();
        if !move_page(store, now, &mut untouched, snapshot)? {
            return Ok(Outcome::Done);
        }
        now.tail -= 1;
    }
    Ok(if now.tail > now.end { Outcome::More } else { Outcome::Done })
}

/// Moves the tuples of the page before the tail; false without free space. `untouched` lists the stripes that this
/// transaction has not changed.
fn move_page(
    store: &Store,
    now: &mut Packing,
    untouched: &mut Vec<StripeDescriptor>,
    snapshot: &LatestMvcc,
) -> Result<bool, OrochiError> {
    // Skip tuples that this transaction has inserted or deleted.
    let is_others = |stored: &Stored| stored.visible() && !stored.pinned.is_ours();
    let items = Page::read(store.relation(), now.tail - 1).items();
    for offset in 1..=items {
        let at = Tid::new(now.tail - 1, offset);
        let Some(stored) = store.fetch(at, snapshot.snap()).filter(is_others) else { continue };
        let is_full_piece = stored.pinned.payload().len() == blob::PIECE;
        let done = match stored.item {
            Item::Blob { .. } => relocate(store, now, stored)?,
            Item::Stripe { .. } => match untouched.iter().position(|described| described.tid == at) {
                Some(place) => {
                    untouched.remove(place);
                    relocate(store, now, stored)?
                }
                // Reservations are short-lived.
                None => true,
            },
            Item::Tombstone(row) => {
                drop(stored);
                fold_stripe_of(store, row, untouched, snapshot)?;
                true
            }
            Item::BulkTombstone(first) => {
                let rows = tombstones::bulk_rows(store, first, stored.pinned.payload());
                drop(stored);
                rows.rows().try_for_each(|row| fold_stripe_of(store, row, untouched, snapshot))?;
                true
            }
            // So are rows and lock tuples.
            Item::Row { .. } | Item::LockTuple(_) => true,
        };
        if !done {
            return Ok(false);
        }
        if is_full_piece {
            break;
        }
    }
    Ok(true)
}

/// Folds the tombstones of a row's stripe if it is in `untouched`, and removes it from that list.
fn fold_stripe_of(
    store: &Store,
    row: RowNumber,
    untouched: &mut Vec<StripeDescriptor>,
    snapshot: &LatestMvcc,
) -> Result<(), OrochiError> {
    for place in 0..untouched.len() {
        let described = untouched[place];
        if described.meta.contains(row.0) && stripe::open_described(store, described)?.find(store, row)?.is_some() {
            activity::publish_move()?;
            fold(store, &described, snapshot)?;
            untouched.remove(place);
            break;
        }
    }
    Ok(())
}

/// Moves a tuple to an earlier page; false without free space.
fn relocate(store: &Store, now: &mut Packing, stored: Stored) -> Result<bool, OrochiError> {
    let (key, at, payload) = (stored.key, stored.pinned.tid(), stored.pinned.payload().to_vec());
    drop(stored);
    let block = at.block();
    let wanted = payload.len() + OVERHEAD;
    let next_free = &mut now.next_free[usize::from(wanted < pg_sys::BLCKSZ as usize / 2)];
    while *next_free < block && free_space::on_page(store.relation(), *next_free, wanted) < wanted {
        check_for_interrupts();
        *next_free += 1;
    }
    if *next_free >= block {
        return Ok(false);
    }
    activity::publish_move()?;
    free_space::prefer(store.relation(), *next_free);
    let cid = command();
    store.insert(key, &payload, cid);
    remove(store, at, cid)?;
    counters::add(Counter::TuplesPacked, 1);
    Ok(true)
}
