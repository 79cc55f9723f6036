//! Linear interpolation between the rows on both sides of a gap.

use super::bounds::time_argument;
use crate::hypertable::interval::Unit;
use crate::hypertable::key::Kind;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::{catalog, compat, pg_sys};
use pgrx::datum::Internal;
use pgrx::prelude::*;

/// A time and the value at that time.
type Point = (i64, Datum);

/// The point in the argument `prev` or `next`.
///
/// # Safety
/// `record` must be a composite value.
unsafe fn looked_up(name: &str, record: Datum, types: [Oid; 2]) -> Option<Point> {
    // SAFETY: a composite value names its row type, whose fields are checked before they are read.
    unsafe {
        let record: pg_sys::HeapTupleHeader = pg_sys::pg_detoast_datum(record.cast_mut_ptr()).cast();
        let header = (*record).t_choice.t_datum;
        let fields = compat::attributes(pg_sys::lookup_rowtype_tupdesc_copy(header.datum_typeid, header.datum_typmod));
        let fields: Vec<_> = fields.iter().filter(|field| !field.attisdropped).collect();
        let found: Vec<_> = fields.iter().map(|field| catalog::base_type(field.atttypid)).collect();
        if found != types {
            let names = |types: &[Oid]| types.iter().map(|one| catalog::type_name(*one)).collect::<Vec<_>>().join(", ");
            OrochiError::OperationFailed {
                what: format!("argument \"{name}\" of interpolate must be a record of a time and a value"),
                sqlstate: PgSqlErrorCode::ERRCODE_DATATYPE_MISMATCH,
                detail: format!("Expected ({}), but got ({}).", names(&types), names(&found)),
                hint: Some("Cast the fields to the expected types."),
            }
            .raise();
        }
        let field = |index: usize| {
            let mut is_null = false;
            let value = pg_sys::GetAttributeByNum(record, fields[index].attnum, &mut is_null);
            (!is_null).then_some(value)
        };
        Some((Kind::of(types[0])?.tick(field(0)?), field(1)?))
    }
}

/// Rounds half away from zero; `None` on overflow.
fn weighted_integer(values: [i64; 2], weights: [i128; 2]) -> Option<i64> {
    let sum = weights[0].checked_mul(values[0].into())?.checked_add(weights[1].checked_mul(values[1].into())?)?;
    let total = weights[0] + weights[1];
    let rounding = if 2 * (sum % total).abs() >= total.abs() { sum.signum() * total.signum() } else { 0 };
    (sum / total + rounding).try_into().ok()
}

fn weighted_float([a, b]: [f64; 2], weights: [i128; 2]) -> f64 {
    let [of_a, of_b, total] = [weights[0], weights[1], weights[0] + weights[1]].map(|weight| weight as f64);
    match (a * of_a + b * of_b) / total {
        _ if a == b => a,
        mean if mean.is_finite() => mean,
        _ => a * (of_a / total) + b * (of_b / total),
    }
}

fn between(at: i64, (from, a): Point, (to, b): Point, r#type: Oid) -> Result<Datum, OrochiError> {
    let weights =
        if from == to { [1, 0] } else { [i128::from(to) - i128::from(at), i128::from(at) - i128::from(from)] };
    match (BuiltinType::of(r#type), Kind::of(r#type)) {
        (Some(BuiltinType::Float8), _) => {
            Ok(weighted_float([a, b].map(|value| f64::from_bits(value.value() as u64)), weights).to_bits().into())
        }
        (Some(BuiltinType::Float4), _) => {
            let mean = weighted_float([a, b].map(|value| f32::from_bits(value.value() as u32).into()), weights);
            Ok((mean as f32).to_bits().cast_signed().into())
        }
        (_, Some(kind)) if kind.unit() == Unit::Number => {
            // SAFETY: integers are passed by value.
            let mean = weighted_integer([a, b].map(|value| unsafe { kind.tick(value) }), weights);
            mean.filter(|mean| kind.limits().has(*mean)).map(Datum::from).ok_or_else(|| OrochiError::OutOfRange {
                what: format!("interpolated value is out of range for type {}", catalog::type_name(r#type)),
            })
        }
        _ => Err(OrochiError::Unsupported {
            what: "interpolate requires an integer or floating-point argument".into(),
            hint: None,
        }),
    }
}

fn interpolated(frame: Frame) -> Option<Datum> {
    let [(kind, at), (_, own), (_, next)] = [0, 1, 2].map(|number| time_argument(frame, number));
    if at == own {
        return frame.value(3);
    }
    let (at, types) = (at?, [0, 3].map(|number| frame.given(number).r#type));
    // SAFETY: these two arguments are declared as records.
    let lookup = |name, number| unsafe { looked_up(name, frame.value(number)?, types) };
    let (from, to) = match (own, next) {
        (None, _) => (lookup("prev", 5), lookup("next", 6)),
        (Some(later), _) if later > at => (lookup("prev", 5), own.zip(frame.value(3))),
        (_, None) => (own.zip(frame.value(3)), lookup("next", 6)),
        _ => (own.zip(frame.value(3)), next.zip(frame.value(4))),
    };
    let is_finite = |point: &Point| kind.limits().has(point.0);
    Some(between(at, from.filter(is_finite)?, to.filter(is_finite)?, types[1]).or_raise())
}

#[pg_extern(sql = false)]
fn gapfill_interpolate(frame: Frame) -> Internal {
    Internal::from(interpolated(frame))
}
