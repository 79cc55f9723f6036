//! Converts single values to datums, result columns and arrays.

use crate::execution::expression::{Gatherer, too_large};
use crate::pg::catalog::types::TypeLayout;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::alignment;
use crate::pg::pg_sys::{Datum, Oid};
use orochi_encoding::{Decimal, varlena_content};
use orochi_kernels::aggregate::Value;

/// `MaxAllocSize` of utils/memutils.h.
pub const MAX_VALUE_BYTES: usize = (1 << 30) - 1;
const ARRAY_HEADER: usize = 24;

/// Space for a rendered decimal.
#[derive(Default, Clone, Copy)]
#[repr(align(8))]
pub struct NumericImage([u8; Decimal::MAX_LEN]);

impl NumericImage {
    fn render(&mut self, decimal: Decimal) -> &[u8] {
        let len = decimal.render(&mut self.0);
        &self.0[..len]
    }
}

/// Points into the value or into `image`. Bytes from columns, value buffers and their own allocations are aligned for their types.
#[inline(always)]
pub fn datum(value: Value<'_>, image: &mut NumericImage) -> Option<Datum> {
    match value {
        Value::Null => None,
        Value::Word(word) => Some(word.into()),
        Value::Decimal(decimal) => Some(image.render(decimal).as_ptr().into()),
        Value::Bytes(bytes) => Some(bytes.as_ptr().into()),
    }
}

/// Appends a value of the gatherer's type.
pub fn push(out: &mut Gatherer, value: Value<'_>) -> Result<(), OrochiError> {
    match value {
        Value::Bytes(bytes) => out.push_image(bytes),
        Value::Decimal(decimal) => out.push_image(NumericImage::default().render(decimal)),
        // SAFETY: only by-value types have words, so nothing is dereferenced.
        _ => unsafe { out.push(datum(value, &mut NumericImage::default())) },
    }
}

/// Builds one-dimensional arrays.
pub struct ArrayBuilder {
    element: Oid,
    len: i16,
    alignment: usize,
}

impl ArrayBuilder {
    pub fn new(element: Oid) -> Self {
        let TypeLayout { len, align, .. } = TypeLayout::of(element);
        Self { element, len, alignment: alignment(align).into() }
    }

    /// Appends an array of `count` elements, at least one. `image` is scratch space.
    pub fn push<'a>(
        &self,
        count: usize,
        element: impl Fn(usize) -> Value<'a>,
        image: &mut Vec<u8>,
        out: &mut Gatherer,
    ) -> Result<(), OrochiError> {
        let has_nulls = (0..count).any(|index| element(index).is_null());
        let start = ARRAY_HEADER + if has_nulls { count.div_ceil(64) * 8 } else { 0 };
        image.clear();
        image.try_reserve(start + (count + 1) * 8).map_err(|_| too_large())?;
        image.resize(start, 0);
        for index in 0..count {
            match element(index) {
                Value::Null => continue,
                Value::Word(word) => {
                    image.extend_from_slice(&word.to_le_bytes());
                    image.truncate(image.len() - 8 + self.len as usize);
                }
                Value::Decimal(decimal) => self.append(NumericImage::default().render(decimal), image)?,
                Value::Bytes(bytes) => self.append(bytes, image)?,
            }
            image.resize((image.len() + self.alignment - 1) & !(self.alignment - 1), 0);
            if has_nulls {
                image[ARRAY_HEADER + index / 8] |= 1 << (index % 8);
            }
        }
        if image.len() > MAX_VALUE_BYTES {
            return Err(too_large());
        }
        // Size, dimensions, data offset, element type, length and lower bound.
        let header = [
            (image.len() as u32) << 2,
            1,
            if has_nulls { start as u32 } else { 0 },
            self.element.to_u32(),
            count as u32,
            1,
        ];
        image[..ARRAY_HEADER].copy_from_slice(bytemuck::bytes_of(&header));
        out.push_image(image)
    }

    fn append(&self, mut bytes: &[u8], image: &mut Vec<u8>) -> Result<(), OrochiError> {
        image.try_reserve(bytes.len() + 16).map_err(|_| too_large())?;
        if self.len == -1 {
            // Elements always have four-byte headers.
            bytes = varlena_content(bytes).unwrap_or_default();
            image.extend_from_slice(&((bytes.len() as u32 + 4) << 2).to_le_bytes());
        }
        image.extend_from_slice(bytes);
        Ok(())
    }
}
