//! PostgreSQL's arithmetic on intervals, with its rounding, infinities and overflow errors.

use crate::fmgr::function::call;
use crate::pg_sys::{self, Datum};

/// The microseconds, and a word with the days and months.
#[derive(Clone, Copy)]
pub struct IntervalValue(pub [i64; 2]);

macro_rules! operators {
    ($($operator:ident::$method:ident($other:ident: $type:ty): $function:ident($datum:expr),)*) => {$(
        impl std::ops::$operator<$type> for IntervalValue {
            type Output = Self;

            fn $method(self, $other: $type) -> Self {
                let operands = [self.0.as_ptr().into(), Datum::from($datum)];
                // SAFETY: two words have the layout of an interval, and the function takes these operands and returns one.
                Self(unsafe { *call(pg_sys::$function, operands).cast_mut_ptr() })
            }
        }
    )*};
}

operators! {
    Add::add(other: IntervalValue): F_INTERVAL_PL(other.0.as_ptr()),
    Sub::sub(other: IntervalValue): F_INTERVAL_MI(other.0.as_ptr()),
    Mul::mul(factor: f64): F_INTERVAL_MUL(factor.to_bits()),
    Div::div(divisor: f64): F_INTERVAL_DIV(divisor.to_bits()),
}
