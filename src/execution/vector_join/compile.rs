//! Builds the executor state from the plan.

use super::key_filters::KeyFilters;
use super::ordinals::Conversion;
use super::plan::{self, JoinKind};
use super::ranges::{Operand, Range};
use super::state::{Phase, Side, State};
use crate::execution::batch_node::VectorNode;
use crate::execution::batch_path::can_project;
use crate::execution::batch_source::Source;
use crate::execution::custom_path::{scan_columns, used_columns};
use crate::execution::expression::{Compiler, kind_of, kinds_of};
use crate::execution::vector_aggregate::key_type;
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode};
use crate::pg::node::infallible::fails_only_by_overflow;
use crate::pg::node::{NodeRef, Relids, children, nodes};
use orochi_kernels::aggregate::{Equality, Key};
use orochi_kernels::batch::Kind;
use orochi_kernels::join::{Marks, Skips, Table};
use std::rc::Rc;
use std::result::Result;

pub fn compile(node: CustomNode, flags: ExecFlags) -> Result<State, OrochiError> {
    let [probe, build] = node.init_children(flags)[..] else {
        return Err(OrochiError::Internal("VectorJoin requires two child plans".into()));
    };
    let (scan, plan) = (node.plan(), node.base().plan());
    let shape = plan::decode(nodes!(scan.custom_private))
        .ok_or_else(|| OrochiError::Internal("invalid VectorJoin plan".into()))?;
    let (kinds, expressions) = (kinds_of(&scan_columns(scan)), children!(scan.custom_exprs));
    let (probe_keys, rest) = expressions.split_at_checked(shape.keys).unwrap_or_default();
    let (build_keys, residual) = rest.split_at_checked(shape.keys).unwrap_or_default();
    let (range_clauses, residual) = shape.split_ranges(residual);
    let unhashed = shape.keys - shape.hashed;
    let compiler = || Compiler::for_node(node, kinds.clone());
    let side = |keys: &[NodeRef], first: usize, columns: usize, child: ExecNode, batches: bool| {
        let mut compiler = compiler();
        let keys = compiler.add_all(keys.iter().copied())?;
        let kinds = kinds.get(first..first + columns).unwrap_or_default().to_vec();
        Ok::<Side, OrochiError>(Side {
            program: compiler.finish(),
            keys,
            null_safe: shape.null_safe,
            hashers: build_keys[unhashed..]
                .iter()
                .filter_map(|key| key_type(*key))
                .map(|(kind, equality)| Key::new(kind, equality))
                .collect(),
            first,
            source: Source::new(child, kinds, batches),
        })
    };
    let mut key_types: Vec<(Kind, Equality)> = build_keys.iter().filter_map(|key| key_type(*key)).collect();
    if key_types.len() != shape.keys {
        return Err(OrochiError::Internal("unsupported join key in VectorJoin plan".into()));
    }
    key_types[unhashed..].fill((Kind::Word(8), Equality::Whole));
    let key_params = build_keys
        .iter()
        .chain(range_clauses.iter().map(|range| &range.build))
        .fold(Relids::default(), |params, key| params.union(key.parameter_ids()));
    let mut compiler_of_pairs = compiler();
    let targets = nodes!(plan.targetlist).values();
    let stops_at_first_match = matches!(shape.join_kind, JoinKind::ProbeSemi | JoinKind::ProbeAnti);
    let may_look_ahead = stops_at_first_match && residual.iter().all(|qual| fails_only_by_overflow(*qual));
    let residual = compiler_of_pairs.add_all(residual.iter().copied())?;
    let mut ranges = Vec::new();
    for range in range_clauses {
        let mut operand = |own: NodeRef, other: NodeRef| {
            let conversion = Conversion::of(own.result_type(), other.result_type())
                .ok_or_else(|| OrochiError::Internal("unsupported range bound in VectorJoin plan".into()))?;
            Operand::new(own, conversion, &mut compiler_of_pairs, compiler, node.eval_context())
        };
        ranges.push(Range {
            limit: range.limit,
            bound: range.bound,
            probe: operand(range.probe, range.build)?,
            build: operand(range.build, range.probe)?,
            has_failed: false,
        });
    }
    // Otherwise the parent reads rows, and these are not needed.
    let batches =
        can_project(nodes!(plan.qual)) && targets.clone().all(|target| kind_of(target.result_type()).is_some());
    let (filters, output) = match batches {
        true => (compiler_of_pairs.add_all(nodes!(plan.qual).iter())?, compiler_of_pairs.add_all(targets)?),
        false => (Vec::new(), Vec::new()),
    };

    let mut state = State {
        // The planner does not see that a subquery is nothing but its groups.
        build: side(
            build_keys,
            shape.probe,
            shape.build,
            build,
            shape.build_batches || VectorNode::producing(build).is_some_and(|node| node.kind().always),
        )?,
        probe: side(probe_keys, 0, shape.probe, probe, shape.probe_batches)?,
        table: Table::new(&key_types),
        key_types,
        key_params,
        has_fallible_keys: !build_keys.iter().all(|key| fails_only_by_overflow(*key)),
        key_filters: KeyFilters::new(probe_keys, shape.null_safe..unhashed),
        ranges,
        range_index: None,
        reservation: Default::default(),
        overflow: None,
        key_columns: super::semi_keys::key_columns(probe_keys, build_keys),
        kinds: kinds.into(),
        shape,
        program: compiler_of_pairs.finish(),
        residual,
        may_look_ahead,
        filters,
        output,
        wanted: used_columns(scan),
        has_planned_detoasting: false,
        phase: Phase::Build,
        columns: Rc::default(),
        marks: Marks::default(),
        skips: Skips::default(),
        probed_rows: 0,
        probing: None,
        rows: None,
        spill: Default::default(),
        is_shared: plan.parallel_aware,
        shared: None,
        reported_bytes: 0,
        removed: 0,
        visited_pairs: 0,
        peak: 0,
        table_rows: 0,
    };
    state.clear_build();
    Ok(state)
}
