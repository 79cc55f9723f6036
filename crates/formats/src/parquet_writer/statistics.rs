//! The minimum, maximum and NULL count of a column chunk, by which readers skip row groups.

use super::dictionary::Values;
use parquet::basic::{ConvertedType, Type};
use parquet::file::statistics::Statistics;
use parquet::schema::types::ColumnDescriptor;

/// Longer bounds are omitted.
const MAX_BOUND_BYTES: usize = 64;

#[derive(Default)]
pub struct Bounds {
    pub nulls: u64,
    words: Option<(i64, i64)>,
    strings: Option<(Vec<u8>, Vec<u8>)>,
}

impl Bounds {
    pub fn add(&mut self, values: &Values, column: &ColumnDescriptor) {
        let words = values.words.iter().map(|word| (*word, *word));
        self.words = words.chain(self.words).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let sign = if column.converted_type() == ConvertedType::DECIMAL { 0x80 } else { 0 };
        let known = self.strings.iter().flat_map(|(min, max)| [&min[..], max]);
        let keys = values.strings().chain(known).map(|string| (string.first().map_or(0, |byte| byte ^ sign), string));
        let bounds = keys.map(|key| (key, key)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let clip = |string: &[u8]| string[..string.len().min(MAX_BOUND_BYTES + 1)].to_vec();
        self.strings = bounds.map(|(min, max)| (clip(min.1), clip(max.1)));
    }

    pub fn finish(self, physical: Type) -> Statistics {
        let (nulls, (min, max)) = (Some(self.nulls), self.words.unzip());
        let (first, last) = self.strings.filter(|(min, max)| min.len().max(max.len()) <= MAX_BOUND_BYTES).unzip();
        match physical {
            Type::BOOLEAN => Statistics::boolean(min.map(|min| min != 0), max.map(|max| max != 0), None, nulls, false),
            Type::INT32 => Statistics::int32(min.map(|min| min as i32), max.map(|max| max as i32), None, nulls, false),
            Type::INT64 => Statistics::int64(min, max, None, nulls, false),
            // Readers disagree about the order of NaN and signed zeros.
            Type::FLOAT => Statistics::float(None, None, None, nulls, false),
            Type::DOUBLE => Statistics::double(None, None, None, nulls, false),
            Type::BYTE_ARRAY => Statistics::byte_array(first.map(Into::into), last.map(Into::into), None, nulls, false),
            Type::FIXED_LEN_BYTE_ARRAY | Type::INT96 => {
                Statistics::fixed_len_byte_array(first.map(Into::into), last.map(Into::into), None, nulls, false)
            }
        }
    }
}
