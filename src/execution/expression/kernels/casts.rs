//! I/O casts between numbers and text.

use super::numerics::Numerics;
use super::wide::Wide;
use super::{Kernel, kernel};
use crate::pg::pg_sys::{FLOAT8OID, INT2OID, INT4OID, INT8OID, NUMERICOID, Oid, TEXTOID, VARCHAROID};
use orochi_kernels::batch::double_word;

pub fn between(source: Oid, target: Oid) -> Option<Kernel> {
    match (source, target) {
        (INT2OID | INT4OID | INT8OID, TEXTOID | VARCHAROID) => kernel(|arguments| {
            let (integers, mut buffer) = (arguments.words(0)?, itoa::Buffer::new());
            arguments.map_strings(|row, output| output.push(buffer.format(integers.get(row)).as_bytes()))
        }),
        (NUMERICOID, TEXTOID | VARCHAROID) => kernel(|arguments| {
            let values = Numerics::of(arguments, 0)?;
            arguments.map_strings(|row, output| values.get(row)?.write_text(output))
        }),
        (TEXTOID | VARCHAROID, INT2OID) => to_integer(i16::MAX.into()),
        (TEXTOID | VARCHAROID, INT4OID) => to_integer(i32::MAX.into()),
        (TEXTOID | VARCHAROID, INT8OID) => to_integer(i64::MAX.into()),
        (TEXTOID | VARCHAROID, NUMERICOID) => kernel(|arguments| {
            let texts = arguments.strings(0)?;
            arguments.map_numerics(|row| Wide::from_text(texts.get(row)))
        }),
        (TEXTOID | VARCHAROID, FLOAT8OID) => kernel(|arguments| {
            let texts = arguments.strings(0)?;
            arguments.map_words(|row| {
                let text = texts.get(row);
                let float = Wide::from_text(text)?.to_float()?;
                // Unlike a numeric, a float keeps the sign of zero.
                Some(double_word(if text[0] == b'-' { -float.abs() } else { float }))
            })
        }),
        _ => None,
    }
}

fn to_integer(max: i128) -> Option<Kernel> {
    kernel(move |arguments| {
        let texts = arguments.strings(0)?;
        arguments.map_words(|row| {
            let Wide { value, scale } = Wide::from_text(texts.get(row))?;
            (scale == 0 && value.abs() <= max).then_some(value as i64)
        })
    })
}
