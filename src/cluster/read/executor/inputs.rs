//! The child plans whose rows a DistributedScan broadcasts or repartitions before it sends its query.

use super::fetch::Fetcher;
use super::remote_explain::property;
use super::rows::RowBuffer;
use crate::cluster::exchange::{self, Exchange, Partitioning, Routing};
use crate::cluster::map::{self, ClusterMap};
use crate::cluster::read::remote_query::{ColumnFormat, ExchangeInput, RemoteQuery};
use crate::pg::error::OrochiError;
use crate::pg::memory::{ScratchContext, stack};
use crate::pg::node::{Ref, field, items};
use crate::pg::pg_sys::{self, PlanState, ScanState, Var};

/// Fewer rows are not worth the round trips that leave their encoding to other nodes.
const MIN_REMOTE_ROWS: f64 = 1000.0;

struct Input {
    plan: Ref<PlanState>,
    needs_rescan: bool,
    rows_sent: u64,
}

/// One for each of the query's inputs.
pub struct Inputs(Vec<Input>);

impl Inputs {
    pub fn new(plans: impl Iterator<Item = Ref<PlanState>>) -> Self {
        Self(plans.map(|plan| Input { plan, needs_rescan: false, rows_sent: 0 }).collect())
    }

    /// Passes on changed parameters. Returns whether any input depends on them.
    pub fn note_changes(&self, parent: Ref<PlanState>) -> bool {
        for input in self.0.iter().filter(|_| !parent.chgParam.is_null()) {
            // SAFETY: both nodes have begun.
            unsafe { pg_sys::UpdateChangedParamSet(input.plan.raw(), parent.chgParam) };
        }
        self.0.iter().any(|input| !input.plan.chgParam.is_null())
    }

    /// [`Fetcher::fetch`], with the inputs on the nodes for its duration. So they never outlive a cursor's FETCH or a savepoint.
    pub fn fetch(&mut self, fetcher: &mut Fetcher, map: &ClusterMap, rows: &mut RowBuffer) -> Result<(), OrochiError> {
        if self.0.is_empty() {
            return fetcher.fetch(map, rows);
        }
        stack::check_depth();
        let (consumers, mut query, mut exchanges) = (fetcher.nodes(map), fetcher.query.clone(), Vec::new());
        if consumers.is_empty() {
            return Ok(());
        }
        for (input, description) in self.0.iter_mut().zip(&query.inputs) {
            let placements = map.groups.get(&query.group).cloned().unwrap_or_default();
            let partitioning = description.key.map(|column| Partitioning { column, placements });
            let mut exchange = Exchange::new(map.me, Routing { consumers: consumers.clone(), partitioning });
            if std::mem::replace(&mut input.needs_rescan, true) || !input.plan.chgParam.is_null() {
                // SAFETY: the node has begun, and allocates in its query's memory context.
                unsafe {
                    let before = pg_sys::MemoryContextSwitchTo((*input.plan.state).es_query_cxt);
                    pg_sys::ExecReScan(input.plan.raw());
                    pg_sys::MemoryContextSwitchTo(before);
                }
            }
            exchange.send_plan(input.plan)?;
            input.rows_sent += exchange.rows_sent;
            query.template = description.bind(&query.template, exchange.id);
            exchanges.push(exchange);
        }
        with_query(fetcher, RemoteQuery { is_cached: false, ..query }, |fetcher| fetcher.fetch(map, rows))?;
        exchanges.into_iter().try_for_each(Exchange::close)
    }

    /// Has the nodes of a scan add its rows to an exchange themselves, if the coordinator would only pass them on.
    pub fn produce(
        &mut self,
        fetcher: &mut Fetcher,
        scan: Ref<ScanState>,
        exchange: &mut Exchange,
    ) -> Result<bool, OrochiError> {
        let (Some(positions), Some(map)) = (output_positions(&fetcher.query, scan), map::current()?) else {
            return Ok(false);
        };
        let template = exchange::sql::producing(exchange.id, &fetcher.query.template, &positions);
        let query = RemoteQuery {
            template,
            columns: Vec::new(),
            includes_coordinator: true,
            is_cached: false,
            ..fetcher.query.clone()
        };
        let (_scratch, instrument) = (ScratchContext::enter(), field!(scan.ps.instrument));
        // SAFETY: the node is not running. The buffer is for its rows, and is ended before its memory context.
        let mut nothing = unsafe {
            instrument.into_iter().for_each(|instrument| pg_sys::InstrStartNode(instrument.raw()));
            RowBuffer::new((*scan.ss_ScanTupleSlot).tts_tupleDescriptor, &query)
        };
        exchange.open(fetcher.nodes(&map))?;
        with_query(fetcher, query, |fetcher| self.fetch(fetcher, &map, &mut nothing))?;
        nothing.end();
        // SAFETY: started above.
        instrument.into_iter().for_each(|instrument| unsafe { pg_sys::InstrStopNode(instrument.raw(), 0.0) });
        Ok(true)
    }

    pub fn explain(&self, descriptions: &[ExchangeInput], out: Ref<pg_sys::ExplainState>) {
        for ((input, description), number) in self.0.iter().zip(descriptions).zip(1..) {
            let method =
                description.key.map_or("Broadcast".into(), |column| format!("Repartition by column {}", column + 1));
            let sent = if out.analyze { format!(" (rows sent: {})", input.rows_sent) } else { String::new() };
            property(&format!("Exchange {number}"), &(method + &sent), out);
        }
    }
}

fn with_query<R>(fetcher: &mut Fetcher, query: RemoteQuery, run: impl FnOnce(&mut Fetcher) -> R) -> R {
    let original = std::mem::replace(&mut fetcher.query, query);
    let result = run(fetcher);
    fetcher.query = original;
    result
}

/// The result column of the remote query for each output of its scan. `None` if the scan does more than return them.
fn output_positions(query: &RemoteQuery, scan: Ref<ScanState>) -> Option<Vec<usize>> {
    let plan = field!(scan.ps.plan)?;
    let is_plain = plan.qual.is_null()
        && plan.plan_rows >= MIN_REMOTE_ROWS
        && query.locking.is_none()
        && query.fallback.is_none()
        && query.columns.iter().all(|(_, format)| *format == ColumnFormat::Value);
    let positions = items!(plan.targetlist, TargetEntry).map(|output| {
        let column = output.value().cast::<Var>()?;
        query.columns.iter().position(|(number, _)| *number == column.varattno)
    });
    positions
        .collect::<Option<Vec<_>>>()
        .filter(|all| is_plain && (1..=exchange::sql::MAX_COLUMNS).contains(&all.len()))
}
