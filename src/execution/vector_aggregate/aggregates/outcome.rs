//! Converts the results of aggregate kernels to datums.

use crate::execution::vector_aggregate::approximate::Approximate;
use crate::execution::vector_aggregate::server::copied;
use crate::execution::vector_aggregate::variance;
use crate::pg::pg_sys::Datum;
use crate::pg::types::numeric_value::Numeric;
use orochi_kernels::aggregate::Outcome;
use orochi_kernels::batch::{Kind, float4_word};
use std::ffi::CString;

/// An outcome as a value of PostgreSQL's, in the current memory context; `None` for NULL.
pub fn datum(outcome: Outcome, kind: Kind, approximate: Option<&Approximate>) -> Option<Datum> {
    Some(match outcome {
        Outcome::Null => return None,
        Outcome::Word(word) => Datum::from(word),
        Outcome::Double(value) if kind == Kind::Float4 => Datum::from(float4_word(value as f32)),
        Outcome::Double(value) => Datum::from(value.to_bits()),
        Outcome::Bytes(bytes) => copied(&bytes),
        Outcome::Sketch(sketch) => approximate?.result(sketch.map(|sketch| *sketch))?,
        Outcome::VarianceSums(spread) => variance::numeric(&spread),
        Outcome::NumericLiteral(text) => Numeric::parse(&CString::new(text).unwrap_or_default()).datum(),
        Outcome::Quotient(sum, count) => {
            // SAFETY: the kernel has rendered the sum as a numeric.
            (unsafe { Numeric::from_image(&sum) } / Numeric::from_integer(count as i64)).datum()
        }
    })
}
