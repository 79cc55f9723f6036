//! Numeric division, rounding, roots, logarithms and casts, and arithmetic that exceeds 64 bits.
//!
//! Results that do not fit `Decimals` pass between these kernels *packed*, as two words per row. Other consumers get them [`unpacked`].

use super::{Arguments, Kernel, kernel};
use crate::execution::expression::datums::{VARLENA, owned_bytes};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use orochi_encoding::{Decimal, Selection};
use orochi_kernels::aggregate::SUMMAND_HEADER;
use orochi_kernels::batch::{
    Bytes, Column, Comparison, Decimals, Kind, Operand, Values, compare_words, double, double_word, each, float4,
};
use orochi_kernels::wide::{QUOTIENT_DIGITS, Rounding, ScaledNumerics, StoredNumerics, Wide, power};
use std::rc::Rc;

/// PostgreSQL rounds a quotient to at least 16 digits. For a smaller dividend, that cannot move it onto or across a half or a whole number.
const MAX_EXACT_DIVIDEND: u64 = 10u64.pow(16);

/// A numeric argument in any representation.
pub enum Numerics<'a> {
    Uniform(Operand<'a>, i32),
    Mixed(&'a Decimals),
    Packed(&'a [[i64; 2]]),
    Stored(ScaledNumerics, &'a Bytes),
    Constant(Wide),
}

impl<'a> Numerics<'a> {
    pub fn of(arguments: &Arguments<'a>, index: usize) -> Option<Self> {
        let column = arguments.columns.get(index)?;
        let numerics = match &column.values {
            Values::Decimals(decimals) if decimals.shown.is_some() => Self::Mixed(decimals),
            Values::Decimals(decimals) => Self::Uniform(column.decimals()?.1, decimals.scale.into()),
            Values::Words(words) => Self::Packed(words.as_chunks().0),
            Values::Bytes(bytes) if column.same => Self::Constant(Wide::parse(bytes.value(bytes.entry(0)))?),
            Values::Bytes(bytes) => Self::Stored(StoredNumerics::read(column, arguments.rows)?.decode(), bytes),
            Values::Truth(_) => return None,
        };
        Some(if column.same { Self::Constant(numerics.get(0)?) } else { numerics })
    }

    #[inline(always)]
    pub fn get(&self, row: usize) -> Option<Wide> {
        Some(match self {
            Self::Uniform(integers, scale) => Wide { value: integers.get(row).into(), scale: *scale },
            Self::Mixed(decimals) => {
                let Decimal { value, scale } = decimals.decimal(row);
                Wide { value: value.into(), scale: scale.into() }
            }
            Self::Packed(words) => Wide::unpack(words[row]),
            Self::Stored(decoded, bytes) => match decoded.get(row) {
                Some(value) => value,
                None => Wide::parse(bytes.value(bytes.entry(row)))?,
            },
            Self::Constant(value) => *value,
        })
    }
}

impl Arguments<'_> {
    #[inline]
    pub fn map_numerics(&self, mut compute: impl FnMut(usize) -> Option<Wide>) -> Option<Values> {
        let mut packed = vec![[0; 2]; self.len];
        for row in self.rows.iter() {
            // `Self::map` would merge both cases in memory, and stall on copying two words as one.
            match compute(row).and_then(Wide::pack) {
                Some([low, high]) => (packed[row][0], packed[row][1]) = (low, high),
                None => self.decline(row),
            }
        }
        Some(self.narrowed(&packed).map_or_else(|| Values::Words(packed.into_flattened().into()), Values::Decimals))
    }

    fn narrowed(&self, packed: &[[i64; 2]]) -> Option<Decimals> {
        let (mut integers, mut scales) = (vec![0; self.len], vec![0; self.len]);
        for row in self.rows.iter() {
            let Wide { value, scale } = Wide::unpack(packed[row]);
            (integers[row], scales[row]) = (i64::try_from(value).ok()?, scale as u8);
        }
        Decimals::from_scales(integers, scales, self.rows)
    }
}

/// Converts packed numerics to PostgreSQL's format. Other columns are returned as they are.
pub fn unpacked(column: Rc<Column>, kind: Kind) -> Result<Rc<Column>, OrochiError> {
    let (Kind::Numeric, Values::Words(words)) = (kind, &column.values) else { return Ok(column) };
    let mut images = vec![[0u16; 16]; words.len() / 2];
    images.iter_mut().zip(words.as_chunks().0).for_each(|(image, packed)| Wide::unpack(*packed).render(image));
    let starts: Vec<u32> = (0..images.len() as u32).map(|row| row * 32).collect();
    let values = Values::Bytes(owned_bytes(bytemuck::cast_slice(&images), &starts, VARLENA)?);
    Ok(Rc::new(Column { values, nulls: column.nulls, same: column.same }))
}

/// Like [`unpacked`], for `sum` and `avg`, which would only convert the digits back.
pub fn summands(column: Rc<Column>, kind: Kind) -> Result<Rc<Column>, OrochiError> {
    let (Kind::Numeric, Values::Words(words)) = (kind, &column.values) else { return Ok(column) };
    let images: Vec<[i64; 3]> = words.as_chunks().0.iter().map(|[low, high]| [SUMMAND_HEADER, *low, *high]).collect();
    let starts: Vec<u32> = (0..images.len() as u32).map(|row| row * 24).collect();
    let values = Values::Bytes(owned_bytes(bytemuck::cast_slice(&images), &starts, VARLENA)?);
    Ok(Rc::new(Column { values, nulls: column.nulls, same: column.same }))
}

/// All of these accept packed arguments.
pub fn of_function(function: u32) -> Option<Kernel> {
    match function {
        pg_sys::F_NUMERIC_ADD => binary(|a, b| a.aligned(b, i128::checked_add)),
        pg_sys::F_NUMERIC_SUB => binary(|a, b| a.aligned(b, i128::checked_sub)),
        pg_sys::F_NUMERIC_MUL => binary(Wide::multiply),
        pg_sys::F_NUMERIC_DIV => {
            let mut general = binary(Wide::divide)?;
            kernel(move |arguments| divide_decimals(arguments).or_else(|| general(arguments)))
        }
        pg_sys::F_NUMERIC_MOD | pg_sys::F_MOD_NUMERIC_NUMERIC => binary(|a, b| a.aligned(b, i128::checked_rem)),
        pg_sys::F_NUMERIC_ABS | pg_sys::F_ABS_NUMERIC => unary(|a| Some(Wide { value: a.value.abs(), ..a })),
        pg_sys::F_NUMERIC_UMINUS => unary(|a| Some(Wide { value: -a.value, ..a })),
        pg_sys::F_SIGN_NUMERIC => unary(|a| Some(Wide { value: a.value.signum(), scale: 0 })),
        pg_sys::F_NUMERIC_SQRT | pg_sys::F_SQRT_NUMERIC => unary(Wide::sqrt),
        pg_sys::F_NUMERIC_LN | pg_sys::F_LN_NUMERIC => unary(Wide::ln),
        pg_sys::F_NUMERIC_LT => compare(Comparison::Less),
        pg_sys::F_NUMERIC_LE => compare(Comparison::LessOrEqual),
        pg_sys::F_NUMERIC_EQ => compare(Comparison::Equal),
        pg_sys::F_NUMERIC_NE => compare(Comparison::NotEqual),
        pg_sys::F_NUMERIC_GE => compare(Comparison::GreaterOrEqual),
        pg_sys::F_NUMERIC_GT => compare(Comparison::Greater),
        pg_sys::F_FLOAT8_NUMERIC => kernel(|arguments| {
            let values = ignoring_display_scale(arguments, 0)?;
            arguments.map_words(|row| values.get(row)?.to_float().map(double_word))
        }),
        pg_sys::F_NUMERIC_FLOAT8 | pg_sys::F_NUMERIC_FLOAT4 => kernel(move |arguments| {
            let floats = arguments.words(0)?;
            arguments.map_numerics(|row| match function {
                pg_sys::F_NUMERIC_FLOAT8 => Wide::from_float(double(floats.get(row)), f64::DIGITS as i32),
                _ => Wide::from_float(float4(floats.get(row)).into(), f32::DIGITS as i32),
            })
        }),
        pg_sys::F_WIDTH_BUCKET_NUMERIC_NUMERIC_NUMERIC_INT4 => kernel(width_bucket),
        _ => rounding(function, false),
    }
}

/// Saves a division per row where only the values matter.
fn ignoring_display_scale<'a>(arguments: &Arguments<'a>, index: usize) -> Option<Numerics<'a>> {
    match arguments.columns.get(index)?.decimals() {
        Some((decimals, integers)) => Some(Numerics::Uniform(integers, decimals.scale.into())),
        None => Numerics::of(arguments, index),
    }
}

