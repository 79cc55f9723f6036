//! Plan parameters encoded as integers in `custom_private`.

use super::plan::Mode;
use crate::pg::compat::{int_list, list_of_ints, pointers};
use crate::pg::pg_sys::List;

/// The numbers that describe an aggregation.
#[derive(Debug, Default)]
pub struct Shape {
    pub mode: Mode,
    /// The child gives batches.
    pub batches: bool,
    /// How many columns the child has.
    pub columns: usize,
    /// Which of them are keys.
    pub keys: Vec<usize>,
    /// Which of the keys each grouping set has; nothing if the query has no such sets.
    pub sets: Vec<Vec<usize>>,
    /// Which of the keys each call of GROUPING asks about.
    pub questions: Vec<Vec<usize>>,
    /// Of each aggregate where its argument is in `custom_exprs`, or its state among the child's columns, and where its condition is.
    /// Further arguments follow the first, and the direct arguments follow those.
    pub calls: Vec<[Option<usize>; 2]>,
    /// The calls of `array_agg` of which only the first element is used.
    pub first_elements: Vec<usize>,
    /// The calls of `count(DISTINCT ...)` that use bitmaps.
    pub bitmap_counts: Vec<usize>,
    /// All rows are partitioned before they are aggregated.
    pub is_partitioned: bool,
    pub partition_bits: u32,
}

impl Shape {
    /// Writes it for `custom_private`, as lists of integers and lists of such.
    ///
    /// # Safety
    /// The current memory context must be the plan's.
    pub unsafe fn encode(&self) -> *mut List {
        // SAFETY: the caller's promise.
        unsafe {
            let head = integers([
                self.mode as usize,
                usize::from(self.batches),
                self.columns,
                self.is_partitioned.into(),
                self.partition_bits as usize,
            ]);
            // Zero is nothing.
            let calls = integers(self.calls.iter().flatten().map(|place| place.map_or(0, |place| place + 1)));
            let lists =
                |lists: &[Vec<usize>]| crate::pg::compat::list(lists.iter().map(|list| integers(list.iter().copied())));
            let keys = integers(self.keys.iter().copied());
            crate::pg::compat::list([
                head,
                keys,
                calls,
                lists(&self.sets),
                lists(&self.questions),
                integers(self.first_elements.iter().copied()),
                integers(self.bitmap_counts.iter().copied()),
            ])
        }
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Safety
    /// `list` must come from [`Self::encode`], or be a copy.
    pub unsafe fn decode(list: *mut List) -> Option<Self> {
        let numbers = |list: *mut List| -> Vec<usize> {
            // SAFETY: the caller's promise.
            unsafe { int_list(list) }.into_iter().map(|number| number as usize).collect()
        };
        // SAFETY: as above.
        let lists = |list: *mut List| unsafe { pointers::<List>(list) }.into_iter().map(numbers).collect();
        // SAFETY: as above.
        let &[head, keys, calls, sets, questions, first_elements, bitmap_counts] =
            unsafe { pointers::<List>(list) }.as_slice()
        else {
            return None;
        };
        let &[mode, batches, columns, is_partitioned, partition_bits] = numbers(head).as_slice() else { return None };
        let mode = *[Mode::Whole, Mode::Partial, Mode::Final].get(mode)?;
        let places = numbers(calls);
        let calls = places.as_chunks::<2>().0.iter().map(|call| call.map(|place| place.checked_sub(1)));
        Some(Self {
            mode,
            batches: batches == 1,
            columns,
            keys: numbers(keys),
            sets: lists(sets),
            questions: lists(questions),
            calls: calls.collect(),
            first_elements: numbers(first_elements),
            bitmap_counts: numbers(bitmap_counts),
            is_partitioned: is_partitioned == 1,
            partition_bits: partition_bits as u32,
        })
    }
}

fn integers(numbers: impl IntoIterator<Item = usize>) -> *mut List {
    list_of_ints(numbers.into_iter().map(|number| number as i32))
}
