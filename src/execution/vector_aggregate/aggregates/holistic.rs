//! Computes a holistic aggregate from collected rows, one group at a time.

use super::collection::Collection;
use super::group_sort::GroupSort;
use super::transition::Transition;
use super::values::{ArrayBuilder, MAX_VALUE_BYTES, push};
use crate::execution::expression::{Gatherer, too_large};
use crate::execution::vector_aggregate::functions::Holistic;
use crate::pg::error::OrochiError;
use orochi_encoding::varlena_content;
use orochi_kernels::aggregate::Value;

/// An upper bound of the bytes that an array element takes besides its image.
const ELEMENT_OVERHEAD: usize = 24;

pub struct HolisticCall {
    pub method: Holistic,
    pub collection: usize,
    pub sort: GroupSort,
    /// For arrays of the first argument.
    pub array: Option<ArrayBuilder>,
}

impl HolisticCall {
    /// Appends the result of a group. `image` is scratch space.
    pub fn push(
        &mut self,
        collection: &mut Collection,
        group: usize,
        transition: &mut Transition,
        image: &mut Vec<u8>,
        out: &mut Gatherer,
    ) -> Result<(), OrochiError> {
        let rows = collection.rows(group);
        match &mut self.method {
            Holistic::Transition => {}
            _ if rows.is_empty() => return push(out, Value::Null),
            Holistic::OrderedSet(function) => return function.push(collection, rows, &mut self.sort, out),
            _ => {}
        }
        self.sort.sort(collection, rows, None)?;
        let entries = &self.sort.entries;
        let value = |argument: usize, index: usize| collection.columns[argument].get(entries[index].1 as usize);
        let size = |argument: usize| -> usize {
            (0..entries.len())
                .map(|index| if let Value::Bytes(bytes) = value(argument, index) { bytes.len() } else { 0 })
                .sum()
        };
        // Results that may be too large are left to PostgreSQL's functions, which raise the error.
        match (&self.method, &self.array) {
            (Holistic::ArrayAgg, Some(array)) if size(0) + (entries.len() + 2) * ELEMENT_OVERHEAD < MAX_VALUE_BYTES => {
                array.push(entries.len(), |index| value(0, index), image, out)
            }
            (Holistic::StringAgg, _) if size(0) + size(1) < MAX_VALUE_BYTES => {
                let text = |argument, index| {
                    if let Value::Bytes(bytes) = value(argument, index) { varlena_content(bytes) } else { None }
                };
                let mut is_first = true;
                image.clear();
                for index in 0..entries.len() {
                    let Some(part) = text(0, index) else { continue };
                    let delimiter =
                        if std::mem::take(&mut is_first) { &[] } else { text(1, index).unwrap_or_default() };
                    image.try_reserve(delimiter.len() + part.len()).map_err(|_| too_large())?;
                    image.extend_from_slice(delimiter);
                    image.extend_from_slice(part);
                }
                if is_first { push(out, Value::Null) } else { out.push_text(image) }
            }
            _ => {
                let mut state = [transition.initial_state()];
                transition.advance(&mut state, (0..entries.len()).map(|index| (index, 0)), value);
                transition.finalize(state[0], out)?;
                transition.free_states();
                Ok(())
            }
        }
    }
}
