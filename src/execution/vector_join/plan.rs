//! The plan representation of VectorJoin: join type, keys and join quals.
//!
//! `custom_scan_tlist` is the probe side's output followed by the build side's. `custom_exprs` holds the probe keys,
//! the build keys, the probe and build operand of each range bound, and the remaining join quals.
//! `custom_private` holds integers.

use crate::pg::compat;
use crate::pg::node::{NodeList, NodeRef, View};
use orochi_kernels::join::Limit;

/// The join type, in terms of the probe and build sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinKind {
    /// Pairs.
    Inner,
    /// Pairs, and rows of the probe side without one.
    ProbeOuter,
    /// Pairs, and rows of the build side without one.
    BuildOuter,
    /// Pairs, and rows of both sides without one.
    Full,
    /// Rows of the probe side that are in a pair.
    ProbeSemi,
    /// Rows of the probe side that are in none.
    ProbeAnti,
    /// Rows of the build side that are in a pair.
    BuildSemi,
    /// Rows of the build side that are in none.
    BuildAnti,
}

impl JoinKind {
    const ALL: [JoinKind; 8] = [
        JoinKind::Inner,
        JoinKind::ProbeOuter,
        JoinKind::BuildOuter,
        JoinKind::Full,
        JoinKind::ProbeSemi,
        JoinKind::ProbeAnti,
        JoinKind::BuildSemi,
        JoinKind::BuildAnti,
    ];

    /// Whether unmatched probe rows are emitted.
    pub fn emits_unmatched_probe(self) -> bool {
        matches!(self, JoinKind::ProbeOuter | JoinKind::Full | JoinKind::ProbeAnti)
    }

    /// Whether unmatched build rows are emitted.
    pub fn emits_unmatched_build(self) -> bool {
        matches!(self, JoinKind::BuildOuter | JoinKind::Full | JoinKind::BuildAnti)
    }

    /// Whether build rows have match flags, by which they are emitted at the end.
    pub fn marks(self) -> bool {
        self.emits_unmatched_build() || self == JoinKind::BuildSemi
    }

    /// Whether matched pairs are emitted.
    pub fn emits_pairs(self) -> bool {
        matches!(self, JoinKind::Inner | JoinKind::ProbeOuter | JoinKind::BuildOuter | JoinKind::Full)
    }

    /// For EXPLAIN, as PostgreSQL calls it where the probe side is on the left.
    pub fn name(self) -> &'static std::ffi::CStr {
        match self {
            JoinKind::Inner => c"Inner",
            JoinKind::ProbeOuter => c"Left",
            JoinKind::BuildOuter => c"Right",
            JoinKind::Full => c"Full",
            JoinKind::ProbeSemi => c"Semi",
            JoinKind::ProbeAnti => c"Anti",
            JoinKind::BuildSemi => c"Right Semi",
            JoinKind::BuildAnti => c"Right Anti",
        }
    }
}

/// How many there are of what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    pub join_kind: JoinKind,
    /// Columns of the probe side.
    pub probe: usize,
    /// Columns of the build side.
    pub build: usize,
    /// Keys of each side.
    pub keys: usize,
    /// Whether each side produces batches.
    pub probe_batches: bool,
    pub build_batches: bool,
    /// The number of leading keys in which NULL matches NULL.
    pub null_safe: usize,
    /// The number of trailing keys that are replaced by their hashes. The join quals recheck them.
    pub hashed: usize,
    /// The build side of a shared table is not a partial plan, so only one process reads it.
    pub single_reader: bool,
    /// The range bound for each of [`LIMITS`].
    pub bounds: [Option<Bound>; 3],
}

/// The order in which range bounds are stored and applied.
pub const LIMITS: [Limit; 3] = [Limit::MinStart, Limit::MaxStart, Limit::MinEnd];

/// How a range clause compares its operands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    Inclusive,
    Exclusive,
    /// `probe < build OR build IS NULL`, or the same with `<=`. The join quals recheck it.
    OpenEnded,
}

/// A range clause of a plan.
pub struct RangeClause {
    pub limit: Limit,
    pub bound: Bound,
    pub probe: NodeRef,
    pub build: NodeRef,
}

