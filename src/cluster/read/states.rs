//! Aggregates that other nodes compute for their rows: what they are asked for, and how PostgreSQL's states are made of it, which are then combined here.
//!
//! Only PostgreSQL's own, with a state that is a value, or the count and the sum of exact numbers.

use super::conditions::Writer;
use crate::pg::compat::pointers;
use pgrx::pg_sys::*;
use std::string::String;

/// How a state comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// As text of its type.
    Value,
    /// As a count and a sum, of integers.
    Integers,
    /// The same of numerics.
    Numerics,
}

impl Form {
    pub fn code(self) -> i32 {
        self as i32
    }

    pub fn of(code: i32) -> Self {
        match code {
            1 => Self::Integers,
            2 => Self::Numerics,
            _ => Self::Value,
        }
    }

    /// How many columns of an answer it takes.
    pub fn columns(self) -> usize {
        if self == Self::Value { 1 } else { 2 }
    }
}

/// What to ask for a call of an aggregate, if other nodes can compute it.
///
/// # Safety
/// `call` must be a call of the query whose conditions `writer` writes.
pub unsafe fn asked(call: *mut Aggref, writer: &mut Writer) -> Option<(String, Form)> {
    // SAFETY: the caller's promise.
    unsafe {
        let call = &*call;
        if !call.aggdistinct.is_null() || !call.aggorder.is_null() || !call.aggdirectargs.is_null() || call.aggvariadic
        {
            return None;
        }
        let filter = match call.aggfilter.is_null() {
            true => String::new(),
            false => format!(" FILTER (WHERE {})", writer.write_expression(call.aggfilter.cast())?),
        };
        let argument = match pointers::<TargetEntry>(call.args).as_slice() {
            [] => None,
            [argument] => {
                let argument = (**argument).expr.cast::<Node>();
                // There the collation is that of the argument.
                if call.inputcollid != InvalidOid && call.inputcollid != exprCollation(argument) {
                    return None;
                }
                Some(writer.write_expression(argument)?)
            }
            _ => return None,
        };
        let function = |name: &str| {
            let argument = argument.as_deref().unwrap_or("*");
            format!("pg_catalog.{name}({argument}){filter}")
        };
        let pair = || format!("{}, {}", function("count"), function("sum"));
        Some(match call.aggfnoid.to_u32() {
            2147 | 2803 => (function("count"), Form::Value),
            // sum(smallint), sum(integer), sum(real), sum(double precision)
            2108..=2111 => (function("sum"), Form::Value),
            // of numbers, dates and times, text and char(n)
            2115..=2117 | 2119 | 2120 | 2122..=2124 | 2126..=2130 | 2244 => (function("max"), Form::Value),
            2131..=2133 | 2135 | 2136 | 2138..=2140 | 2142..=2146 | 2245 => (function("min"), Form::Value),
            // avg(integer), avg(smallint)
            2101 | 2102 => (format!("ARRAY[{}, COALESCE({}, 0)]", function("count"), function("sum")), Form::Value),
            // avg(real), avg(double precision), which have no use for the squares in their state
            2104 | 2105 => {
                let sum = format!("pg_catalog.sum(({})::pg_catalog.float8){filter}", argument.as_deref()?);
                (format!("ARRAY[{}, COALESCE({sum}, 0), 0]", function("count")), Form::Value)
            }
            // bool_and, every; bool_or
            2517 | 2519 => (function("bool_and"), Form::Value),
            2518 => (function("bool_or"), Form::Value),
            // sum(bigint), avg(bigint)
            2100 | 2107 => (pair(), Form::Integers),
            // avg(numeric), sum(numeric)
            2103 | 2114 => (pair(), Form::Numerics),
            _ => return None,
        })
    }
}

/// The state of `sum` and `avg` of exact numbers, as PostgreSQL passes it from process to process, made of a count and the sum as `numeric_send` writes it.
pub fn state(form: Form, count: i64, sum: &[u8]) -> Option<Vec<u8>> {
    const SPECIAL: [i32; 3] = [0xC000, 0xD000, 0xF000]; // NaN, infinity, -infinity
    let word = |place: usize| Some(i16::from_be_bytes(*sum.get(place * 2..)?.first_chunk()?));
    let (digits, weight, sign, scale) = (word(0)?, word(1)?, i32::from(word(2)?.cast_unsigned()), word(3)?);
    let special = SPECIAL.map(|kind| i64::from(kind == sign));
    let is_number = special == [0; 3];
    let sign = if is_number { sign } else { 0 };
    let mut state = Vec::with_capacity(sum.len() + 64);
    state.extend(if is_number { count } else { 0 }.to_be_bytes());
    for field in [i32::from(digits), i32::from(weight), sign, i32::from(scale)] {
        state.extend(field.to_be_bytes());
    }
    state.extend(sum.get(8..)?);
    if form == Form::Numerics {
        state.extend(i32::from(scale).to_be_bytes());
        state.extend(count.to_be_bytes());
        special.iter().for_each(|count| state.extend(count.to_be_bytes()));
    }
    Some(state)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn sums_become_states() {
        // -0.05: one digit, 500, with weight -1, negative, two places
        let sum = [0, 1, 0xFF, 0xFF, 0x40, 0, 0, 2, 0x01, 0xF4];
        let short = [0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1, 0xFF, 0xFF, 0xFF, 0xFF, 0, 0, 0x40, 0, 0, 0, 0, 2, 0x01, 0xF4];
        assert_eq!(state(Form::Integers, 7, &sum).unwrap(), short);
        let long = state(Form::Numerics, 7, &sum).unwrap();
        assert_eq!((&long[..short.len()], long.len()), (&short[..], short.len() + 36));
        let nan = state(Form::Numerics, 7, &[0, 0, 0, 0, 0xC0, 0, 0, 0]).unwrap();
        assert_eq!((nan[7], nan[nan.len() - 17]), (0, 1));
        assert_eq!(state(Form::Integers, 7, &sum[..5]), None);
    }
}
