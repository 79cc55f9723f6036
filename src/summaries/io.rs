//! Text and binary I/O of all summary types. Both carry the stored bytes, so no setting affects them and no digit is lost.

use super::call::{Call, Returned, export};
use crate::approx::invalid_value;
use crate::pg::catalog::Function;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo};
use crate::pg::types::varlena;
use orochi_sketches::bytes::Malformed;
use orochi_summaries::{Error, validate};
use std::ffi::c_char;

export!(summary_in, summary_recv, summary_out);

/// Reads a value with the corresponding function of `bytea`. The called function is named `TYPE_in` or `TYPE_recv`.
fn read(call: &Call, read_bytea: unsafe fn(FunctionCallInfo) -> Datum) -> Returned {
    // SAFETY: both functions are strict and take the same argument, and the result is a bytea.
    let (value, bytes) = unsafe {
        let value = read_bytea(call.frame().raw());
        (value, varlena::bytes(value))
    };
    let function = Function::get(call.frame().function());
    let type_name = function.name.split('_').next().unwrap_or_default();
    match validate(type_name, bytes) {
        Ok(()) => Ok(Some(value)),
        Err(Error::Malformed(cause)) => Err(invalid_value(type_name, Malformed(cause)).into()),
        Err(other) => Err(other.into()),
    }
}

fn summary_in(call: &Call) -> Returned {
    read(call, pg_sys::byteain)
}

fn summary_recv(call: &Call) -> Returned {
    read(call, pg_sys::bytearecv)
}

fn summary_out(call: &Call) -> Returned {
    let bytes = call.bytes(0).unwrap_or_default();
    // SAFETY: the zeroed allocation holds the prefix, two digits for each byte, and the terminator.
    unsafe {
        let text = pg_sys::palloc0(2 * bytes.len() + 3).cast::<c_char>();
        text.copy_from(c"\\x".as_ptr(), 2);
        pg_sys::hex_encode(bytes.as_ptr().cast(), bytes.len(), text.add(2));
        Ok(Some(text.into()))
    }
}
