//! Bytes of stripes that lie in the user's bucket.
//!
//! An object has at most [`PART`] bytes, so a stripe may have several. They never change. The worker for objects fetches them in ranges, and keeps
//! these for everybody. A session asks it for blocks, and keeps some, because a scan goes from column to column.

use super::blob::ReadError;
use crate::encoding::FarRef;
use crate::objects::ask::{KEPT_RANGE, Objects};
use crate::objects::fault::Fault;
use crate::settings;
use lru::LruCache;
use std::cell::{Cell, RefCell};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::rc::Rc;

/// Bytes of an object. One is held in memory when it is stored and when it is read back.
pub const PART: u64 = 16 << 20;
/// Bytes that a session asks for at once; a range of the worker has a whole number of these.
const BLOCK: u64 = 64 << 10;
/// Blocks that a session keeps.
const KEPT: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// Ranges that a session has fetched ahead at most before it looks again which it needs.
const AHEAD: usize = 64;
/// Ranges that a session remembers having asked for.
const REMEMBERED: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

type Block = Rc<Vec<u8>>;

thread_local! {
    static BLOCKS: RefCell<LruCache<(u64, u32, u64), Block>> = RefCell::new(LruCache::new(KEPT));
    static ASKED: RefCell<LruCache<(u64, u32, u64), ()>> = RefCell::new(LruCache::new(REMEMBERED));
    /// ANALYZE reads frozen stripes, too.
    static SAMPLING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `body`, which reads for the planner and not for a user.
pub fn sampling<R>(body: impl FnOnce() -> R) -> R {
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            SAMPLING.set(false);
        }
    }
    SAMPLING.set(true);
    let _end = End;
    body()
}

fn is_closed(far: &FarRef) -> bool {
    far.frozen && !settings::read_frozen() && !SAMPLING.get()
}

/// What the keys of all objects of a move begin with.
pub fn prefix(group: u64) -> String {
    format!("orochi/chunks/{}/", group_name(group))
}

/// What stands for a move in these keys.
pub fn group_name(group: u64) -> String {
    format!("{group:016x}")
}

/// The key of a part of a stripe's bytes.
pub fn key(far: &FarRef, part: u64) -> String {
    format!("{}{:08x}.{part:04x}", prefix(far.group), far.number)
}

/// The stripe that an object belongs to, by its key without the prefix.
pub fn number(rest: &str) -> Option<u32> {
    rest.split_once('.').and_then(|(number, _)| u32::from_str_radix(number, 16).ok())
}

/// The ranges of the parts that so many bytes have.
pub fn parts(len: u64) -> impl Iterator<Item = Range<u64>> {
    (0..len.div_ceil(PART)).map(move |part| part * PART..((part + 1) * PART).min(len))
}

/// Reads a range of a stripe.
pub fn read(far: FarRef, offset: u64, into: &mut [u8]) -> Result<(), ReadError> {
    if is_closed(&far) {
        return Err(ReadError::Frozen);
    }
    let (mut offset, mut rest) = (offset, into);
    while !rest.is_empty() {
        let number = offset / BLOCK;
        let block = block(&far, number)?;
        let found = block.get((offset - number * BLOCK) as usize..).filter(|found| !found.is_empty());
        let found = found.ok_or_else(|| ReadError::Far(cut_off(&far, offset / PART)))?;
        let len = found.len().min(rest.len());
        let (now, later) = rest.split_at_mut(len);
        now.copy_from_slice(&found[..len]);
        offset += len as u64;
        rest = later;
    }
    Ok(())
}

/// Has what lies in some ranges of a stripe fetched, unless this session has asked for it before.
pub fn read_ahead(far: &FarRef, wanted: impl Iterator<Item = Range<u64>>) {
    if is_closed(far) {
        return;
    }
    let mut ranges = Vec::new();
    ASKED.with_borrow_mut(|asked| {
        for number in wanted.flat_map(|range| range.start / KEPT_RANGE..range.end.div_ceil(KEPT_RANGE)) {
            if ranges.len() < AHEAD && asked.put((far.group, far.number, number), ()).is_none() {
                let per_part = PART / KEPT_RANGE;
                ranges.push((key(far, number / per_part), number % per_part));
            }
        }
    });
    // One that is needed at once is as well asked for by who needs it, who also gets the error.
    if ranges.len() > 1 {
        Objects::default().fetch_ahead(ranges).ok();
    }
}

fn block(far: &FarRef, number: u64) -> Result<Block, ReadError> {
    let id = (far.group, far.number, number);
    if let Some(known) = BLOCKS.with_borrow_mut(|blocks| blocks.get(&id).cloned()) {
        return Ok(known);
    }
    let (start, end) = (number * BLOCK, ((number + 1) * BLOCK).min(far.len));
    if start >= end {
        return Ok(Block::default());
    }
    let part = start / PART;
    let range = start - part * PART..end - part * PART;
    let found = Objects::default().get_kept(&key(far, part), range).map_err(ReadError::Far)?;
    if found.len() as u64 != end - start {
        return Err(ReadError::Far(cut_off(far, part)));
    }
    let found = Rc::new(found);
    BLOCKS.with_borrow_mut(|blocks| blocks.put(id, found.clone()));
    Ok(found)
}

fn cut_off(far: &FarRef, part: u64) -> Fault {
    Fault::Other { why: format!("object \"{}\" is shorter than it was", key(far, part)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_name_stripes() {
        let far = FarRef { group: 0xab, number: 17, len: 2 * PART + 5, frozen: false };
        let key = key(&far, 2);
        assert_eq!(key, "orochi/chunks/00000000000000ab/00000011.0002");
        assert_eq!(key.strip_prefix(&prefix(0xab)).and_then(number), Some(17));
        let parts: Vec<_> = parts(far.len).collect();
        assert_eq!((parts.len(), parts.last().cloned()), (3, Some(2 * PART..2 * PART + 5)));
        assert_eq!(super::parts(0).count(), 0);
    }
}
