//! Recognizes null-safe equalities and range clauses among the join quals.

use super::ordinals::Conversion;
use super::plan::Bound;
use super::planning::is_key_equality;
use crate::execution::speculation::is_recoverable;
use crate::pg::catalog;
use crate::pg::node::build::Strategy;
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::{NodeRef, Planner, PlannerRel, child, children, relids};
use crate::pg::pg_sys::{self, BoolExprType, NodeTag, OpExpr};

/// The inputs of a join that is being planned.
#[derive(Clone, Copy)]
pub struct Sides {
    pub root: Planner,
    pub probe: PlannerRel,
    pub build: PlannerRel,
}

/// A clause that limits an expression of the build side by one of the probe side.
#[derive(Clone, Copy)]
pub struct Inequality {
    pub clause: NodeRef,
    pub probe: NodeRef,
    pub build: NodeRef,
    pub bound: Bound,
    is_upper: bool,
    conversion: Conversion,
}

impl Inequality {
    /// Whether the binary search alone decides the clause.
    pub fn is_exact(&self) -> bool {
        self.bound != Bound::OpenEnded && self.conversion != Conversion::Numeric
    }
}

fn operands<const N: usize>(clause: NodeRef, operator: BoolExprType::Type) -> Option<[NodeRef; N]> {
    let clause = clause.as_bool_expr().filter(|clause| clause.boolop == operator)?;
    children!(clause.args).try_into().ok()
}

fn tests_null(clause: NodeRef, value: NodeRef) -> bool {
    let test = clause.cast::<pg_sys::NullTest>().filter(|test| test.tests_for_null() && !test.argisrow);
    test.and_then(|test| child!(test.arg))
        .is_some_and(|tested| tested.without_relabeling().equals(value.without_relabeling()))
}

impl Sides {
    fn belongs(self, expression: NodeRef, side: PlannerRel) -> bool {
        let used = self.root.relids_of(expression);
        used.iter().next().is_some() && used.is_subset(relids!(side.relids))
    }

    /// The probe and build operands of `a IS NOT DISTINCT FROM b`, or of `a = b OR (a IS NULL AND b IS NULL)`.
    pub fn null_safe_key(self, clause: NodeRef) -> Option<[NodeRef; 2]> {
        if let Some([negated]) = operands(clause, BoolExprType::NOT_EXPR) {
            return self.key(negated, NodeTag::T_DistinctExpr);
        }
        let [first, second] = operands(clause, BoolExprType::OR_EXPR)?;
        [(first, second), (second, first)].into_iter().find_map(|(equality, nulls)| {
            let (key, tests) = (self.key(equality, NodeTag::T_OpExpr)?, operands::<2>(nulls, BoolExprType::AND_EXPR)?);
            key.iter().all(|side| tests.iter().any(|test| tests_null(*test, *side))).then_some(key)
        })
    }

    fn key(self, clause: NodeRef, tag: NodeTag) -> Option<[NodeRef; 2]> {
        let call = clause.cast::<OpExpr>().filter(|call| clause.tag() == tag && is_key_equality(*call))?;
        let [left, right] = children!(call.args).try_into().ok()?;
        [[left, right], [right, left]]
            .into_iter()
            .find(|[probe, build]| self.belongs(*probe, self.probe) && self.belongs(*build, self.build))
    }

    fn comparison(self, clause: NodeRef) -> Option<Inequality> {
        clause.cast::<OpExpr>().filter(|call| !catalog::is_user_defined(call.opno))?;
        let (build, strategy, probe) =
            Strategy::of(clause, |operand| self.belongs(operand, self.build).then_some(operand))?;
        Conversion::of(probe.result_type(), build.result_type())?;
        let conversion = Conversion::of(build.result_type(), probe.result_type())?;
        let bound =
            if matches!(strategy, Strategy::Less | Strategy::Greater) { Bound::Exclusive } else { Bound::Inclusive };
        (strategy != Strategy::Equal && self.belongs(probe, self.probe)).then_some(Inequality {
            clause,
            probe,
            build,
            bound,
            is_upper: strategy < Strategy::Equal,
            conversion,
        })
    }

    fn inequality(self, clause: NodeRef) -> Option<Inequality> {
        let Some([first, second]) = operands(clause, BoolExprType::OR_EXPR) else { return self.comparison(clause) };
        [(first, second), (second, first)].into_iter().find_map(|(comparison, test)| {
            let found = self.comparison(comparison).filter(|found| !found.is_upper && tests_null(test, found.build))?;
            Some(Inequality { clause, bound: Bound::OpenEnded, ..found })
        })
    }

    /// Chooses a clause for each of [`LIMITS`](super::plan::LIMITS).
    pub fn ranges(self, quals: &[NodeRef], has_keys: bool) -> [Option<Inequality>; 3] {
        let mut found: Vec<_> = quals.iter().filter_map(|qual| self.inequality(*qual)).collect();
        // Operands are evaluated ahead of the other quals, and those of the build side also for keys without a match.
        let is_guarded = found.len() < quals.len() || found.len() > 2;
        // The first clause guards the second. The executor can only allow for that by recovering from the error.
        let may_fail_early = |range: &Inequality, operand: NodeRef| {
            !is_guarded && (quals.first().is_some_and(|first| first.is(range.clause)) || is_recoverable(operand))
        };
        found.retain(|range| {
            (is_infallible(range.probe) || may_fail_early(range, range.probe))
                && (is_infallible(range.build) || !has_keys && may_fail_early(range, range.build))
        });
        let (uppers, lowers): (Vec<_>, Vec<_>) = found.into_iter().partition(|range| range.is_upper);
        let closed = || lowers.iter().copied().filter(|lower| lower.bound != Bound::OpenEnded);
        for upper in &uppers {
            if let Some(lower) =
                closed().find(|lower| lower.build.equals(upper.build) && lower.conversion == upper.conversion)
            {
                return [Some(lower), Some(*upper), None];
            }
        }
        match uppers.first() {
            Some(upper) => [None, Some(*upper), lowers.first().copied()],
            None => [closed().next(), None, None],
        }
    }
}
