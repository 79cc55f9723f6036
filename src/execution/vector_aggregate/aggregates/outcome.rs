//! Converts the results of aggregate kernels to datums.

use crate::execution::vector_aggregate::approximate::Approximate;
use crate::execution::vector_aggregate::server::copied;
use crate::execution::vector_aggregate::variance;
use crate::pg::pg_sys::{self, Datum, Oid};
use orochi_kernels::aggregate::Outcome;
use orochi_kernels::batch::{Kind, float4_word};

/// An outcome as a value of PostgreSQL's, in the current memory context; `None` for NULL.
///
/// # Safety
/// The outcome must be that of a call whose result has this kind.
pub unsafe fn datum(outcome: Outcome, kind: Kind, approximate: Option<&Approximate>) -> Option<Datum> {
    // SAFETY: the caller's promise; the functions are those of numerics.
    unsafe {
        Some(match outcome {
            Outcome::Null => return None,
            Outcome::Word(word) => Datum::from(word),
            Outcome::Double(value) if kind == Kind::Float4 => Datum::from(float4_word(value as f32)),
            Outcome::Double(value) => Datum::from(value.to_bits()),
            Outcome::Bytes(bytes) => copied(&bytes),
            Outcome::Sketch(sketch) => approximate?.result(sketch.map(|sketch| *sketch))?,
            Outcome::VarianceSums(spread) => variance::numeric(&spread),
            Outcome::NumericLiteral(text) => {
                let text = copied((text + "\0").as_bytes()).cast_mut_ptr();
                pg_sys::OidInputFunctionCall(Oid::from(pg_sys::F_NUMERIC_IN), text, pg_sys::InvalidOid, -1)
            }
            Outcome::Quotient(sum, count) => {
                let sum = copied(&sum);
                let count = pg_sys::OidFunctionCall1Coll(
                    Oid::from(pg_sys::F_NUMERIC_INT8),
                    pg_sys::InvalidOid,
                    Datum::from(count),
                );
                pg_sys::OidFunctionCall2Coll(Oid::from(pg_sys::F_NUMERIC_DIV), pg_sys::InvalidOid, sum, count)
            }
        })
    }
}
