//! Plan parameters encoded as integers in `custom_private`.

use super::plan::Mode;
use crate::pg::node::NodeList;

/// The numbers that describe an aggregation.
#[derive(Debug, Default)]
pub struct Shape {
    pub mode: Mode,
    /// The child produces batches.
    pub batches: bool,
    /// How many columns the child has.
    pub columns: usize,
    /// Which of them are keys.
    pub keys: Vec<usize>,
    /// Which of the keys each grouping set has; nothing if the query has no such sets.
    pub sets: Vec<Vec<usize>>,
    /// The keys that are arguments of each GROUPING call.
    pub grouping_calls: Vec<Vec<usize>>,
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
    pub fn encode(&self) -> NodeList {
        let head = integers([
            self.mode as usize,
            usize::from(self.batches),
            self.columns,
            self.is_partitioned.into(),
            self.partition_bits as usize,
        ]);
        // Zero is nothing.
        let calls = integers(self.calls.iter().flatten().map(|place| place.map_or(0, |place| place + 1)));
        let lists = |lists: &[Vec<usize>]| NodeList::of_lists(lists.iter().map(|list| integers(list.iter().copied())));
        let keys = integers(self.keys.iter().copied());
        NodeList::of_lists([
            head,
            keys,
            calls,
            lists(&self.sets),
            lists(&self.grouping_calls),
            integers(self.first_elements.iter().copied()),
            integers(self.bitmap_counts.iter().copied()),
        ])
    }

    /// Reads what [`Self::encode`] wrote.
    pub fn decode(list: NodeList) -> Option<Self> {
        let numbers =
            |list: NodeList| -> Vec<usize> { list.ints().into_iter().map(|number| number as usize).collect() };
        let lists = |list: NodeList| list.lists().map(numbers).collect();
        let &[head, keys, calls, sets, grouping_calls, first_elements, bitmap_counts] =
            Vec::from_iter(list.lists()).as_slice()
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
            grouping_calls: lists(grouping_calls),
            calls: calls.collect(),
            first_elements: numbers(first_elements),
            bitmap_counts: numbers(bitmap_counts),
            is_partitioned: is_partitioned == 1,
            partition_bits: partition_bits as u32,
        })
    }
}

fn integers(numbers: impl IntoIterator<Item = usize>) -> NodeList {
    NodeList::of_ints(numbers.into_iter().map(|number| number as i32))
}
