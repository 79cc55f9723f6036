//! The plan representation of VectorJoin: join type, keys and join quals.
//!
//! `custom_scan_tlist` is the probe side's output followed by the build side's. `custom_exprs` holds the probe keys,
//! the build keys, the probe and build operand of each range bound, and the remaining join quals.
//! `custom_private` holds integers.

use crate::pg::compat::{self, int_list};
use crate::pg::pg_sys::{self, List, Node, NodeTag, PlaceHolderVar, Var};
use orochi_kernels::join::Limit;
use pgrx::pg_guard;
use std::ffi::c_void;

/// Which rows a join gives.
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

    /// Whether rows of the probe side come out that have no pair.
    pub fn gives_lone_probe(self) -> bool {
        matches!(self, JoinKind::ProbeOuter | JoinKind::Full | JoinKind::ProbeAnti)
    }

    /// Whether rows of the build side come out that have no pair.
    pub fn gives_lone_build(self) -> bool {
        matches!(self, JoinKind::BuildOuter | JoinKind::Full | JoinKind::BuildAnti)
    }

    /// Whether rows of the build side come out by whether they were met, at the end.
    pub fn marks(self) -> bool {
        self.gives_lone_build() || self == JoinKind::BuildSemi
    }

    /// Whether pairs come out.
    pub fn gives_pairs(self) -> bool {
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
    pub way: JoinKind,
    /// Columns of the probe side.
    pub probe: usize,
    /// Columns of the build side.
    pub build: usize,
    /// Keys of each side.
    pub keys: usize,
    /// Whether the probe side gives batches, and whether the build side does.
    pub probe_batches: bool,
    pub build_batches: bool,
    /// In so many leading keys NULL matches NULL.
    pub null_safe: usize,
    /// So many trailing keys are replaced by their hashes. The join quals recheck them.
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
    pub probe: *mut Node,
    pub build: *mut Node,
}

impl Shape {
    /// Splits the expressions after the keys into range clauses and join quals.
    pub fn split_ranges<'a>(&self, expressions: &'a [*mut Node]) -> (Vec<RangeClause>, &'a [*mut Node]) {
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
pub fn encode(shape: &Shape) -> *mut List {
    let Shape { way, probe, build, keys, probe_batches, build_batches, null_safe, hashed, single_reader, bounds } =
        *shape;
    let [min, max, end] = bounds.map(|bound| bound.map_or(0, |bound| bound as usize + 1));
    let batches = usize::from(probe_batches) + 2 * usize::from(build_batches);
    compat::list_of_ints(
        [way as usize, probe, build, keys, batches, null_safe, hashed, single_reader.into(), min, max, end]
            .map(|number| number as i32),
    )
}

/// Reads what [`encode`] wrote.
///
/// # Safety
/// `list` must come from [`encode`], or be a copy.
pub unsafe fn decode(list: *mut List) -> Option<Shape> {
    // SAFETY: the caller's promise.
    let numbers: Vec<usize> = unsafe { int_list(list) }.into_iter().map(|number| number as usize).collect();
    let &[way, probe, build, keys, batches, null_safe, hashed, single_reader, min, max, end] = numbers.as_slice()
    else {
        return None;
    };
    let (probe_batches, build_batches) = (batches & 1 != 0, batches & 2 != 0);
    let bounds = [min, max, end]
        .map(|code| [Bound::Inclusive, Bound::Exclusive, Bound::OpenEnded].get(code.checked_sub(1)?).copied());
    Some(Shape {
        way: *JoinKind::ALL.get(way)?,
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
/// From 16 on a Var says which outer joins it stands above, so that the join's own conditions and what comes out of it name a column differently. Core finds a
/// column of `custom_scan_tlist` by its first name only, which has to be that of the target list, for there other nodes look, too; conditions are
/// our own and can be changed.
pub struct Columns(pub Vec<*mut Node>);

impl Columns {
    /// Takes over the names that columns have in expressions.
    ///
    /// # Safety
    /// `expressions` must be expressions over the columns; here and below each node has the type that its tag says.
    pub unsafe fn name_as_in(&mut self, expressions: impl IntoIterator<Item = *mut Node>) {
        for expression in expressions {
            // SAFETY: the caller's promise.
            unsafe { name(expression, (&raw mut *self).cast()) };
        }
    }

    /// A copy of a condition that names columns as they are named here.
    ///
    /// # Safety
    /// As for [`Self::name_as_in`].
    pub unsafe fn renamed(&mut self, condition: *mut Node) -> *mut Node {
        // SAFETY: the caller's promise; the copy is nobody else's.
        unsafe {
            let copy = pg_sys::copyObjectImpl(condition.cast()).cast::<Node>();
            rename(copy, (&raw mut *self).cast());
            copy
        }
    }

    /// The column that an expression is, but for the outer joins that it stands above.
    unsafe fn place(&self, expression: *mut Node) -> Option<usize> {
        // SAFETY: the caller's promise.
        self.0.iter().position(|known| unsafe {
            match ((**known).type_, (*expression).type_) {
                (NodeTag::T_Var, NodeTag::T_Var) => {
                    let (a, b) = (&*known.cast::<Var>(), &*expression.cast::<Var>());
                    (a.varno, a.varattno, a.varlevelsup) == (b.varno, b.varattno, b.varlevelsup)
                }
                (NodeTag::T_PlaceHolderVar, NodeTag::T_PlaceHolderVar) => {
                    let (a, b) = (&*known.cast::<PlaceHolderVar>(), &*expression.cast::<PlaceHolderVar>());
                    (a.phid, a.phlevelsup) == (b.phid, b.phlevelsup)
                }
                _ => pg_sys::equal(known.cast(), expression.cast()),
            }
        })
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn name(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called by `name_as_in` with its columns, and by PostgreSQL's walker with the same.
    unsafe {
        let Some(columns) = context.cast::<Columns>().as_mut().filter(|_| !node.is_null()) else { return false };
        match columns.place(node) {
            Some(place) => {
                columns.0[place] = node;
                false
            }
            None => pg_sys::expression_tree_walker(node, Some(name), context),
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rename(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called by `renamed` with its columns and a copy, and by PostgreSQL's walker with the same.
    unsafe {
        let Some(columns) = context.cast::<Columns>().as_mut().filter(|_| !node.is_null()) else { return false };
        match columns.place(node) {
            Some(place) => {
                compat::take_nulling_joins(node, columns.0[place]);
                false
            }
            None => pg_sys::expression_tree_walker(node, Some(rename), context),
        }
    }
}
