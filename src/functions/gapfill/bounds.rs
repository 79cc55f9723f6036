//! The range to fill: from the arguments `start` and `finish`, or else from the predicates on the bucketed time.

use super::marker::{BucketCall, unaliased};
use crate::hypertable::interval::Unit;
use crate::hypertable::key::Kind;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::memory::stack;
use crate::pg::node::build::{self, Strategy};
use crate::pg::node::{JoinKind, NodeRef, Ref, child, children};
use crate::pg::pg_sys::{FromExpr, JoinExpr, MinMaxOp, Oid, Query};
use pgrx::prelude::*;

/// Expressions for the first and the last time of the range.
pub fn range(query: Ref<Query>, call: BucketCall) -> Result<[NodeRef; 2], OrochiError> {
    let arguments = [
        ("bucket_width", Some(call.width)),
        ("timezone", call.zone),
        ("start", Some(call.start)),
        ("finish", Some(call.finish)),
    ];
    if let Some((name, _)) = arguments.iter().find(|(_, value)| value.is_some_and(|value| !value.is_row_independent()))
    {
        return Err(OrochiError::Unsupported {
            what: format!("argument \"{name}\" of time_bucket_gapfill must be the same for all rows"),
            hint: Some(
                "Use constants, parameters, stable functions, uncorrelated subqueries or columns of an outer query.",
            ),
        });
    }
    let r#type = call.time.result_type();
    let plain = |node: NodeRef| unaliased(query, node.without_implicit_casts());
    let is_time = |operand| plain(operand).equals(plain(call.time)).then_some(());
    let conditions = child!(query.jointree).into_iter().flat_map(filters);
    let comparisons: Vec<_> = conditions
        .filter_map(|condition| Strategy::of(condition, is_time))
        .filter(|(.., value)| value.is_row_independent())
        .collect();
    let side = |name: &str, given: NodeRef, given_as, [closed, open]: [Strategy; 2], tightest| {
        let inferred = comparisons.iter().filter_map(|&((), strategy, value)| {
            let strategy = if strategy == Strategy::Equal { closed } else { strategy };
            [closed, open].contains(&strategy).then(|| inclusive(r#type, strategy, value))?
        });
        let inferred = inferred.reduce(|one, other| build::min_max(tightest, [one, other]));
        let given = inclusive(r#type, given_as, given).filter(|_| !given.is_null_constant());
        given.into_iter().chain(inferred).reduce(|one, other| build::coalesce([one, other])).ok_or_else(|| {
            OrochiError::InvalidOption {
                what: format!("could not infer argument \"{name}\" of time_bucket_gapfill from the WHERE clause"),
                hint: "Add a lower and an upper bound on the time column to WHERE, or pass start and finish.".into(),
            }
        })
    };
    Ok([
        side(
            "start",
            call.start,
            Strategy::GreaterEqual,
            [Strategy::GreaterEqual, Strategy::Greater],
            MinMaxOp::IS_GREATEST,
        )?,
        side("finish", call.finish, Strategy::Less, [Strategy::LessEqual, Strategy::Less], MinMaxOp::IS_LEAST)?,
    ])
}

/// The conditions that all rows of a join tree meet.
fn filters(node: NodeRef) -> Vec<NodeRef> {
    stack::check_depth();
    let (own, inputs) = match (node.cast::<FromExpr>(), node.cast::<JoinExpr>()) {
        (Some(from), _) => (child!(from.quals), children!(from.fromlist)),
        (_, Some(join)) => match join.kind() {
            JoinKind::Inner => (child!(join.quals), child!(join.larg).into_iter().chain(child!(join.rarg)).collect()),
            JoinKind::Left => (None, Vec::from_iter(child!(join.larg))),
            JoinKind::Right => (None, Vec::from_iter(child!(join.rarg))),
            _ => return Vec::new(),
        },
        _ => return Vec::new(),
    };
    own.into_iter().flat_map(NodeRef::conjuncts).chain(inputs.into_iter().flat_map(filters)).collect()
}

/// A call of [`gapfill_bound`], if the value is of a related type.
fn inclusive(r#type: Oid, strategy: Strategy, value: NodeRef) -> Option<NodeRef> {
    let common = match (Kind::of(r#type)?.unit(), Kind::of(value.result_type())?.unit()) {
        (Unit::Number, _) => BuiltinType::Int8.oid(),
        (Unit::Day, Unit::Microsecond) => BuiltinType::Timestamp.oid(),
        _ => r#type,
    };
    let function = build::function(
        c"orochi_internal",
        c"gapfill_bound",
        &[BuiltinType::AnyElement.oid(), BuiltinType::Int4.oid(), BuiltinType::Any.oid()],
    );
    Some(build::call(
        function,
        r#type,
        &[build::null(r#type), build::constant(BuiltinType::Int4.oid(), strategy as i32), value.cast_to(common)?],
    ))
}

/// An argument that is a time or an integer, and its value unless that is null.
pub fn time_argument(frame: Frame, number: usize) -> (Kind, Option<i64>) {
    let given = frame.given(number);
    let kind = Kind::of(given.r#type).filter(|kind| *kind != Kind::Uuid);
    let kind = kind
        .ok_or_else(|| OrochiError::Unsupported {
            what: "time_bucket_gapfill requires a timestamp, date or integer argument".into(),
            hint: None,
        })
        .or_raise();
    // SAFETY: the kind is that of the argument's type.
    (kind, given.value.map(|value| unsafe { kind.tick(value) }))
}

/// The value of the sample's type that is closest to the bound and meets `value <strategy> bound`. Null for an infinite bound.
#[pg_extern(sql = false)]
fn gapfill_bound(frame: Frame) -> Option<i64> {
    let ((kind, _), (bound_kind, bound)) = (time_argument(frame, 0), time_argument(frame, 2));
    let bound = i128::from(bound.filter(|bound| bound_kind.limits().has(*bound))?);
    let scale = if (kind, bound_kind) == (Kind::Date, Kind::Timestamp) { 86_400_000_000 } else { 1 };
    let (limits, at_most, below) = (kind.limits(), bound.div_euclid(scale), (bound - 1).div_euclid(scale));
    let closest = match Strategy::from_number(frame.value(1)?.value() as i32)? {
        Strategy::Less => below.min(limits.last.into()),
        Strategy::LessEqual | Strategy::Equal => at_most.min(limits.last.into()),
        Strategy::GreaterEqual => (below + 1).max(limits.first.into()),
        Strategy::Greater => (at_most + 1).max(limits.first.into()),
    };
    let closest = i64::try_from(closest).ok().filter(|closest| limits.has(*closest));
    Some(closest.ok_or_else(out_of_range).or_raise())
}

pub fn out_of_range() -> OrochiError {
    OrochiError::OutOfRange { what: "bound of time_bucket_gapfill is out of range for the time type".into() }
}
