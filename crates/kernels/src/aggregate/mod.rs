//! Vectorized aggregation: groups and their transition states. Independent of PostgreSQL.

mod big_moments;
mod changes;
mod clustered;
mod column_codec;
mod exact;
mod extreme;
mod float_extremes;
mod floats;
mod groups;
mod hash_index;
mod index;
mod interleaved_sums;
mod interner;
mod key;
mod lookup;
mod members;
mod opaque;
mod rank_filter;
pub mod regression;
mod short_string;
mod sketches;
mod squares;
mod state;
#[cfg(test)]
mod stub_server;
mod sum_states;
mod value;
mod value_buffer;
mod variants;
mod wide_decimal;
mod wire;

pub use column_codec::{decode_column, encode_column};
pub use exact::{Server, wide_numeric};
pub use groups::Groups;
pub use interleaved_sums::{PendingSum, add_all};
pub use interner::{Equality, Interner};
pub use key::{Key, KeyValue, mix};
pub use members::Members;
pub use opaque::Opaque;
pub use sketches::Sketch;
pub use state::{Aggregate, AggregateError, Function, Order, Outcome, VarianceSums};
#[cfg(test)]
pub use stub_server::StubServer;
pub use value::{Value, interval_fields, interval_span};
pub use value_buffer::ValueBuffer;
pub use wide_decimal::{SUMMAND_HEADER, compare_scaled};
pub use wire::{Reader, put};

/// Memory that was asked for could not be had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutOfMemory;

impl From<std::collections::TryReserveError> for OutOfMemory {
    fn from(_: std::collections::TryReserveError) -> Self {
        OutOfMemory
    }
}

/// Makes a list as long as there are groups.
pub fn grow<T: Clone>(list: &mut Vec<T>, groups: usize, value: T) -> Result<(), OutOfMemory> {
    if list.len() < groups {
        reserve(list, groups - list.len())?;
        list.resize(groups, value);
    }
    Ok(())
}

/// Capacity counts against `work_mem`, so large arrays grow by a quarter instead of doubling. The kernel moves them without copying.
fn reserve<T>(list: &mut Vec<T>, additional: usize) -> Result<(), OutOfMemory> {
    const LARGE_BYTES: usize = 32 << 20;
    if size_of_val(list.as_slice()) >= LARGE_BYTES && list.capacity() - list.len() < additional {
        list.try_reserve_exact(additional.max(list.len() / 4))?;
    }
    Ok(list.try_reserve(additional)?)
}
