//! Rewrites one query into the four that the module's documentation describes.

use super::bounds;
use super::layer::{Layer, nested};
use super::marker::{self, BucketCall, Marker};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::node::build::{self, Strategy};
use crate::pg::node::construct::{and, boolean, is_not_null, is_null, not, or};
use crate::pg::node::{NodeList, NodeRef, Ref, bigint, case_when, child, children, items, list_of, make, set};
use crate::pg::pg_sys::{self, List, NodeTag, Oid, Query, SortGroupClause};
use crate::pg::{OidExt, compat};
use std::ptr::null_mut;

/// The number of the only window of `neighbors`.
const WINDOW: u32 = 1;

/// An item of GROUP BY with its expression.
type Key = (SortGroupClause, NodeRef);

fn unsupported(what: &str, hint: &'static str) -> OrochiError {
    OrochiError::Unsupported { what: what.into(), hint: Some(hint) }
}

/// Does nothing unless the query groups by `time_bucket_gapfill`.
pub fn apply(query: Ref<Query>) -> Result<(), OrochiError> {
    if !marker::fills_gaps(query) {
        return Ok(());
    }
    separate_volatile_keys(query);
    let mut rewrite = Rewrite::new(query)?;
    let targets = list_of(children!(query.targetList).into_iter().map(|target| rewrite.output(target).copy()));
    let rewritten = rewrite.finish(query, targets)?;
    // SAFETY: the planner may modify its query, and the new one has the same result columns.
    unsafe { *query.raw() = rewritten };
    Ok(())
}

/// From 18 on, keys are columns of a range table entry, in the order of GROUP BY, and equal keys all refer to the first of them.
fn separate_volatile_keys(query: Ref<Query>) {
    let Some(keys) = items!(query.rtable, RangeTblEntry).into_iter().find_map(compat::group_expressions) else {
        return;
    };
    for (column, clause) in (1_i16..).zip(items!(query.groupClause, SortGroupClause)) {
        if keys.member(column.into()).is_some_and(NodeRef::is_volatile)
            && let Some(key) = query.target_of(clause).and_then(|target| target.value().as_var())
        {
            set!(key, varattno = column);
        }
    }
}

struct Rewrite {
    call: BucketCall,
    /// The first and last time to fill.
    range: [NodeRef; 2],
    bucket: Key,
    /// The other keys, which identify a series.
    series: Vec<Key>,
    aggregated: Layer,
    neighbors: Layer,
    filled: Layer,
    /// The result of [`Self::buckets`].
    buckets: Option<[NodeRef; 2]>,
}

