//! Property tests that take every codec through every read path. `scripts/codec-coverage` checks which branches they reach.
//!
//! A case is a seed. Each case builds all input shapes of its property, so rare branches do not depend on luck.

/// Declares properties over a seeded [`Random`]. A seed cannot be shrunk.
macro_rules! properties {
    ($($name:ident),+ $(,)?) => {
        mod holds {
            use proptest::prelude::*;

            proptest! {
                #![proptest_config(ProptestConfig::with_cases(5))]
                $(
                    #[test]
                    fn $name(seed in any::<u64>().no_shrink()) {
                        super::$name(&super::Random::new(seed));
                    }
                )+
            }
        }
    };
}

mod block_compression;
mod decimals;
mod delete_bitmaps;
mod dictionaries;
mod digits;
mod floats;
mod integers;
mod malformed;
mod numerics;
mod plain;
mod predicates;
mod random;
mod read_paths;
mod row_numbers;
mod strings;
mod stripes;

use super::{MAX_RAW, MemorySource, Table, Values, varlena};
use crate::codecs::{dictionary, encode, frame, fsst};
use crate::summaries::sketch;
use crate::*;
use random::Random;
use stripes::{check_codec, check_column};

const BIGINT: ColumnType = ColumnType::fixed(8, Order::Signed);
const DOUBLE: ColumnType = ColumnType::fixed(8, Order::Float8);
const NUMERIC: ColumnType = ColumnType::varlena(4, Order::Decimal);
const TEXT: ColumnType = ColumnType::varlena(4, Order::Bytes);
const UUID: ColumnType = ColumnType::fixed(16, Order::Bytes);
const CSTRING: ColumnType = ColumnType { physical: Physical::CString, order: Order::None };

const COMPRESSIONS: [Compression; 3] = [Compression::None, Compression::Lz4, Compression::Zstd { level: 1 }];

/// A column without NULLs.
fn column_of(rows: usize, value: impl FnMut(usize) -> Vec<u8>) -> Values {
    (0..rows).map(value).map(Some).collect()
}
