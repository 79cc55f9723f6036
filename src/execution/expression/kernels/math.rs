//! Functions and casts of integers, floats and booleans.

use super::{Kernel, kernel};
use crate::pg::pg_sys;
use orochi_kernels::batch::{
    FloatOp, Operand, Values, double, double_word, each, float_arithmetic, float4, float4_word,
};

pub fn of_function(function: u32) -> Option<Kernel> {
    match function {
        pg_sys::F_INT4ABS | pg_sys::F_ABS_INT4 => checked(|value| (value as i32).checked_abs().map(i64::from)),
        pg_sys::F_INT8ABS | pg_sys::F_ABS_INT8 => checked(i64::checked_abs),
        pg_sys::F_INT4UM => checked(|value| (value as i32).checked_neg().map(i64::from)),
        pg_sys::F_INT8UM => checked(i64::checked_neg),
        pg_sys::F_INT4_INT8 => checked(|value| i32::try_from(value).ok().map(i64::from)),
        pg_sys::F_INT4_FLOAT8 => to_integer(i32::MAX.into()),
        pg_sys::F_INT8_FLOAT8 => to_integer(9e18),
        pg_sys::F_FLOAT4_INT2 | pg_sys::F_FLOAT4_INT4 | pg_sys::F_FLOAT4_INT8 => {
            checked(|value| Some(float4_word(value as f32)))
        }
        pg_sys::F_FLOAT8ABS | pg_sys::F_ABS_FLOAT8 => total(f64::abs),
        pg_sys::F_FLOAT8UM => total(|value| -value),
        pg_sys::F_FLOOR_FLOAT8 => total(f64::floor),
        pg_sys::F_CEIL_FLOAT8 | pg_sys::F_CEILING_FLOAT8 => total(f64::ceil),
        pg_sys::F_ROUND_FLOAT8 => total(f64::round_ties_even),
        pg_sys::F_TRUNC_FLOAT8 => total(f64::trunc),
        pg_sys::F_DSQRT | pg_sys::F_SQRT_FLOAT8 => {
            checked(|word| (double(word) >= 0.0).then(|| double_word(double(word).sqrt())))
        }
        pg_sys::F_FLOAT48PL => mixed_precision(FloatOp::Add, 0),
        pg_sys::F_FLOAT48MI => mixed_precision(FloatOp::Subtract, 0),
        pg_sys::F_FLOAT48MUL => mixed_precision(FloatOp::Multiply, 0),
        pg_sys::F_FLOAT48DIV => mixed_precision(FloatOp::Divide, 0),
        pg_sys::F_FLOAT84PL => mixed_precision(FloatOp::Add, 1),
        pg_sys::F_FLOAT84MI => mixed_precision(FloatOp::Subtract, 1),
        pg_sys::F_FLOAT84MUL => mixed_precision(FloatOp::Multiply, 1),
        pg_sys::F_FLOAT84DIV => mixed_precision(FloatOp::Divide, 1),
        pg_sys::F_INT2AND | pg_sys::F_INT4AND | pg_sys::F_INT8AND => kernel(|arguments| {
            let (left, right) = (arguments.words(0)?, arguments.words(1)?);
            arguments.map_words(|row| Some(left.get(row) & right.get(row)))
        }),
        pg_sys::F_INT4_BOOL => kernel(|arguments| {
            let truth = arguments.columns[0].true_rows();
            arguments.map_words(|row| Some(truth.contains(row).into()))
        }),
        pg_sys::F_BOOLEQ | pg_sys::F_BOOLNE => kernel(move |arguments| {
            let (left, right) = (arguments.columns[0].true_rows(), arguments.columns[1].true_rows());
            let different = left.or(&right).and_not(&left.and(&right)).and(arguments.rows);
            Some(Values::Truth(if function == pg_sys::F_BOOLNE {
                different
            } else {
                arguments.rows.and_not(&different)
            }))
        }),
        _ => None,
    }
}

pub fn checked(compute: impl Fn(i64) -> Option<i64> + 'static) -> Option<Kernel> {
    kernel(move |arguments| arguments.map_argument(0, &compute))
}

/// For a function that cannot fail, and can therefore run on all rows with SIMD.
fn total(compute: impl Fn(f64) -> f64 + 'static) -> Option<Kernel> {
    kernel(move |arguments| {
        let Operand::Each(words) = arguments.words(0)? else { return None };
        Some(Values::Words(each(words, |word| double_word(compute(double(word)))).into()))
    })
}

fn to_integer(max: f64) -> Option<Kernel> {
    kernel(move |arguments| {
        let Operand::Each(words) = arguments.words(0)? else { return None };
        let rounded = each(words, |word| double_word(double(word).round_ties_even()));
        arguments.map_words(|row| (double(rounded[row]).abs() <= max).then(|| double(rounded[row]) as i64))
    })
}

/// `real` is the index of the operand of that type.
fn mixed_precision(op: FloatOp, real: usize) -> Option<Kernel> {
    kernel(move |arguments| {
        let mut operands = [arguments.words(0)?, arguments.words(1)?];
        let widened = arguments.map(|row| Some(double_word(float4(operands[real].get(row)).into())));
        operands[real] = Operand::Each(&widened);
        Some(Values::Words(float_arithmetic(op, false, operands[0], operands[1], arguments.rows).ok()?.into()))
    })
}
