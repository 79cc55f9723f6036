//! Avro's binary encoding.
//!
//! An error means that the end of the value is unknown. A value that is only unusable fails its record instead.

use super::schema::{Size, Type, Types};
use crate::record::{Annotation, MILLIS, RecordWriter, Tag};
use crate::typed::bytea;
use crate::{MAX_MESSAGE_BYTES, MAX_NESTING};
use apache_avro::Uuid;

/// Bounds the time for values that take no space in the input. This many fill a record.
const MAX_VALUES: u64 = MAX_MESSAGE_BYTES as u64 / 2;
const TRUNCATED: &str = "a value is truncated";
const TOO_MANY_VALUES: &str = "a value exceeds the size limit";

type Decoded<T> = Result<T, &'static str>;

/// Decodes the value at the start of `input`, and advances past it.
pub fn decode(types: &Types, root: usize, input: &mut &[u8], out: &mut RecordWriter) -> Decoded<()> {
    let mut decoder = Decoder { types, input: Input(input), out, values_left: MAX_VALUES };
    decoder.value(root, 0)?;
    *input = decoder.input.0;
    Ok(())
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    #[inline]
    fn long(&mut self) -> Decoded<i64> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
            }
        }
        Err("a number is too long")
    }

    fn int(&mut self) -> Decoded<i32> {
        self.long()?.try_into().map_err(|_| "an int is out of range")
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(*bytes)
    }

    #[inline]
    fn bytes(&mut self, size: Size) -> Decoded<&'a [u8]> {
        let length = match size {
            Size::Fixed(length) => length,
            Size::Variable => self.long()?.try_into().map_err(|_| "a length is negative")?,
        };
        self.0.split_off(..length).ok_or(TRUNCATED)
    }

    /// One of a union's branches or an enum's symbols.
    fn choice<'t, T>(&mut self, choices: &'t [T]) -> Decoded<&'t T> {
        let index = usize::try_from(self.long()?).ok();
        index.and_then(|index| choices.get(index)).ok_or("the index of a union or enum is out of range")
    }
}

struct Decoder<'a, 'input> {
    types: &'a Types,
    input: Input<'input>,
    out: &'a mut RecordWriter,
    values_left: u64,
}

impl Decoder<'_, '_> {
    fn value(&mut self, node: usize, depth: usize) -> Decoded<()> {
        self.values_left = self.values_left.checked_sub(1).ok_or(TOO_MANY_VALUES)?;
        if depth >= MAX_NESTING {
            return Err("a value is nested too deeply");
        }
        let (types, input, out) = (self.types, &mut self.input, &mut *self.out);
        match &types.nodes[node] {
            Type::Null => out.null(),
            Type::Boolean => match input.array()? {
                [byte @ (0 | 1)] => out.boolean(byte == 1),
                _ => return Err("a boolean is neither 0 nor 1"),
            },
            Type::Int => out.integer(input.int()?),
            Type::Long => out.integer(input.long()?),
            Type::Float => out.float(Tag::Real, f32::from_le_bytes(input.array()?)),
            Type::Double => out.float(Tag::Float, f64::from_le_bytes(input.array()?)),
            Type::Bytes(size) => out.scalar(Tag::Binary, input.bytes(*size)?),
            Type::String => write_string(input.bytes(Size::Variable)?, out),
            Type::Enum(symbols) => out.string(input.choice::<String>(symbols)?),
            Type::Decimal { size, scale, .. } => write_decimal(input.bytes(*size)?, *scale, out),
            Type::BigDecimal => {
                let mut parts = Input(input.bytes(Size::Variable)?);
                write_decimal(parts.bytes(Size::Variable)?, parts.long()?, out);
            }
            Type::InvalidDecimal(size) => out.string(&bytea(input.bytes(*size)?)),
            Type::UuidString => {
                let text = input.bytes(Size::Variable)?;
                match Uuid::try_parse_ascii(text) {
                    Ok(uuid) => out.uuid(uuid),
                    Err(_) => write_string(text, out),
                }
            }
            Type::UuidBytes(size) => match Uuid::from_slice(input.bytes(*size)?) {
                Ok(uuid) => out.uuid(uuid),
                Err(_) => out.fail("invalid UUID"),
            },
            Type::Date => out.date(input.int()?),
            Type::Time { per_second } => out.time(input.long()?, *per_second, false),
            Type::Timestamp { per_second, is_utc } => out.timestamp(input.long()?, *per_second, *is_utc),
            Type::ConnectTimestamp { is_utc } => out.timestamp_string(input.long()?, MILLIS, *is_utc),
            Type::Duration => out.interval(&input.array::<12>()?),
            Type::Connect(logical, stored) => {
                let open = out.open_annotated(Annotation::Connect(*logical));
                self.value(*stored, depth + 1)?;
                self.out.close(open);
            }
            Type::Union { branches, is_mixed } => {
                let start = out.bytes.len();
                let branch = *input.choice(branches)?;
                self.value(branch, depth + 1)?;
                if *is_mixed {
                    self.out.mark_mixed(start);
                }
            }
            Type::Record(fields) => {
                let open = out.open(Tag::Object);
                for (name, field) in fields {
                    self.out.string(name);
                    self.value(*field, depth + 1)?;
                }
                self.out.close(open);
            }
            Type::Array(items) => {
                let open = out.open(Tag::List);
                self.blocks(|decoder| decoder.value(*items, depth + 1))?;
                self.out.close(open);
            }
            Type::Map(values) => {
                let open = out.open(Tag::Object);
                self.blocks(|decoder| {
                    write_string(decoder.input.bytes(Size::Variable)?, decoder.out);
                    decoder.value(*values, depth + 1)
                })?;
                self.out.close_sorted(open);
            }
        }
        Ok(())
    }

    /// Calls `each` for every item of an array or map.
    fn blocks(&mut self, mut each: impl FnMut(&mut Self) -> Decoded<()>) -> Decoded<()> {
        loop {
            let count = self.input.long()?;
            if count == 0 {
                return Ok(());
            }
            // A negative count is followed by the size in bytes.
            if count < 0 {
                self.input.long()?;
            }
            if count.unsigned_abs() > self.values_left {
                return Err(TOO_MANY_VALUES);
            }
            for _ in 0..count.unsigned_abs() {
                each(self)?;
            }
        }
    }
}

#[inline]
fn write_string(bytes: &[u8], out: &mut RecordWriter) {
    match std::str::from_utf8(bytes) {
        Ok(text) => out.string(text),
        Err(_) => out.fail("Avro string is not valid UTF-8"),
    }
}

/// Polars writes zero as no bytes.
fn write_decimal(unscaled: &[u8], scale: i64, out: &mut RecordWriter) {
    out.decimal(if unscaled.is_empty() { &[0] } else { unscaled }, scale);
}
