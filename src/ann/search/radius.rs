//! Recognises quals that limit the distance, such as `v <-> $1 < 0.3` or `1 - (v <=> $1) > 0.8`.

use crate::ann::sys::scan_node::{Expression, ScanNode};
use crate::pg::node::{NodeRef, children};
use crate::pg::pg_sys;

/// Relative allowance for the rounding of the qual's own arithmetic.
const TOLERANCE: f64 = 1e-12;

/// How a qual derives its operand from the distance.
enum Operand {
    Distance,
    Negated,
    SubtractedFrom(Expression),
    MultipliedBy(Expression),
}

/// A comparison between a linear function of the distance and a value that is constant during a scan.
pub struct Radius {
    operand: Operand,
    /// Whether the operand must be below the threshold, rather than above it.
    is_below: bool,
    threshold: Expression,
}

impl Radius {
    pub fn of(node: ScanNode, qual: NodeRef) -> Option<Self> {
        let (function, arguments) = call(qual)?;
        let is_less = match function {
            pg_sys::F_FLOAT8LT | pg_sys::F_FLOAT8LE | pg_sys::F_FLOAT84LT | pg_sys::F_FLOAT84LE => true,
            pg_sys::F_FLOAT8GT | pg_sys::F_FLOAT8GE | pg_sys::F_FLOAT84GT | pg_sys::F_FLOAT84GE => false,
            _ => return None,
        };
        let &[left, right] = &arguments[..] else { return None };
        [(left, right, is_less), (right, left, !is_less)].into_iter().find_map(|(side, other, is_below)| {
            Some(Self { operand: operand(node, side)?, is_below, threshold: node.constant(other)? })
        })
    }

    /// Whether a distance of NaN passes. PostgreSQL treats NaN as greater than every number, so `1 - NaN > 0.8` is true.
    pub fn admits_nan(&self) -> bool {
        !self.is_below
    }

    /// The greatest distance that can pass, with the current parameter values; `None` if there is no such limit.
    pub fn evaluate(&self) -> Option<f64> {
        let (factor, offset) = match &self.operand {
            Operand::Distance => (1.0, 0.0),
            Operand::Negated => (-1.0, 0.0),
            Operand::SubtractedFrom(value) => (-1.0, value.float()?),
            Operand::MultipliedBy(value) => (value.float()?, 0.0),
        };
        let radius = (self.threshold.float()? - offset) / factor;
        (radius.is_finite() && self.is_below == (factor > 0.0))
            .then(|| radius + TOLERANCE * (radius.abs() + offset.abs()))
    }
}

/// The function and the arguments of an operator expression.
fn call(expression: NodeRef) -> Option<(u32, Vec<NodeRef>)> {
    let call = expression.as_op()?;
    Some((call.opfuncid.to_u32(), children!(call.args)))
}

fn operand(node: ScanNode, expression: NodeRef) -> Option<Operand> {
    let (distance, operands) = call(node.order_by()?)?;
    // Distance operators are commutative.
    let is_distance = |expression| {
        call(expression).is_some_and(|(function, arguments)| {
            function == distance && operands.iter().all(|one| arguments.iter().any(|other| one.equals(*other)))
        })
    };
    let (function, arguments) = call(expression)?;
    match (function, &arguments[..]) {
        (pg_sys::F_FLOAT8UM, &[a]) if is_distance(a) => Some(Operand::Negated),
        (pg_sys::F_FLOAT8MI, &[a, b]) if is_distance(b) => node.constant(a).map(Operand::SubtractedFrom),
        (pg_sys::F_FLOAT8MUL, &[a, b] | &[b, a]) if is_distance(a) => node.constant(b).map(Operand::MultipliedBy),
        _ => is_distance(expression).then_some(Operand::Distance),
    }
}