impl Rewrite {
    fn new(query: Ref<Query>) -> Result<Self, OrochiError> {
        if !query.groupingSets.is_null() {
            return Err(unsupported(
                "cannot use time_bucket_gapfill with grouping sets",
                "Use UNION ALL with one query for each set.",
            ));
        }
        let mut keys: Vec<Key> = Vec::new();
        for clause in items!(query.groupClause, SortGroupClause) {
            let value = query
                .target_of(clause)
                .map(Ref::value)
                .filter(|value| !keys.iter().any(|key| key.1.has_same_value(*value)));
            keys.extend(value.map(|value| (*clause, value)));
        }
        let (buckets, series): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| Marker::Bucket.is_in(marker::unaliased(query, key.1)));
        let ([bucket], Some(call)) =
            (&buckets[..], buckets.first().and_then(|key| BucketCall::of(marker::unaliased(query, key.1))))
        else {
            return Err(unsupported(
                "time_bucket_gapfill must appear in GROUP BY once, and not inside another expression",
                "Group by the call itself. The select list may use it in any expression.",
            ));
        };
        if series.iter().any(|key| key.0.sortop.is_invalid()) {
            return Err(unsupported(
                "time_bucket_gapfill requires sortable GROUP BY columns",
                "Cast them to a type such as text.",
            ));
        }
        let [mut aggregated, neighbors, filled]: [Layer; 3] = Default::default();
        // Without other keys, there is one series even if there is no row.
        aggregated.is_outer_joined = series.is_empty();
        Ok(Self {
            call,
            range: bounds::range(query, call)?,
            bucket: *bucket,
            series,
            aggregated,
            neighbors,
            filled,
            buckets: None,
        })
    }

    /// Passes an expression of `neighbors` up to the top query.
    fn lift(&mut self, value: NodeRef) -> NodeRef {
        if value.tag() == NodeTag::T_Const { value } else { self.filled.column(self.neighbors.column(value)) }
    }

    /// In `neighbors`: the previous, own and next bucket.
    fn adjacent_buckets(&mut self) -> [NodeRef; 3] {
        let own = self.aggregated.column(self.bucket.1);
        [window(pg_sys::F_LAG_ANYELEMENT.into(), &[own], None), own, lead(own)]
    }

    /// In the top query: a row's bucket, and that of the aggregated row which it repeats.
    fn buckets(&mut self) -> [NodeRef; 2] {
        if let Some(buckets) = self.buckets {
            return buckets;
        }
        let [previous, own, next] = self.adjacent_buckets().map(|bucket| self.neighbors.column(bucket));
        let exists = self.neighbors.column(self.aggregated.column(boolean(true)));
        let ([first, last], has_zone) = (self.range, boolean(self.call.zone.is_some()));
        let zone = self.call.zone.unwrap_or_else(|| build::null(BuiltinType::Text.oid()));
        let types = [
            &[BuiltinType::Any.oid(), BuiltinType::Bool.oid(), BuiltinType::Text.oid()][..],
            &[BuiltinType::AnyElement.oid(); 5],
            &[BuiltinType::Bool.oid()],
        ]
        .concat();
        let function = build::function(c"orochi_internal", c"gapfill_series", &types);
        let series = build::call(
            function,
            own.result_type(),
            &[self.call.width, has_zone, zone, first, last, previous, own, next, exists],
        );
        *self.buckets.insert([series, own].map(|bucket| self.filled.column(bucket)))
    }

    /// The key that an expression stands for. Several volatile keys can be equal.
    fn key(&self, node: NodeRef) -> Option<NodeRef> {
        let keys = self.series.iter().chain([&self.bucket]).map(|key| key.1);
        keys.filter(|key| key.tag() != NodeTag::T_Const && key.equals(node)).min_by_key(|key| !key.is(node))
    }

    /// Copies an expression of the original select list, passing keys, aggregates, `locf` and `interpolate` through `replace`.
    /// `depth` counts the subqueries entered.
    fn translate(&mut self, node: NodeRef, depth: u32, replace: fn(&mut Self, NodeRef) -> NodeRef) -> NodeRef {
        let level = (node.as_var().map(|column| column.varlevelsup))
            .or(node.as_aggref().map(|call| call.agglevelsup))
            .or(node.cast::<pg_sys::GroupingFunc>().map(|call| call.agglevelsup));
        if level == Some(depth) {
            return shifted(replace(self, shifted(node, -(depth as i32))), depth as i32);
        }
        let is_fill = || matches!(Marker::of(node), Some(Marker::Locf | Marker::Interpolate));
        if depth == 0
            && let Some(found) = self.key(node).or_else(|| is_fill().then_some(node))
        {
            return replace(self, found);
        }
        node.map_children(&mut |child| {
            self.translate(child, depth + u32::from(child.tag() == NodeTag::T_Query), replace)
        })
    }

    /// For the top query.
    fn output(&mut self, node: NodeRef) -> NodeRef {
        self.translate(node, 0, |this, node| {
            let [bucket, source] = this.buckets();
            let arguments = node.as_func().map(Ref::positional_arguments).unwrap_or_default();
            if Marker::of(node).is_some() && arguments.iter().any(|argument| has_windows_or_sets(*argument)) {
                unsupported(
                    "cannot use a window or set-returning function inside locf or interpolate",
                    "Compute it in a subquery.",
                )
                .raise();
            }
            match (Marker::of(node), &arguments[..]) {
                _ if node.equals(this.bucket.1) => bucket,
                (Some(Marker::Locf), &[value, prev, skips_nulls]) => this.locf(value, prev, skips_nulls),
                (Some(Marker::Interpolate), &[value, prev, next]) => this.interpolate(value, prev, next),
                _ => {
                    let value = this.aggregated.column(node);
                    let value = this.lift(value);
                    let is_original = or([Strategy::Equal.apply(bucket, source), is_null(bucket)]);
                    if node.tag() == NodeTag::T_Aggref { only_if(is_original, value) } else { value }
                }
            }
        })
    }

    /// For `neighbors`.
    fn argument(&mut self, node: NodeRef) -> NodeRef {
        self.translate(node, 0, |this, node| this.aggregated.column(node))
    }

    /// Evaluates `prev` or `next` only for the rows of `neighbors` that need it.
    fn lookup(&mut self, is_needed: NodeRef, argument: NodeRef) -> NodeRef {
        let value = self.argument(argument);
        self.lift(if value.tag() == NodeTag::T_Const { value } else { only_if(is_needed, value) })
    }

    /// In `neighbors`: whether a series starts with a gap, which ends at this row.
    fn ends_leading_gap(&mut self) -> NodeRef {
        let [previous, own, _] = self.adjacent_buckets();
        let is_late = or([is_null(own), Strategy::Greater.apply(own, self.range[0])]);
        and([is_null(previous), is_late])
    }

    fn locf(&mut self, value: NodeRef, prev: NodeRef, skips_nulls: NodeRef) -> NodeRef {
        let ([_, own, _], [bucket, source]) = (self.adjacent_buckets(), self.buckets());
        let mut carried = self.aggregated.column(value);
        let may_skip_nulls = skips_nulls.constant_value() != Some(false);
        let skips_nulls = build::coalesce([self.argument(skips_nulls), boolean(false)]);
        if may_skip_nulls {
            let counts = or([is_not_null(carried), not(skips_nulls)]);
            let last = window(
                build::function(c"orochi", c"last", &[BuiltinType::AnyElement.oid(), BuiltinType::Any.oid()]),
                &[carried, own],
                Some(counts),
            );
            carried = case_when(is_null(own), Some(carried), last);
        }
        let has_no_source = and([is_null(source), is_not_null(bucket)]);
        let is_leading = or([Strategy::Less.apply(bucket, source), has_no_source]);
        if prev.is_null_constant() {
            return case_when(is_leading, None, self.lift(carried));
        }
        // Within the range, `prev` also replaces a null that counts as missing or that comes from before the range.
        let first_bucket = self.call.time_bucket(self.range[0]);
        let is_replaceable = or([skips_nulls, Strategy::Less.apply(own, first_bucket)]);
        let is_missing = and([is_null(carried), is_replaceable]);
        let is_needed = or([self.ends_leading_gap(), is_missing]);
        let is_replaced = and([self.lift(is_missing), Strategy::GreaterEqual.apply(bucket, first_bucket)]);
        case_when(or([is_leading, is_replaced]), Some(self.lookup(is_needed, prev)), self.lift(carried))
    }

    fn interpolate(&mut self, value: NodeRef, prev: NodeRef, next: NodeRef) -> NodeRef {
        let ([.., next_bucket], [bucket, source]) = (self.adjacent_buckets(), self.buckets());
        let (value, needs_prev) = (self.aggregated.column(value), self.ends_leading_gap());
        let (prev, next) = (self.lookup(needs_prev, prev), self.lookup(is_null(next_bucket), next));
        let [next_bucket, next_value, value] = [next_bucket, lead(value), value].map(|column| self.lift(column));
        let types = [
            &[BuiltinType::AnyElement.oid(); 3][..],
            &[BuiltinType::AnyCompatible.oid(); 2],
            &[BuiltinType::Record.oid(); 2],
        ]
        .concat();
        let function = build::function(c"orochi_internal", c"gapfill_interpolate", &types);
        build::call(function, value.result_type(), &[bucket, source, next_bucket, value, next_value, prev, next])
    }

    /// `PARTITION BY` the series `ORDER BY` the bucket.
    fn window_clause(&mut self) -> NodeRef {
        let r#type = self.call.time.result_type();
        let ascending = SortGroupClause {
            eqop: self.bucket.0.eqop,
            sortop: Strategy::Less.operator(r#type, r#type),
            hashable: true,
            ..Default::default()
        };
        let mut clause = |(operators, value): Key| self.neighbors.clause(self.aggregated.column(value), operators);
        make!(
            WindowClause,
            partitionClause = NodeList::of(self.series.iter().copied().map(&mut clause)),
            orderClause = [clause((ascending, self.bucket.1))],
            frameOptions = pg_sys::FRAMEOPTION_DEFAULTS as i32,
            winref = WINDOW
        )
        .node()
    }

    fn aggregation(&mut self, query: Ref<Query>) -> Result<Ref<Query>, OrochiError> {
        let keys = list_of(self.series.iter().chain([&self.bucket]).map(|key| self.aggregated.clause(key.1, key.0)));
        let targets = self.aggregated.targets();
        let mut before_fill = (targets.iter().copied().chain(child!(query.havingQual)))
            .chain(self.series.iter().map(|key| marker::unaliased(query, key.1)));
        if before_fill.any(|node| Marker::Locf.is_in(node) || Marker::Interpolate.is_in(node)) {
            return Err(unsupported(
                "cannot use locf or interpolate inside each other, in an aggregate, in GROUP BY or in HAVING",
                "Fill the gaps in a subquery, and use its results.",
            ));
        }
        let aggregation = Query {
            targetList: list_of(targets),
            groupClause: keys,
            cteList: null_mut(),
            hasRecursive: false,
            hasModifyingCTE: false,
            windowClause: null_mut(),
            hasWindowFuncs: false,
            distinctClause: null_mut(),
            hasDistinctOn: false,
            sortClause: null_mut(),
            limitCount: null_mut(),
            limitOffset: null_mut(),
            limitOption: pg_sys::LimitOption::LIMIT_OPTION_COUNT,
            ..*query
        };
        // SAFETY: a shallow copy of a well-formed query without some clauses. Both functions return a query for a query.
        Ok(unsafe { Ref::of(nested(marker::with_plain_buckets(NodeRef::alloc(aggregation)), 3).raw()) })
    }

    fn finish(mut self, query: Ref<Query>, targets: *mut List) -> Result<Query, OrochiError> {
        // Gaps are filled even if the select list does not use the bucket.
        self.buckets();
        let (window, aggregated) = (self.window_clause(), self.aggregation(query)?);
        // SAFETY: each layer's select list refers to the layer that it reads.
        let filled = unsafe {
            let neighbors = Ref::alloc(Query {
                targetList: self.neighbors.nested_targets(2),
                windowClause: list_of([window]),
                hasWindowFuncs: true,
                ..self.aggregated.reader(aggregated, c"aggregated")
            });
            Ref::alloc(Query {
                targetList: self.filled.nested_targets(1),
                hasTargetSRFs: true,
                ..self.neighbors.reader(neighbors, c"neighbors")
            })
        };
        let Query { rtable, jointree, .. } = self.filled.reader(filled, c"filled");
        let mut top = Query { rtable, jointree, targetList: targets, ..compat::without_tables_and_groups(*query) };
        // OFFSET 0 prevents a pull-up, after which grouping sets above would confuse equal columns.
        let mut distinct = Vec::new();
        if !query.has_limit()
            && query.outputs().enumerate().any(|(index, output)| output.value().intern(&mut distinct) != index)
        {
            (top.limitOffset, top.limitOption) = (bigint(0).raw(), pg_sys::LimitOption::LIMIT_OPTION_COUNT);
        }
        Ok(top)
    }
}

/// A copy for use so many subqueries deeper.
fn shifted(node: NodeRef, levels: i32) -> NodeRef {
    let copy = node.copy();
    copy.shift_levels(levels, 0);
    copy
}

fn has_windows_or_sets(node: NodeRef) -> bool {
    node.has_window_functions() || node.returns_set()
}

fn only_if(condition: NodeRef, value: NodeRef) -> NodeRef {
    case_when(condition, Some(value), value.as_null())
}

fn lead(value: NodeRef) -> NodeRef {
    window(pg_sys::F_LEAD_ANYELEMENT.into(), &[value], None)
}

/// A window function, or with a filter an aggregate, that returns the type of its first argument.
fn window(function: Oid, arguments: &[NodeRef], filter: Option<NodeRef>) -> NodeRef {
    make!(
        WindowFunc,
        winfnoid = function,
        wintype = arguments[0].result_type(),
        wincollid = arguments[0].collation(),
        inputcollid = arguments[0].collation(),
        args = NodeList::of(arguments.iter().copied()),
        aggfilter = filter,
        winagg = filter.is_some(),
        winref = WINDOW,
        location = -1
    )
    .node()
}
