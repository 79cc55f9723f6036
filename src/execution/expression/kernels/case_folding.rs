//! `lower` and `upper` of ASCII strings.

use super::{Arguments, Kernel, kernel};
use crate::execution::expression::datums::{VARLENA, owned_bytes};
use crate::pg::OidExt;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::types::varlena;
use orochi_kernels::batch::{Bytes, Values};

/// Strings that are stored this densely are converted as one buffer.
const MAX_BYTES_PER_ROW: usize = 256;

pub fn of_function(function: u32, collation: Oid) -> Option<Kernel> {
    match function {
        pg_sys::F_LOWER_TEXT if folds_like_ascii(collation) => {
            kernel(|arguments| fold(arguments, <[u8]>::make_ascii_lowercase))
        }
        pg_sys::F_UPPER_TEXT if folds_like_ascii(collation) => {
            kernel(|arguments| fold(arguments, <[u8]>::make_ascii_uppercase))
        }
        _ => None,
    }
}

/// Whether a collation maps the ASCII letters to each other in the usual way. Turkish does not.
pub fn folds_like_ascii(collation: Oid) -> bool {
    let ascii: Vec<u8> = (1..128).collect();
    // SAFETY: both functions take and return text, which lives in the current memory context.
    let call = |function: u32| unsafe {
        varlena::bytes(pg_sys::OidFunctionCall1Coll(function.into(), collation, varlena::value(&[&ascii])))
    };
    collation.is_valid()
        && call(pg_sys::F_LOWER_TEXT) == ascii.to_ascii_lowercase()
        && call(pg_sys::F_UPPER_TEXT) == ascii.to_ascii_uppercase()
}

/// Converts the first argument, and declines the rows that are not ASCII.
pub fn fold(arguments: &Arguments<'_>, convert: fn(&mut [u8])) -> Option<Values> {
    if let Some(bytes) = fold_buffer(arguments, convert) {
        return Some(Values::Bytes(bytes));
    }
    let (texts, mut buffer) = (arguments.strings(0)?, [0; 256]);
    arguments.map_strings(|row, output| {
        texts.get(row).chunks(buffer.len()).try_for_each(|chunk| {
            let copy = &mut buffer[..chunk.len()];
            copy.copy_from_slice(chunk);
            convert(copy);
            output.push(copy).filter(|()| chunk.is_ascii())
        })
    })
}

fn fold_buffer(arguments: &Arguments<'_>, convert: fn(&mut [u8])) -> Option<Bytes> {
    let bytes = arguments.columns[0].bytes().filter(|_| !arguments.columns[0].same)?;
    let (original, contents) = (bytes.memory.as_slice(), bytes.contents());
    if original.len() > arguments.rows.count() * MAX_BYTES_PER_ROW {
        return None;
    }
    let (mut buffer, is_ascii) = (original.to_vec(), original.is_ascii());
    convert(&mut buffer);
    let mut starts = vec![bytes.starts[bytes.entry(arguments.rows.at_or_after(0)?)]; arguments.len];
    for row in arguments.rows.iter() {
        let entry = bytes.entry(row);
        starts[row] = bytes.starts[entry];
        // Header bytes that look like letters were converted too.
        match starts[row] as usize {
            start if original[start] & 1 == 1 => buffer[start] = original[start],
            start => buffer[start..start + 4].copy_from_slice(&original[start..start + 4]),
        }
        if !is_ascii && !contents.get(entry).is_ascii() {
            arguments.decline::<()>(row);
        }
    }
    owned_bytes(&buffer, &starts, VARLENA).ok()
}