fn unary(apply: impl Fn(Wide) -> Option<Wide> + 'static) -> Option<Kernel> {
    kernel(move |arguments| {
        let values = Numerics::of(arguments, 0)?;
        arguments.map_numerics(|row| apply(values.get(row)?))
    })
}

fn binary(apply: impl Fn(Wide, Wide) -> Option<Wide> + 'static) -> Option<Kernel> {
    kernel(move |arguments| {
        let (left, right) = (Numerics::of(arguments, 0)?, Numerics::of(arguments, 1)?);
        arguments.map_numerics(|row| apply(left.get(row)?, right.get(row)?))
    })
}

/// The weight of each value's first base-10,000 digit in the upper half of a word, and that digit in the lower. `None` for magnitudes from 2^51.
fn leading_digits(decimals: &Decimals) -> Option<Vec<i64>> {
    const MAGIC: f64 = (1u64 << 52) as f64;
    let (low, high) = decimals.bounds();
    if low.unsigned_abs().max(high.unsigned_abs()) >= 1 << 51 {
        return None;
    }
    let (padding, fraction) = (power(-i32::from(decimals.scale) & 3)? as f64, i64::from(decimals.scale.div_ceil(4)));
    let units = [1e4, 1e8, 1e12, 1e16].map(|unit| unit / padding);
    // Floats hold these integers exactly, and unlike them have a SIMD division.
    Some(each(&decimals.integers, |integer| {
        let magnitude = f64::from_bits(integer.unsigned_abs() | MAGIC.to_bits()) - MAGIC;
        let (mut weight, mut divisor) = (fraction.wrapping_neg(), 1.0);
        for unit in units {
            weight = weight.wrapping_add(i64::from(magnitude >= unit));
            divisor = if magnitude >= unit { unit } else { divisor };
        }
        let digit = if magnitude < units[0] { magnitude * padding } else { (magnitude / divisor).floor() };
        if integer == 0 { 0 } else { weight << 32 | double_word(digit + MAGIC) & 0xffff }
    }))
}

