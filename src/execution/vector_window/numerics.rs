//! Numerics as scaled 128-bit integers: division with PostgreSQL's result scale, and conversion from and to columns.

use crate::execution::vector_sort::storage::out_of_memory;
use crate::pg::error::OrochiError;
use orochi_encoding::{Decimal, Selection};
use orochi_kernels::batch::{Column, Decimals, Kind, Values, bounds};
use orochi_kernels::order::Arena;
use orochi_kernels::wide::{POWERS, Wide};

/// `sum / count` and its scale, as `numeric_div` computes them.
#[inline]
pub fn divide(sum: i128, scale: usize, count: i64) -> Option<(i128, usize)> {
    let Wide { value, scale } =
        Wide { value: sum, scale: scale as i32 }.divide(Wide { value: count.into(), scale: 0 })?;
    ((scale as usize) < POWERS.len()).then_some((value, scale as usize))
}

/// A numeric in the short format, with a four-byte header.
pub fn render(value: i128, scale: usize, image: &mut [u16; 16]) -> &[u8] {
    Wide { value, scale: scale as i32 }.render(image);
    &bytemuck::bytes_of(image)[..usize::from(image[0] >> 2)]
}

/// Collects the rows of a numeric column.
#[derive(Default)]
pub struct NumericColumn {
    values: Vec<i128>,
    scales: Vec<u8>,
    /// The rows that are not scaled integers.
    images: Vec<(usize, Vec<u8>)>,
}

impl NumericColumn {
    #[inline]
    pub fn push(&mut self, value: i128, scale: usize) {
        self.values.push(value);
        self.scales.push(scale as u8);
    }

    pub fn push_image(&mut self, image: Vec<u8>) {
        self.images.push((self.values.len(), image));
        self.push(0, 0);
    }

    fn decimals(&mut self, nulls: &Selection) -> Option<Decimals> {
        let scale = self.scales.iter().copied().max().filter(|scale| *scale <= 18 && self.images.is_empty())?;
        nulls.iter().for_each(|row| self.scales[row] = scale);
        let mut integers = vec![0; self.values.len()];
        for (out, (value, own)) in integers.iter_mut().zip(self.values.iter().zip(&self.scales)) {
            *out = i64::try_from(*value).ok()?.checked_mul(POWERS[usize::from(scale - own)] as i64)?;
        }
        let (low, high) = bounds(&integers);
        let mut decimals = Decimals::within(integers, scale, (low, high));
        decimals.shown = (self.scales.iter().copied().min() != Some(scale)).then(|| self.scales.clone());
        [low, high].into_iter().all(|value| Decimal { value, scale }.is_small()).then_some(decimals)
    }

    /// Takes the rows.
    pub fn finish(&mut self, nulls: Selection) -> Result<Column, OrochiError> {
        let decimals = self.decimals(&nulls);
        let rows = self.values.drain(..).zip(self.scales.drain(..));
        if let Some(decimals) = decimals {
            return Ok(Column { values: Values::Decimals(decimals), nulls, same: false });
        }
        let (mut arena, mut images) = (Arena::new(Kind::Numeric), self.images.drain(..).peekable());
        for (row, (value, scale)) in rows.enumerate() {
            let pushed = match images.next_if(|(own, _)| *own == row) {
                Some((_, image)) => arena.push(&image),
                None => arena.push(render(value, scale.into(), &mut [0; 16])),
            };
            pushed.map_err(out_of_memory)?;
        }
        arena.into_column(nulls).map_err(out_of_memory)
    }
}
