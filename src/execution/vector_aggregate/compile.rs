//! Builds the executor state from the plan.

use super::aggregates::{Aggregates, CallPlan};
use super::approximate::Approximate;
use super::batches::Output;
use super::distinct::Distinct;
use super::functions::{self, Method};
use super::grouping_sets::NUMBER;
use super::inputs::{Expression, Inputs};
use super::key_types::{KeyType, key_type};
use super::output::RowOutput;
use super::partitions::Layout;
use super::plan::Mode;
use super::resources::Resources;
use super::shape::Shape;
use super::state::State;
use super::table::Table;
use crate::execution::contexts::Contexts;
use crate::execution::custom_path::scan_columns;
use crate::execution::expression::{Compiler, kind_of, kinds_of};
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode};
use crate::pg::node::{NodeRef, children, nodes};
use crate::pg::{compat, pg_sys};
use orochi_kernels::aggregate::{Equality, Function};
use orochi_kernels::batch::Kind;

/// The assumed number of processes in a parallel plan.
const PROCESSES: usize = 4;

fn invalid() -> OrochiError {
    OrochiError::Internal("invalid VectorAggregate plan".into())
}

struct Builder<'a> {
    shape: &'a Shape,
    keys: Vec<KeyType>,
    processes: usize,
    compiler: Compiler,
    expressions: Vec<Expression>,
    distincts: Vec<Distinct>,
}

impl Builder<'_> {
    /// The input column of an expression. Calls share equal ones.
    fn input(
        &mut self,
        node: NodeRef,
        filter: Option<usize>,
        approximate: Option<Approximate>,
        is_summand: bool,
    ) -> Result<(usize, Kind), OrochiError> {
        let root = self.compiler.add(node)?;
        let kind =
            if approximate.is_some() { Kind::Word(8) } else { kind_of(node.result_type()).ok_or_else(invalid)? };
        let is_same = |known: &Expression| (known.root, known.filter) == (root, filter) && known.approximate.is_none();
        let known = self.expressions.iter().position(is_same).filter(|_| approximate.is_none());
        let index = known.unwrap_or_else(|| {
            self.expressions.push(Expression { root, kind, filter, approximate, is_summand });
            self.expressions.len() - 1
        });
        self.expressions[index].is_summand &= is_summand;
        Ok((self.keys.len() + index, kind))
    }

    /// Gives a DISTINCT call a table for each grouping set.
    fn deduplicate(&mut self, call: usize, inputs: &[(usize, Kind)], filter: Option<usize>, types: &[KeyType]) {
        let arguments: Vec<usize> = inputs.iter().map(|input| input.0).collect();
        let has_bitmaps = self.shape.bitmap_counts.contains(&call);
        for number in 0..self.shape.sets.len().max(1) {
            let set = (!self.shape.sets.is_empty()).then_some(number);
            let is_same = |known: &&mut Distinct| {
                (known.set, &known.arguments) == (set, &arguments)
                    && known.table.layout.keys.ends_with(types)
                    && known.has_bitmaps == has_bitmaps
            };
            if let Some(known) = self.distincts.iter_mut().find(is_same) {
                known.calls.push(call);
                continue;
            }
            let keys: Vec<usize> =
                set.map_or_else(|| (0..self.keys.len()).collect(), |set| self.shape.sets[set].clone());
            let (inputs, aggregates) = if has_bitmaps {
                (vec![(types[0].0, None)], Aggregates::bitmaps(keys.len() + 1))
            } else {
                Default::default()
            };
            let layout =
                Layout { keys: keys.iter().map(|key| self.keys[*key]).chain(types.iter().copied()).collect(), inputs };
            let table = Table::new(self.distincts.len() + 1, layout, aggregates, false, self.processes);
            self.distincts.push(Distinct {
                table,
                set,
                keys,
                arguments: arguments.clone(),
                filter,
                calls: vec![call],
                has_bitmaps,
            });
        }
    }

    fn aggregates(
        &mut self,
        calls: &[NodeRef],
        expressions: &[NodeRef],
        node: ExecNode,
    ) -> Result<Aggregates, OrochiError> {
        let (shape, mut aggregates) = (self.shape, Aggregates::default());
        for (number, (call, &[start, filter])) in calls.iter().zip(&shape.calls).enumerate() {
            let call = call.as_aggref().ok_or_else(invalid)?;
            // SAFETY: queries run inside a transaction.
            unsafe { compat::check_execute(call.aggfnoid, pg_sys::ObjectType::OBJECT_AGGREGATE) };
            let method = Method::of(call, shape.first_elements.contains(&number));
            let mut plan = CallPlan { call, method, arguments: Vec::new(), filter: None, direct: &[], distinct: None };
            if shape.mode != Mode::Final {
                let (arguments, rest) = expressions[start.unwrap_or(0)..].split_at(functions::arguments(call).len());
                plan.direct = &rest[..children!(call.aggdirectargs).len()];
                plan.filter = filter
                    .map(|filter| self.input(expressions[filter], None, None, false))
                    .transpose()?
                    .map(|input| input.0);
                let fields = functions::counted_fields(call, arguments).filter(|_| !shape.is_partitioned);
                let arguments = fields.as_deref().unwrap_or(arguments);
                if fields.is_some() {
                    plan.method = Method::Kernel(Function::Rows);
                }
                let mut approximate = Approximate::of(call);
                let is_summand = call.aggdistinct.is_null()
                    && matches!(plan.method, Method::Kernel(Function::SumToNumeric | Function::Average));
                for argument in if approximate.is_some() { &arguments[..1] } else { arguments } {
                    plan.arguments.push(self.input(*argument, plan.filter, approximate.take(), is_summand)?);
                }
                if !call.aggdistinct.is_null() && !plan.method.is_holistic() {
                    let types: Vec<KeyType> =
                        arguments.iter().copied().map(key_type).collect::<Option<_>>().ok_or_else(invalid)?;
                    plan.distinct = types.first().copied();
                    if !shape.is_partitioned {
                        self.deduplicate(number, &plan.arguments, plan.filter, &types);
                    }
                }
            }
            aggregates.compile(plan, shape.mode, shape.is_partitioned, node);
        }
        Ok(aggregates)
    }
}