/// [`Wide::divide`] for operands that fit 64 bits.
fn divide_decimals(arguments: &Arguments<'_>) -> Option<Values> {
    let (left, right) = (&arguments.columns[0], &arguments.columns[1]);
    let ((dividends, left_values), (divisors, right_values)) = (left.decimals()?, right.decimals()?);
    let (left_digits, right_digits) = (leading_digits(dividends)?, leading_digits(divisors)?);
    let (min_scale, shift) =
        (i32::from(dividends.scale.max(divisors.scale)), i32::from(divisors.scale) - i32::from(dividends.scale));
    let is_uniform = dividends.shown.is_none() && divisors.shown.is_none();
    arguments.map_numerics(|row| {
        // The subtraction borrows from the weights unless the dividend's digit is greater.
        let weight = (left_digits[left.place(row)] - right_digits[right.place(row)] - 1) >> 32;
        let scale =
            Some(QUOTIENT_DIGITS - 4 * weight as i32).filter(|scale| is_uniform || *scale >= min_scale)?.max(min_scale);
        let (dividend, divisor) = (left_values.get(row), right_values.get(row));
        let scaled =
            power(scale + shift)?.checked_mul(dividend.unsigned_abs().into()).filter(|scaled| scaled >> 126 == 0)?;
        let magnitude =
            (scaled + u128::from(divisor.unsigned_abs() / 2)).checked_div(divisor.unsigned_abs().into())? as i128;
        Some(Wide { value: if dividend ^ divisor < 0 { -magnitude } else { magnitude }, scale })
    })
}

