//! Builds the evaluator of an aggregate call.

use super::collection::{Collection, Inputs};
use super::comparator::{Comparator, sort_keys};
use super::first_row::FirstRows;
use super::folds::Folds;
use super::generic::Generic;
use super::group_sort::GroupSort;
use super::holistic::HolisticCall;
use super::transition::Transition;
use super::values::ArrayBuilder;
use super::{Aggregates, Call, Duplicates, Evaluator};
use crate::execution::expression::kind_of;
use crate::execution::vector_aggregate::approximate::Approximate;
use crate::execution::vector_aggregate::functions::{self, Holistic, Method};
use crate::execution::vector_aggregate::key_types::KeyType;
use crate::execution::vector_aggregate::plan::Mode;
use crate::execution::vector_aggregate::server::Server;
use crate::pg::executor::ExecNode;
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::Aggref;
use crate::pg::sort::SortKey;
use orochi_kernels::aggregate::{Aggregate, Function, Order};
use orochi_kernels::batch::Kind;

pub struct CallPlan<'a> {
    pub call: Ref<Aggref>,
    pub method: Method,
    /// Input columns.
    pub arguments: Vec<(usize, Kind)>,
    pub filter: Option<usize>,
    pub direct: &'a [NodeRef],
    /// The type of the argument, if a hash table has to remove its duplicates.
    pub distinct: Option<KeyType>,
}

impl Aggregates {
    /// Adds a call. Must run in the query's memory context.
    pub fn compile(&mut self, plan: CallPlan<'_>, mode: Mode, is_partitioned: bool, node: ExecNode) {
        let CallPlan { call, method, arguments, filter, direct, distinct } = plan;
        let expressions = functions::arguments(call);
        let first_type = expressions.first().map(|first| first.result_type());
        let sorted = |key: &SortKey| expressions[key.attribute as usize - 1];
        let comparators = |keys: Vec<SortKey>| -> Vec<Comparator> {
            // The delimiter of `string_agg(DISTINCT x, ',')` is a sort key too.
            let needed = keys.iter().enumerate().filter(|(index, key)| *index == 0 || sorted(key).as_const().is_none());
            needed.map(|(_, key)| Comparator::new(*key, sorted(key).result_type())).collect()
        };
        // The functions of ordered-set aggregates sort by themselves.
        let input_order = || if functions::is_ordered_set(call) { Vec::new() } else { sort_keys(call) };
        let new_generic =
            |combines| Generic::new(call, Transition::new(call, direct, mode, combines, node), input_order());
        let duplicates = match distinct {
            None => Duplicates::Kept,
            Some(key) if is_partitioned => Duplicates::Filtered(key, None),
            Some(_) => Duplicates::Deferred,
        };
        let generic =
            (method.is_holistic() || matches!(duplicates, Duplicates::Filtered(..))).then(|| new_generic(false));
        let first_rows =
            |keys, array| Evaluator::Accumulator(Box::new(FirstRows::new(comparators(keys), expressions.len(), array)));
        let evaluator = match method {
            Method::Kernel(function) => {
                let compared =
                    first_type.filter(|_| matches!(function, Function::Extreme { order: Order::Server, .. }));
                self.server
                    .comparisons
                    .push(compared.and_then(|compared| Server::comparison(compared, call.inputcollid)));
                self.kernels.push(Aggregate::new(function, first_type.and_then(kind_of), self.kernels.len()));
                Evaluator::Kernel(self.kernels.len() - 1, Approximate::of(call))
            }
            Method::Fold(fold) => Evaluator::Accumulator(Box::new(Folds::new(fold))),
            Method::Combinable => Evaluator::Accumulator(Box::new(new_generic(true))),
            Method::FirstElement => first_rows(sort_keys(call), first_type.map(ArrayBuilder::new)),
            Method::FirstBy(operator) => first_rows(
                vec![SortKey {
                    attribute: expressions.len() as i16,
                    operator,
                    collation: call.inputcollid,
                    nulls_first: false,
                }],
                None,
            ),
            Method::Holistic(method) => {
                let is_multiset = matches!(method, Holistic::OrderedSet(_));
                let sort = GroupSort::new(
                    comparators(if is_multiset { sort_keys(call) } else { input_order() }),
                    !call.aggdistinct.is_null(),
                );
                let inputs = Inputs { arguments: arguments.clone(), filter, is_multiset };
                let collection =
                    self.collections.iter().position(|known| known.inputs == inputs).unwrap_or_else(|| {
                        self.collections.push(Collection::new(inputs));
                        self.collections.len() - 1
                    });
                Evaluator::Holistic(Box::new(HolisticCall {
                    method,
                    collection,
                    sort,
                    array: first_type.map(ArrayBuilder::new),
                }))
            }
        };
        let arguments = arguments.into_iter().map(|(column, _)| column).collect();
        self.calls.push(Call { arguments, filter, evaluator, duplicates, generic });
    }
}
