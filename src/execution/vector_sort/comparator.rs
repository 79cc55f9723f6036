//! Compares and ranks values with PostgreSQL's sort support.

use crate::pg::check_for_interrupts;
use crate::pg::executor::interrupts::check_unguarded;
use crate::pg::memory::{Context, ScratchContext};
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{Datum, Oid, SortSupportData};
use crate::pg::sort::comparator::prepare_support;
use orochi_encoding::Decimal;
use orochi_kernels::aggregate::OutOfMemory;
use orochi_kernels::order::{Comparator, Value, try_collect};
use std::cell::Cell;
use std::cmp::Ordering;
use std::iter::repeat_n;

/// With fewer presorted runs, merging them costs less than abbreviating the values.
const ABBREVIATED_RUNS: usize = 8;

/// Invariant: only used while its memory context lives, and with values of the operator's type.
pub struct SortSupport {
    operator: Oid,
    collation: Oid,
    support: *mut SortSupportData,
    /// Collects what comparisons leak.
    scratch: Context,
    calls: Cell<u8>,
}

fn prepare(operator: Oid, collation: Oid, abbreviate: bool) -> *mut SortSupportData {
    Context::current().alloc(prepare_support(operator, collation, abbreviate))
}

/// Calls a function with a datum that points to aligned memory.
pub fn with_datum<T>(value: Value<'_>, function: impl FnOnce(Datum) -> T) -> T {
    let (mut small, mut large, mut image) = ([0u64; 8], Vec::<u64>::new(), [0; Decimal::MAX_LEN]);
    let mut align = |bytes: &[u8]| {
        if bytes.as_ptr().addr().is_multiple_of(8) {
            return Datum::from(bytes.as_ptr());
        }
        if bytes.len() > size_of_val(&small) {
            large.resize(bytes.len().div_ceil(8), 0);
        }
        let copy: &mut [u8] = bytemuck::cast_slice_mut(if large.is_empty() { &mut small[..] } else { &mut large[..] });
        copy[..bytes.len()].copy_from_slice(bytes);
        Datum::from(copy.as_ptr())
    };
    function(match value {
        Value::Word(word) => Datum::from(word),
        Value::Bytes(bytes) => align(bytes),
        Value::Decimal(decimal) => {
            decimal.render(&mut image);
            align(&image)
        }
    })
}

impl SortSupport {
    /// # Safety
    /// The caller must uphold the type's invariant, for the current memory context.
    pub unsafe fn new(operator: Oid, collation: Oid) -> Self {
        let scratch = Context::current().child(c"Orochi comparisons");
        Self { operator, collation, support: prepare(operator, collation, false), scratch, calls: Cell::new(0) }
    }

    pub fn is_descending(&self) -> bool {
        // SAFETY: the structure's memory context is alive.
        unsafe { (*self.support).ssup_reverse }
    }
}

/// # Safety
/// The caller must be within a guard, and the datums must suit the comparator.
#[inline]
unsafe fn compare(support: *mut SortSupportData, a: Datum, b: Datum) -> Ordering {
    // SAFETY: the caller's guard catches errors.
    unsafe {
        check_unguarded();
        (*support).comparator.map_or(0, |comparator| comparator(a, b, support)).cmp(&0)
    }
}

impl Comparator for SortSupport {
    fn compare(&self, a: Value<'_>, b: Value<'_>) -> Ordering {
        // SAFETY: the values have the operator's type. Comparators keep their state in `ssup_cxt`, not in the scratch context.
        unsafe {
            if self.calls.replace(self.calls.get().wrapping_add(1)) == u8::MAX {
                self.scratch.reset();
            }
            self.scratch
                .run(|| with_datum(a, |a| with_datum(b, |b| pg_guard_ffi_boundary(|| compare(self.support, a, b)))))
        }
    }

    /// A natural merge sort.
    fn rank(&self, values: &mut dyn ExactSizeIterator<Item = Value<'_>>) -> Result<Vec<u32>, OutOfMemory> {
        let _scratch = ScratchContext::enter();
        let datums = try_collect(values.map(|value| match value {
            Value::Word(word) => Datum::from(word),
            Value::Bytes(bytes) => Datum::from(bytes.as_ptr()),
            Value::Decimal(_) => unreachable!("decimals are rendered before they are ranked"),
        }))?;
        let (len, full) = (datums.len(), self.support);
        let (mut ranks, mut run_ends) = (try_collect(repeat_n(0u32, len))?, Vec::new());
        run_ends.try_reserve_exact(len + 1)?;
        // SAFETY: the type's invariant holds. The guarded closures own nothing and do not allocate, so an error may jump over them.
        unsafe {
            pg_guard_ffi_boundary(|| {
                for index in 1..len {
                    let order = compare(full, datums[index - 1], datums[index]);
                    ranks[index] = ranks[index - 1] + u32::from(order.is_ne());
                    run_ends.extend(order.is_gt().then_some(index));
                }
            });
            if run_ends.is_empty() {
                return Ok(ranks);
            }
            run_ends.push(len);
            let mut items = try_collect((0..len).map(|index| (Datum::null(), index)))?;
            let mut merged = try_collect(items.iter().copied())?;
            let short = prepare(self.operator, self.collation, run_ends.len() >= ABBREVIATED_RUNS);
            if let Some(abbreviate) = (*short).abbrev_converter {
                for chunk in items.chunks_mut(64) {
                    check_for_interrupts();
                    pg_guard_ffi_boundary(|| {
                        chunk.iter_mut().for_each(|item| item.0 = abbreviate(datums[item.1], short))
                    });
                }
            }
            let order = |a: Item, b: Item| {
                let abbreviated = if a.0 == b.0 { Ordering::Equal } else { compare(short, a.0, b.0) };
                abbreviated.then_with(|| compare(full, datums[a.1], datums[b.1]))
            };
            pg_guard_ffi_boundary(|| {
                while run_ends.len() > 1 {
                    let (mut start, pairs) = (0, run_ends.len().div_ceil(2));
                    for pair in 0..pairs {
                        let (middle, end) = (run_ends[2 * pair], run_ends.get(2 * pair + 1).copied().unwrap_or(len));
                        merge(&items[start..middle], &items[middle..end], &mut merged[start..end], order);
                        (run_ends[pair], start) = (end, end);
                    }
                    run_ends.truncate(pairs);
                    std::mem::swap(&mut items, &mut merged);
                }
                ranks[items[0].1] = 0;
                for pair in items.windows(2) {
                    ranks[pair[1].1] = ranks[pair[0].1] + u32::from(order(pair[0], pair[1]).is_ne());
                }
            });
        }
        Ok(ranks)
    }
}

/// An abbreviated key and the number of its value.
type Item = (Datum, usize);

/// Merges with galloping, because runs of bytewise sorted strings overlap little.
fn merge<'a>(mut left: &'a [Item], mut right: &'a [Item], out: &mut [Item], order: impl Fn(Item, Item) -> Ordering) {
    let (mut written, mut known) = (0, 0);
    while let Some(bound) = right.first() {
        let precedes = |item: &Item| order(*item, *bound).is_le();
        let mut probe = known;
        while left.get(probe).is_some_and(precedes) {
            known = probe + 1;
            probe = known + known / 4 * 4;
        }
        known += left[known..probe.min(left.len())].partition_point(precedes);
        out[written..written + known].copy_from_slice(&left[..known]);
        written += known;
        (left, right, known) = (right, &left[known..], 1);
    }
    out[written..].copy_from_slice(left);
}