impl Shape {
    /// Splits the expressions after the keys into range clauses and join quals.
    pub fn split_ranges<'a>(&self, expressions: &'a [NodeRef]) -> (Vec<RangeClause>, &'a [NodeRef]) {
        let bounds = LIMITS.into_iter().zip(self.bounds).filter_map(|(limit, bound)| Some((limit, bound?)));
        let ranges: Vec<_> = bounds
            .zip(expressions.as_chunks().0)
            .map(|((limit, bound), &[probe, build])| RangeClause { limit, bound, probe, build })
            .collect();
        let quals = &expressions[2 * ranges.len()..];
        (ranges, quals)
    }
}

/// Writes the shape for `custom_private`, in the current memory context, which has to be the plan's.
pub fn encode(shape: &Shape) -> NodeList {
    let Shape { join_kind, probe, build, keys, probe_batches, build_batches, null_safe, hashed, single_reader, bounds } =
        *shape;
    let [min, max, end] = bounds.map(|bound| bound.map_or(0, |bound| bound as usize + 1));
    let batches = usize::from(probe_batches) + 2 * usize::from(build_batches);
    NodeList::of_ints(
        [join_kind as usize, probe, build, keys, batches, null_safe, hashed, single_reader.into(), min, max, end]
            .map(|number| number as i32),
    )
}

/// Reads what [`encode`] wrote.
pub fn decode(list: NodeList) -> Option<Shape> {
    let numbers: Vec<usize> = list.ints().into_iter().map(|number| number as usize).collect();
    let &[join_kind, probe, build, keys, batches, null_safe, hashed, single_reader, min, max, end] = numbers.as_slice()
    else {
        return None;
    };
    let (probe_batches, build_batches) = (batches & 1 != 0, batches & 2 != 0);
    let bounds = [min, max, end]
        .map(|code| [Bound::Inclusive, Bound::Exclusive, Bound::OpenEnded].get(code.checked_sub(1)?).copied());
    Some(Shape {
        join_kind: *JoinKind::ALL.get(join_kind)?,
        null_safe,
        hashed,
        single_reader: single_reader != 0,
        bounds,
        probe,
        build,
        keys,
        probe_batches,
        build_batches,
    })
}

/// The columns of both sides, as the expressions above the join name them.
///
/// Since PostgreSQL 16 a Var lists the outer joins that can null it, so the join quals and the output name a column differently. setrefs.c
/// matches only one form. It must be that of the target list, which parents use too, so the quals are rewritten.
pub struct Columns(pub Vec<NodeRef>);

impl Columns {
    /// Takes over the names that columns have in expressions.
    pub fn name_as_in(&mut self, expressions: impl IntoIterator<Item = NodeRef>) {
        expressions.into_iter().for_each(|expression| self.adopt_names(expression));
    }

    fn adopt_names(&mut self, node: NodeRef) {
        match self.index_of(node) {
            Some(index) => self.0[index] = node,
            None => node.for_each_child(|child| self.adopt_names(child)),
        }
    }

    /// A copy of a condition that names columns as they are named here.
    pub fn renamed(&self, condition: NodeRef) -> NodeRef {
        let copy = condition.copy();
        self.rename(copy);
        copy
    }

    fn rename(&self, node: NodeRef) {
        match self.index_of(node) {
            // SAFETY: matching nodes have the same tag, and `node` is part of a private copy.
            Some(index) => unsafe { compat::take_nulling_joins(node.raw(), self.0[index].raw()) },
            None => node.for_each_child(|child| self.rename(child)),
        }
    }

    /// Finds an expression among the columns, ignoring which outer joins can make it NULL.
    fn index_of(&self, expression: NodeRef) -> Option<usize> {
        self.0.iter().position(|column| match (column.view(), expression.view()) {
            (View::Var(a), View::Var(b)) => {
                (a.varno, a.varattno, a.varlevelsup) == (b.varno, b.varattno, b.varlevelsup)
            }
            (View::PlaceHolderVar(a), View::PlaceHolderVar(b)) => (a.phid, a.phlevelsup) == (b.phid, b.phlevelsup),
            _ => column.equals(expression),
        })
    }
}
