//! Typed arguments of the SQL functions on vectors, borrowed from the detoasted value for the duration of the call.

use super::stored::{self, corrupted};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Datum;
use crate::pg::types::array::FlatArray;
use crate::pg::types::varlena;
use orochi_vectors::element::Element;
use orochi_vectors::sparse::Sparse;
use pgrx::callconv::{Arg, ArgAbi};
use pgrx::prelude::*;

/// A `vector`, `halfvec`, `sparsevec` or `bit` argument of a STRICT function. Each accessor checks the layout.
#[derive(Clone, Copy)]
pub struct Value<'call>(&'call [u8]);

// The functions are declared by hand, so pgrx never emits these type names.
pgrx::impl_sql_translatable!(Value<'_>, "bytea");
pgrx::impl_sql_translatable!(NumberArray, "double precision[]");

fn datum(arg: Arg) -> Datum {
    // SAFETY: any argument can be read as a plain datum.
    let datum = unsafe { arg.unbox_arg_using_from_datum::<Datum>() };
    datum.unwrap_or_else(|| OrochiError::NullArgument { argument: "a vector".into() }.raise())
}

// SAFETY: only arguments of varlena types are unboxed as `Value`.
unsafe impl<'call> ArgAbi<'call> for Value<'call> {
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'call>) -> Self {
        // SAFETY: the datum is not NULL, and a detoasted copy lives in the call's memory context.
        Self(unsafe { varlena::bytes(datum(arg)) })
    }
}

impl<'call> Value<'call> {
    pub fn dense<E: Element>(self) -> &'call [E] {
        stored::elements(self.0)
    }

    pub fn sparse(self) -> Sparse<'call> {
        Sparse::from_bytes(self.0).unwrap_or_else(|| corrupted("sparsevec"))
    }

    /// The length in bits, and the packed bits.
    pub fn bits(self) -> (usize, &'call [u8]) {
        orochi_vectors::bits::split(self.0).unwrap_or_else(|| corrupted("bit"))
    }
}

/// An `integer[]`, `real[]`, `double precision[]` or `numeric[]` argument of a STRICT function: one-dimensional and without NULLs.
pub struct NumberArray(pub Vec<f64>);

// SAFETY: only array arguments are unboxed as `NumberArray`.
unsafe impl<'call> ArgAbi<'call> for NumberArray {
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'call>) -> Self {
        fn convert<T>(elements: Option<Vec<Option<T>>>, number: fn(T) -> f64) -> Option<Vec<f64>> {
            elements?.into_iter().map(|element| element.map(number)).collect()
        }
        // SAFETY: the datum is not NULL, and the elements are read as the type that the array's header names.
        let numbers = unsafe {
            let array = FlatArray::from_datum(datum(arg));
            let datum = array.datum();
            match BuiltinType::of(array.element_type()).filter(|_| array.dimensions().len() <= 1) {
                Some(BuiltinType::Int4) => convert::<i32>(FromDatum::from_datum(datum, false), f64::from),
                Some(BuiltinType::Float4) => convert::<f32>(FromDatum::from_datum(datum, false), f64::from),
                Some(BuiltinType::Float8) => convert::<f64>(FromDatum::from_datum(datum, false), f64::from),
                Some(BuiltinType::Numeric) => convert::<AnyNumeric>(FromDatum::from_datum(datum, false), from_numeric),
                _ => OrochiError::InvalidData { what: "expected a one-dimensional array of numbers".into() }.raise(),
            }
        };
        Self(numbers.unwrap_or_else(|| OrochiError::NullArgument { argument: "an element of a vector".into() }.raise()))
    }
}

fn from_numeric(number: AnyNumeric) -> f64 {
    let parsed = stored::checked(orochi_vectors::text::parse_number("real", &number.to_string()));
    parsed.map_or(f64::NAN, f64::from)
}
