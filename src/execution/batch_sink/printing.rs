//! Writes the values of common types as their output and send functions do, without a datum or an allocation for each.

use crate::execution::expression::base_type;
use crate::pg::catalog::BuiltinType;
use crate::pg::executor::client_rows::{self, Format};
use crate::pg::pg_sys::Oid;
use crate::pg::types::calendar;
use orochi_encoding::{Selection, varlena_content};
use orochi_kernels::batch::{Bytes, Column, Decimals, Operand, decimal_text};

const MICROSECONDS_PER_SECOND: i64 = 1_000_000;
const MICROSECONDS_PER_DAY: i64 = 86_400 * MICROSECONDS_PER_SECOND;
const DATE_LEN: usize = "2000-01-01".len();
const TIMESTAMP_LEN: usize = "2000-01-01 00:00:00".len();
const FRACTION_DIGITS: usize = 6;

/// Holds any value that a [`Printer`] writes.
pub type Buffer = [u8; 32];

/// How the values of a type are written in a format.
#[derive(Clone, Copy)]
pub enum Style {
    /// Only the type's own function can.
    Function,
    String,
    /// The bytes for false and for true.
    Boolean([u8; 2]),
    Integer,
    Numeric,
    Date,
    Timestamp,
    /// So many bytes of a word, in network byte order.
    BigEndian(usize),
}

impl Style {
    pub fn of(type_oid: Oid, format: Format) -> Self {
        use BuiltinType::{
            Bool, Bpchar, Date, Float4, Float8, Int2, Int4, Int8, Numeric, Text, Timestamp, TimestampTz, Varchar,
        };
        match (BuiltinType::of(base_type(type_oid)), format) {
            (Some(Text | Varchar | Bpchar), _) => Self::String,
            (Some(Bool), Format::Text) => Self::Boolean(*b"ft"),
            (Some(Int2 | Int4 | Int8), Format::Text) => Self::Integer,
            (Some(Numeric), Format::Text) => Self::Numeric,
            (Some(Date), Format::Text) => Self::Date,
            (Some(Timestamp), Format::Text) => Self::Timestamp,
            (Some(Bool), Format::Binary) => Self::Boolean([0, 1]),
            (Some(Int2), Format::Binary) => Self::BigEndian(2),
            (Some(Int4 | Date | Float4), Format::Binary) => Self::BigEndian(4),
            (Some(Int8 | Timestamp | TimestampTz | Float8), Format::Binary) => Self::BigEndian(8),
            _ => Self::Function,
        }
    }
}

/// A [`Style`] with the values of one batch.
pub enum Printer<'a> {
    Function,
    String(&'a Column, &'a Bytes),
    Boolean(Selection, [u8; 2]),
    Integer(Operand<'a>),
    Numeric(&'a Column, &'a Decimals),
    Date(Operand<'a>),
    Timestamp(Operand<'a>),
    BigEndian(Operand<'a>, usize),
}

impl<'a> Printer<'a> {
    pub fn new(style: Style, column: &'a Column) -> Self {
        let printer = match style {
            Style::Function => None,
            Style::String => column.bytes().map(|bytes| Self::String(column, bytes)),
            Style::Boolean(bytes) => Some(Self::Boolean(column.true_rows(), bytes)),
            Style::Integer => column.words().map(Self::Integer),
            Style::Numeric => column.decimals().map(|(decimals, _)| Self::Numeric(column, decimals)),
            Style::Date | Style::Timestamp if !client_rows::has_iso_dates() => None,
            Style::Date => column.words().map(Self::Date),
            Style::Timestamp => column.words().map(Self::Timestamp),
            Style::BigEndian(len) => column.words().map(|words| Self::BigEndian(words, len)),
        };
        printer.unwrap_or(Self::Function)
    }

    /// The value of a row that is not NULL. `None` if it needs the type's function, as infinity and compressed strings do.
    #[inline]
    pub fn print<'b>(&'b self, row: usize, buffer: &'b mut Buffer) -> Option<&'b [u8]> {
        let len = match self {
            Self::Function => return None,
            Self::String(column, bytes) => return varlena_content(bytes.tail(bytes.entry(column.place(row)))),
            Self::Boolean(true_rows, bytes) => {
                return Some(std::slice::from_ref(&bytes[usize::from(true_rows.contains(row))]));
            }
            Self::Integer(words) => {
                let mut digits = itoa::Buffer::new();
                let text = digits.format(words.get(row));
                buffer[..text.len()].copy_from_slice(text.as_bytes());
                text.len()
            }
            Self::Numeric(column, decimals) => {
                *buffer = decimal_text(decimals.decimal(column.place(row)));
                return varlena_content(buffer);
            }
            Self::Date(days) => write_date(days.get(row), buffer)?,
            Self::Timestamp(times) => write_timestamp(times.get(row), buffer)?,
            Self::BigEndian(words, len) => {
                buffer[..8].copy_from_slice(&(words.get(row) << (64 - 8 * len)).to_be_bytes());
                *len
            }
        };
        Some(&buffer[..len])
    }
}

/// Fills `out` with a number that is not negative, and leading zeros.
#[inline]
fn write_digits(mut number: i64, out: &mut [u8]) {
    for digit in out.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Returns the length. `None` outside the years 1 to 9999.
#[inline]
fn write_date(days: i64, out: &mut Buffer) -> Option<usize> {
    let (year, month, day) = calendar::date(days);
    if !(1..=9999).contains(&year) {
        return None;
    }
    out[..TIMESTAMP_LEN].copy_from_slice(b"0000-00-00 00:00:00");
    write_digits(year, &mut out[..4]);
    write_digits(month, &mut out[5..7]);
    write_digits(day, &mut out[8..DATE_LEN]);
    Some(DATE_LEN)
}

/// The same for microseconds since 2000. A fraction has no trailing zeros.
#[inline]
fn write_timestamp(time: i64, out: &mut Buffer) -> Option<usize> {
    write_date(time.div_euclid(MICROSECONDS_PER_DAY), out)?;
    let since_midnight = time.rem_euclid(MICROSECONDS_PER_DAY);
    let seconds = since_midnight / MICROSECONDS_PER_SECOND;
    write_digits(seconds / 3600, &mut out[11..13]);
    write_digits(seconds / 60 % 60, &mut out[14..16]);
    write_digits(seconds % 60, &mut out[17..TIMESTAMP_LEN]);

    out[TIMESTAMP_LEN] = b'.';
    let fraction = &mut out[TIMESTAMP_LEN + 1..][..FRACTION_DIGITS];
    write_digits(since_midnight % MICROSECONDS_PER_SECOND, fraction);
    let last_digit = fraction.iter().rposition(|digit| *digit != b'0');
    Some(last_digit.map_or(TIMESTAMP_LEN, |last| TIMESTAMP_LEN + 2 + last))
}