fn compare(comparison: Comparison) -> Option<Kernel> {
    kernel(move |arguments| {
        let (passing, undecided) = compare_keys(comparison, arguments).unwrap_or((Selection::none(), *arguments.rows));
        if undecided.is_empty() {
            return Some(Values::Truth(passing));
        }
        let remaining = Arguments::new(arguments.columns, &undecided, arguments.len);
        let (left, right) = (ignoring_display_scale(&remaining, 0)?, ignoring_display_scale(&remaining, 1)?);
        let difference = |row| left.get(row)?.aligned(right.get(row)?, i128::checked_sub);
        let holds = |row| match difference(row) {
            Some(difference) => comparison.holds(difference.value.cmp(&0)),
            None => arguments.decline(row),
        };
        Some(Values::Truth(passing.or(&undecided.filter(holds))))
    })
}

/// Compares stored numerics with each other or a constant by their abbreviated keys. Returns the rows that pass, and those that remain undecided.
fn compare_keys(comparison: Comparison, arguments: &Arguments<'_>) -> Option<(Selection, Selection)> {
    if !arguments.columns.iter().all(|column| column.same || column.bytes().is_some()) {
        return None;
    }
    let len = arguments.rows.before(arguments.len)? + 1;
    let keys_of = |index: usize| match &arguments.columns[index] {
        column if column.same => Some(vec![Numerics::of(arguments, index)?.get(0)?.order_key()]),
        column => Some(StoredNumerics::read(column, arguments.rows)?.order_keys()),
    };
    let (left, right) = (keys_of(0)?, keys_of(1)?);
    let (left, right) = (arguments.columns[0].operand(&left), arguments.columns[1].operand(&right));
    let by_keys = |comparison| compare_words(comparison, left, right, len);
    let tied = by_keys(Comparison::Equal).filter(|row| left.get(row) & 1 == 1);
    let readable = StoredNumerics::readable_rows(left, len).and(&StoredNumerics::readable_rows(right, len));
    let decided = arguments.rows.and_not(&tied).and(&readable);
    Some((by_keys(comparison).and(&decided), arguments.rows.and_not(&decided)))
}

fn width_bucket(arguments: &Arguments<'_>) -> Option<Values> {
    let bound = |index| Numerics::of(arguments, index).filter(|_| arguments.columns[index].same)?.get(0);
    let (values, low, high) = (ignoring_display_scale(arguments, 0)?, bound(1)?, bound(2)?);
    let count = arguments.constant_word(3).filter(|count| (1..i32::MAX.into()).contains(count))?;
    let range = high.aligned(low, i128::checked_sub).filter(|range| range.value > 0)?;
    let bucket = |offset: i128, range: i128| {
        let bucket = match (i64::try_from(offset).ok()?, i64::try_from(range).ok()?) {
            (..0, _) => 0,
            (offset, range) if offset >= range => count + 1,
            (offset, range) => {
                offset.checked_mul(count).filter(|product| *product < MAX_EXACT_DIVIDEND as i64)? / range + 1
            }
        };
        Some(bucket.into())
    };
    arguments
        .map_words(|row| Some(values.get(row)?.aligned(low, i128::checked_sub)?.aligned(range, bucket)?.value as i64))
}