pub fn compile(node: CustomNode, flags: ExecFlags) -> Result<State, OrochiError> {
    let (parent, scan) = (node.base(), node.plan());
    let [child] = node.init_children(flags)[..] else { return Err(invalid()) };
    let shape = Shape::decode(nodes!(scan.custom_private)).ok_or_else(invalid)?;
    let entries = scan_columns(scan);
    let kinds = kinds_of(&entries);
    let mut keys: Vec<KeyType> =
        shape.keys.iter().map(|key| key_type(entries[*key])).collect::<Option<_>>().ok_or_else(invalid)?;
    if !shape.sets.is_empty() {
        keys.push((NUMBER, Equality::Whole));
    }
    let processes = if shape.mode == Mode::Partial || scan.scan.plan.parallel_aware { PROCESSES } else { 1 };
    let compiler = Compiler::for_node(node, kinds[..shape.columns].to_vec());
    let mut builder =
        Builder { shape: &shape, keys, processes, compiler, expressions: Vec::new(), distincts: Vec::new() };
    let aggregates = builder.aggregates(&entries[shape.columns..], &children!(scan.custom_exprs), parent)?;
    let Builder { keys, compiler, expressions, distincts, .. } = builder;
    let layout = Layout { keys, inputs: expressions.iter().map(|input| (input.kind, input.filter)).collect() };
    let states = shape.calls.iter().filter(|_| shape.mode == Mode::Final).map(|[state, _]| *state);
    Ok(State {
        child,
        mode: shape.mode,
        batches: shape.batches,
        kinds,
        child_columns: shape.columns,
        states: states.collect::<Option<_>>().ok_or_else(invalid)?,
        keys: shape.keys,
        sets: shape.sets,
        grouping_calls: shape.grouping_calls,
        inputs: Inputs { program: compiler.finish(), expressions },
        table: Table::new(0, layout, aggregates, shape.is_partitioned, processes),
        resources: Resources::new(Contexts(parent), distincts.len() + 1, shape.partition_bits),
        distincts,
        filled: false,
        next: 0,
        exchanged: Vec::new(),
        exchange: None,
        output: Output::new(node)?.map(Box::new),
        row_output: RowOutput::default(),
    })
}
