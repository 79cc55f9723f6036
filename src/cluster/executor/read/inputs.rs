//! The child plans whose rows a DistributedScan broadcasts or repartitions before it sends its query.

use super::fetch::Fetcher;
use super::remote_explain::property;
use super::rows::RowBuffer;
use crate::cluster::executor::exchange::{self, Exchange, Partitioning, Routing};
use crate::cluster::executor::remote_query::{ColumnFormat, ExchangeInput, RemoteQuery};
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecNode, Explain};
use crate::pg::memory::{ScratchContext, stack};
use crate::pg::node::items;

/// Fewer rows are not worth the round trips that leave their encoding to other nodes.
const MIN_REMOTE_ROWS: f64 = 1000.0;

struct Input {
    plan: ExecNode,
    needs_rescan: bool,
    rows_sent: u64,
}

/// One for each of the query's inputs.
pub struct Inputs(Vec<Input>);

impl Inputs {
    pub fn new(plans: Vec<ExecNode>) -> Self {
        Self(plans.into_iter().map(|plan| Input { plan, needs_rescan: false, rows_sent: 0 }).collect())
    }

    /// Passes on changed parameters. Returns whether any input depends on them.
    pub fn note_changes(&self, parent: ExecNode) -> bool {
        self.0.iter().for_each(|input| parent.propagate_parameters(input.plan));
        self.0.iter().any(|input| input.plan.has_changed_parameters())
    }

    /// [`Fetcher::fetch`], with the inputs on the nodes for its duration. So they never outlive a cursor's FETCH or a savepoint.
    pub fn fetch(&mut self, fetcher: &mut Fetcher, map: &ClusterMap, rows: &mut RowBuffer) -> Result<(), OrochiError> {
        if self.0.is_empty() {
            return fetcher.fetch(map, rows);
        }
        stack::check_depth();
        let mut exchanges = Vec::new();
        let outcome = self.send_and_fetch(fetcher, map, rows, &mut exchanges);
        if outcome.is_err() && fetcher.servers.has_failed_standby() {
            exchanges.into_iter().try_for_each(Exchange::close_on_primaries)?;
        }
        outcome
    }

    fn send_and_fetch(
        &mut self,
        fetcher: &mut Fetcher,
        map: &ClusterMap,
        rows: &mut RowBuffer,
        exchanges: &mut Vec<Exchange>,
    ) -> Result<(), OrochiError> {
        let (consumers, mut query) = (fetcher.nodes(map), fetcher.query.clone());
        if consumers.is_empty() {
            return Ok(());
        }
        for (input, description) in self.0.iter_mut().zip(&query.inputs) {
            let placements = map.groups.get(&query.group).cloned().unwrap_or_default();
            let partitioning = description.key.map(|column| Partitioning { column, placements });
            let mut exchange = Exchange::new(map.me, Routing { consumers: consumers.clone(), partitioning });
            exchange.servers = fetcher.servers.clone();
            if std::mem::replace(&mut input.needs_rescan, true) || input.plan.has_changed_parameters() {
                input.plan.executor().context().run(|| input.plan.rescan());
            }
            let sent = exchange.send_plan(*input.plan);
            input.rows_sent += exchange.rows_sent;
            query.template = description.bind(&query.template, exchange.id);
            exchanges.push(exchange);
            sent?;
        }
        with_query(fetcher, RemoteQuery { is_cached: false, ..query }, |fetcher| fetcher.fetch(map, rows))?;
        exchanges.iter().try_for_each(Exchange::close)
    }

    /// Has the nodes of a scan add its rows to an exchange themselves, if the coordinator would only pass them on.
    pub fn produce(
        &mut self,
        fetcher: &mut Fetcher,
        scan: CustomNode,
        top: ExecNode,
        exchange: &mut Exchange,
    ) -> Result<bool, OrochiError> {
        let (Some(positions), Some(map)) = (output_positions(&fetcher.query, top), map::current()?) else {
            return Ok(false);
        };
        let template = exchange::sql::producing(exchange.id, &fetcher.query.template, &positions);
        let query = RemoteQuery {
            template,
            columns: Vec::new(),
            batch_types: Vec::new(),
            includes_coordinator: true,
            is_cached: false,
            ..fetcher.query.clone()
        };
        let _scratch = ScratchContext::enter();
        scan.base().start_timer();
        let mut nothing = RowBuffer::new(scan.scan_slot().descriptor(), &query);
        // After a standby's failure the exchange has some of the rows, so it is the consumer that starts over.
        fetcher.servers = exchange.servers.clone();
        let outcome = exchange
            .open(fetcher.nodes(&map))
            .and_then(|()| with_query(fetcher, query, |fetcher| self.fetch(fetcher, &map, &mut nothing)));
        nothing.end();
        scan.base().stop_timer(|| 0);
        outcome.map(|()| true)
    }

    pub fn explain(&self, descriptions: &[ExchangeInput], out: Explain) {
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
///
/// `top` is the scan, or the DecodeBatches above it.
fn output_positions(query: &RemoteQuery, top: ExecNode) -> Option<Vec<usize>> {
    let plan = top.plan();
    let is_plain = plan.qual.is_null()
        && plan.plan_rows >= MIN_REMOTE_ROWS
        && query.locking.is_none()
        && query.fallback.is_none()
        && query.columns.iter().all(|(_, format)| *format == ColumnFormat::Value);
    let positions = items!(plan.targetlist, TargetEntry).map(|output| {
        let column = output.value().as_var()?;
        match query.batch_types.is_empty() {
            true => query.columns.iter().position(|(number, _)| *number == column.varattno),
            false => usize::try_from(column.varattno - 1).ok(),
        }
    });
    positions
        .collect::<Option<Vec<_>>>()
        .filter(|all| is_plain && (1..=exchange::sql::MAX_COLUMNS).contains(&all.len()))
}
