//! Handles two kinds of delta-encoded pages before the `parquet` crate decodes them.
//!
//! String pages have counts of their own, which the crate allocates unchecked. And DuckDB encodes INT32 with 64-bit
//! arithmetic, which the crate rejects for large values.

use super::parquet_limits::{require, varint, zigzag};
use parquet::basic::{Encoding, Type};
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::Result;
use parquet::schema::types::ColumnDescPtr;
use std::io::{self, Read};

const CORRUPT: &str = "Parquet page is corrupt";

pub struct CheckedPages {
    pub pages: Box<dyn PageReader>,
    pub column: ColumnDescPtr,
}

impl CheckedPages {
    fn check(&self, page: &mut Page) -> io::Result<()> {
        let count = page.num_values();
        match page.encoding() {
            Encoding::DELTA_LENGTH_BYTE_ARRAY => decode_deltas(&mut self.values(page)?, count, drop),
            Encoding::DELTA_BYTE_ARRAY => {
                let mut values = self.values(page)?;
                decode_deltas(&mut values, count, drop).and_then(|()| decode_deltas(&mut values, count, drop))
            }
            Encoding::DELTA_BINARY_PACKED if self.column.physical_type() == Type::INT32 => {
                let mut values = self.values(page)?;
                let mut plain = page.buffer()[..page.buffer().len() - values.len()].to_vec();
                decode_deltas(&mut values, count, |value| plain.extend((value as i32).to_le_bytes()))?;
                if let Page::DataPage { buf, encoding, .. } | Page::DataPageV2 { buf, encoding, .. } = page {
                    (*buf, *encoding) = (plain.into(), Encoding::PLAIN);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// What follows the repetition and definition levels.
    fn values<'a>(&self, page: &'a Page) -> io::Result<&'a [u8]> {
        let mut input = &page.buffer()[..];
        match *page {
            Page::DataPage { rep_level_encoding, def_level_encoding, .. } => {
                let levels = [
                    (self.column.max_rep_level(), rep_level_encoding),
                    (self.column.max_def_level(), def_level_encoding),
                ];
                for (_, encoding) in levels.into_iter().filter(|(max, _)| *max > 0) {
                    let mut length = [0; 4];
                    require(encoding == Encoding::RLE && input.read_exact(&mut length).is_ok(), CORRUPT)?;
                    take(&mut input, u32::from_le_bytes(length).into())?;
                }
            }
            Page::DataPageV2 { rep_levels_byte_len, def_levels_byte_len, .. } => {
                take(&mut input, u64::from(rep_levels_byte_len) + u64::from(def_levels_byte_len))?;
            }
            Page::DictionaryPage { .. } => {}
        }
        Ok(input)
    }
}

fn take<'a>(input: &mut &'a [u8], length: u64) -> io::Result<&'a [u8]> {
    input.split_off(..length as usize).ok_or_else(|| io::Error::other(CORRUPT))
}

/// Decodes one DELTA_BINARY_PACKED run of at most `limit` values.
fn decode_deltas(input: &mut &[u8], limit: u32, mut each: impl FnMut(i64)) -> io::Result<()> {
    if input.is_empty() {
        return Ok(());
    }
    let (block, miniblocks, count, mut value) = (varint(input)?, varint(input)?, varint(input)?, zigzag(input)?);
    require(count <= u64::from(limit) && (1..=block).contains(&miniblocks) && block <= u64::from(u32::MAX), CORRUPT)?;
    let Some(mut left) = count.checked_sub(1) else { return Ok(()) };
    each(value);
    let per_miniblock = block / miniblocks;
    while left > 0 {
        let minimum = zigzag(input)?;
        for bits in take(input, miniblocks)?.iter().take(left.div_ceil(per_miniblock) as usize) {
            let (bits, used) = (u64::from(*bits), left.min(per_miniblock));
            // Some writers omit the padding of the last miniblock.
            let packed = take(input, (per_miniblock * bits / 8).min(input.len() as u64))?;
            require(bits <= 64 && used * bits <= packed.len() as u64 * 8, CORRUPT)?;
            for start in (0..used).map(|index| index * bits) {
                let bytes = &packed[(start / 8) as usize..(start + bits).div_ceil(8) as usize];
                let window = bytes.iter().rev().fold(0_u128, |window, byte| window << 8 | u128::from(*byte));
                value = value.wrapping_add(minimum).wrapping_add(((window >> (start % 8)) & ((1 << bits) - 1)) as i64);
                each(value);
            }
            left -= used;
        }
    }
    Ok(())
}

impl Iterator for CheckedPages {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for CheckedPages {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        let mut page = self.pages.get_next_page()?;
        page.iter_mut().try_for_each(|page| self.check(page))?;
        Ok(page)
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.pages.skip_next_page()
    }
}