/// Functions that round to a fixed scale. If `is_quotient`, a dividend and a divisor replace the first argument.
pub fn rounding(function: u32, is_quotient: bool) -> Option<Kernel> {
    let (rounding, max_integer) = match function {
        pg_sys::F_ROUND_NUMERIC_INT4 | pg_sys::F_ROUND_NUMERIC | pg_sys::F_NUMERIC_NUMERIC_INT4 => {
            (Rounding::Nearest, None)
        }
        pg_sys::F_TRUNC_NUMERIC_INT4 | pg_sys::F_TRUNC_NUMERIC => (Rounding::TowardZero, None),
        pg_sys::F_FLOOR_NUMERIC => (Rounding::Floor, None),
        pg_sys::F_CEIL_NUMERIC | pg_sys::F_CEILING_NUMERIC => (Rounding::Ceiling, None),
        pg_sys::F_INT2_NUMERIC => (Rounding::Nearest, Some(i16::MAX as u64)),
        pg_sys::F_INT4_NUMERIC => (Rounding::Nearest, Some(i32::MAX as u64)),
        pg_sys::F_INT8_NUMERIC => (Rounding::Nearest, Some(i64::MAX as u64)),
        _ => return None,
    };
    kernel(move |arguments| {
        if let Some(max) = max_integer {
            return Some(Values::Words(round(arguments, is_quotient, rounding, 0, max)?.into()));
        }
        let last = 1 + usize::from(is_quotient);
        let (precision, scale) = match if last < arguments.columns.len() { arguments.constant_word(last)? } else { 0 } {
            typmod if function == pg_sys::F_NUMERIC_NUMERIC_INT4 => ((typmod - 4) >> 16, (typmod - 4) & 0xffff),
            scale => (18, scale),
        };
        let scale = Some(scale as i32).filter(|scale| (-9..=18).contains(scale))?;
        // A decimal must still fit when it is padded to a multiple of four places.
        let padding = if scale < 0 { -scale } else { -scale & 3 };
        let max = power((precision as i32).min(18 - padding))? as u64 - 1;
        let mut integers = round(arguments, is_quotient, rounding, scale, max)?;
        if let Some(unit @ 10..) = power(-scale) {
            integers.iter_mut().for_each(|integer| *integer *= unit as i64);
        }
        Some(Values::Decimals(Decimals::new(integers, scale.max(0) as u8)))
    })
}

/// The integers at `scale`. Declines those whose magnitude exceeds `max`.
fn round(arguments: &Arguments<'_>, is_quotient: bool, rounding: Rounding, scale: i32, max: u64) -> Option<Vec<i64>> {
    let values = Numerics::of(arguments, 0)?;
    let divisors = if is_quotient { Some(Numerics::of(arguments, 1)?) } else { None };
    let wide = |row| {
        let value = match &divisors {
            Some(divisors) => values.get(row)?.divide(divisors.get(row)?)?,
            None => values.get(row)?,
        };
        i64::try_from(value.rounded(scale, rounding)?).ok().filter(|integer| integer.unsigned_abs() <= max)
    };
    let narrow = || {
        let operand =
            |index: usize| arguments.columns[index].decimals().map(|(all, integers)| (integers, i32::from(all.scale)));
        let ((left, left_scale), (right, right_scale)) =
            (operand(0)?, if is_quotient { operand(1)? } else { (Operand::Same(1), 0) });
        let factor = |exponent: i32| u64::try_from(power(exponent.max(0))?).ok();
        let exponent = scale - left_scale + right_scale;
        let (left_factor, right_factor) = (factor(exponent)?, factor(-exponent)?);
        let (max_left, max_right) = (MAX_EXACT_DIVIDEND / left_factor, i64::MAX as u64 / right_factor);
        Some(arguments.map(|row| {
            let (left, right) = (left.get(row), right.get(row));
            if left.unsigned_abs() >= max_left || !(1..max_right).contains(&right.unsigned_abs()) {
                return wide(row);
            }
            let (divisor, is_negative) = (right.unsigned_abs() * right_factor, left ^ right < 0);
            let magnitude =
                (left.unsigned_abs() * left_factor + rounding.bias(is_negative, divisor.into()) as u64) / divisor;
            (magnitude <= max).then_some(if is_negative { -(magnitude as i64) } else { magnitude as i64 })
        }))
    };
    Some(narrow().unwrap_or_else(|| arguments.map(wide)))
}
