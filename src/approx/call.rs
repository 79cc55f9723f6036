//! Recognizes calls of the aggregates that build a sketch from values.

use super::percentile_sql;
use crate::pg::catalog::BuiltinType;
use crate::pg::node::build::orochi_function_name;
use crate::pg::node::{Ref, items};
use crate::pg::pg_sys::Aggref;
use orochi_sketches::SketchKind;
use orochi_sketches::{digest, distinct};

/// The result of the aggregate.
pub enum Output {
    Sketch,
    Count,
    Percentile(f64),
    Percentiles(Vec<f64>),
}

pub struct SketchCall {
    pub kind: SketchKind,
    pub output: Output,
}

impl SketchCall {
    /// `None` for other aggregates, for DISTINCT and ORDER BY, and unless the second argument is absent or a valid constant.
    pub fn of(call: Ref<Aggref>) -> Option<Self> {
        let name = orochi_function_name(call.aggfnoid)?;
        if !call.aggdistinct.is_null() || !call.aggorder.is_null() {
            return None;
        }
        let option = items!(call.args, TargetEntry).nth(1).map(Ref::value);
        let integer = || option?.constant_value::<i32>();
        let fraction = |value: Option<f64>| value.filter(|value| (0.0..=1.0).contains(value));
        let counter = SketchKind::HyperLogLog { precision: distinct::DEFAULT_PRECISION };
        let digest = SketchKind::Digest { size: digest::DEFAULT_SIZE };
        let (kind, output) = match (name.as_str(), option) {
            ("approx_count_distinct", None) => (counter, Output::Count),
            ("hyperloglog_agg", None) => (counter, Output::Sketch),
            ("hyperloglog_agg", Some(_)) => {
                let precision = integer()?.try_into().ok().filter(|given| distinct::PRECISIONS.contains(given))?;
                (SketchKind::HyperLogLog { precision }, Output::Sketch)
            }
            ("approx_median", None) => (digest, Output::Percentile(0.5)),
            ("approx_percentile", Some(one)) if BuiltinType::Float8.is(one.result_type()) => {
                (digest, Output::Percentile(fraction(one.constant_value())?))
            }
            ("approx_percentile", Some(array)) => {
                let given: Vec<Option<f64>> = array.constant_value()?;
                (digest, Output::Percentiles(given.into_iter().map(fraction).collect::<Option<_>>()?))
            }
            ("tdigest_agg", None) => (digest, Output::Sketch),
            ("tdigest_agg", Some(_)) => {
                let size = integer()?.try_into().ok().filter(|given| digest::SIZES.contains(given))?;
                (SketchKind::Digest { size }, Output::Sketch)
            }
            _ => return None,
        };
        Some(Self { kind, output })
    }

    /// SQL for the serialized transition state, given that of the argument and of the FILTER clause.
    pub fn state_sql(&self, argument: &str, filter: &str) -> String {
        match self.kind {
            SketchKind::HyperLogLog { precision } => {
                format!("orochi_internal.hyperloglog_send(orochi.hyperloglog_agg({argument}, {precision}){filter})")
            }
            SketchKind::Digest { size } => {
                // approx_median shares its state with tdigest_agg.
                let fractions = match &self.output {
                    Output::Percentile(fraction) => std::slice::from_ref(fraction),
                    Output::Percentiles(fractions) => fractions,
                    Output::Sketch | Output::Count => &[0.5],
                };
                let header = orochi_sketches::bytes::to_text(&percentile_sql::state_header(fractions));
                format!(
                    "E'\\{header}'::bytea || orochi_internal.tdigest_send(orochi.tdigest_agg({argument}, {size}){filter})"
                )
            }
        }
    }
}
