//! One execution of a remote query, on all of its nodes at once.

use super::local::LocalQuery;
use super::recheck::Source;
use super::remote_explain;
use super::remote_row::{self, RemoteRow};
use super::rows::RowBuffer;
use crate::cluster::executor::newest_chunks::Cutoffs;
use crate::cluster::executor::remote_query::{RemoteQuery, executor_parameters};
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::shard_pruning::Shards;
use crate::cluster::planner::shippable;
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transaction::snapshot::{self, DistributedSnapshot, Isolation, StandbyReads};
use crate::cluster::transaction::unseen;
use crate::cluster::transport::codec::Encoder;
use crate::cluster::transport::{self, Servers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::substatement::execute_unplanned;
use crate::pg::executor::{CompiledExpr, CustomNode, Executor};
use crate::pg::node::{NodeRef, build};
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The factor by which a row limit is raised.
const LIMIT_GROWTH: usize = 8;

/// Invariant: the expressions were initialised for `node`, which lives as long as this.
pub struct Fetcher {
    pub query: RemoteQuery,
    node: CustomNode,
    executor: Executor,
    is_table_scan: bool,
    parameters: Vec<CompiledExpr>,
    key: Option<CompiledExpr>,
    row_limit: Option<CompiledExpr>,
    /// What the row limit is multiplied by.
    limit_factor: usize,
    /// The row limit, if a node has reached it in the last execution.
    truncated_at: Option<usize>,
    /// The snapshots that nodes hold for the query; none if each takes its own.
    point: Option<Rc<DistributedSnapshot>>,
    standby_reads: Option<Rc<StandbyReads>>,
    /// Those of the current or last execution.
    pub servers: Servers,
    /// The current user when the query started.
    pub user: Oid,
    /// Of each node's last execution under EXPLAIN ANALYZE.
    pub plans: Vec<(NodeId, String)>,
    /// The batches of a sorted scan so far, from all nodes, and the rows in them.
    pub batches: (usize, usize),
}

impl Fetcher {
    /// For a DistributedScan that is being initialized.
    pub fn new(node: CustomNode) -> Self {
        let (plan, executor) = (node.plan(), node.executor());
        let query = RemoteQuery::of_plan(plan);
        let prepare = |value: NodeRef| node.base().compile(value);
        let point = Source::of(executor).map_or_else(|| snapshot::point(executor.es_snapshot), Source::point);
        Self {
            parameters: query.parameters.iter().copied().map(prepare).collect(),
            key: query.key_filter.map(|filter| prepare(filter.value)),
            row_limit: query.row_limit.map(prepare),
            limit_factor: 1,
            truncated_at: None,
            standby_reads: point.as_ref().and_then(snapshot::standby_reads),
            servers: Servers::default(),
            point,
            is_table_scan: plan.scan.scanrelid > 0,
            node,
            user: server::current_user(),
            plans: Vec::new(),
            batches: (0, 0),
            executor,
            query,
        }
    }

    fn evaluate(&self, expression: CompiledExpr) -> Option<Datum> {
        // SAFETY: the fetcher's expressions read no row, only parameters, which the node's context supplies.
        unsafe { expression.evaluate(self.node.eval_context()) }
    }

    fn shards(&self, map: &ClusterMap) -> Shards {
        // SAFETY: the value is that of the query's key filter.
        self.key.map_or(Shards::All, |key| unsafe { self.query.shards(self.evaluate(key), map) })
    }

    /// The nodes that are left after shard pruning, including the coordinator.
    pub fn nodes(&self, map: &ClusterMap) -> BTreeSet<NodeId> {
        self.shards(map).nodes(map, &self.query.group)
    }

    /// Whether all statements of the scan see the same rows.
    pub fn holds_snapshot(&self) -> bool {
        self.point.is_some()
    }

    /// For EXPLAIN, which has no values of outer rows, and with GENERIC_PLAN no parameters.
    pub fn expected_nodes(&self, map: &ClusterMap) -> BTreeSet<NodeId> {
        let is_known = self.query.key_filter.is_some_and(|filter| match self.executor.es_param_list_info.is_null() {
            true => !filter.value.contains(&mut |node| node.as_param().is_some()),
            false => executor_parameters(filter.value).is_empty(),
        });
        if is_known { self.shards(map) } else { Shards::All }.nodes(map, &self.query.group)
    }

    pub fn local_query(&self, query: &RemoteQuery, map: &ClusterMap) -> LocalQuery {
        let types = query.parameters.iter().map(|value| value.result_type()).collect();
        LocalQuery { text: query.text(map.version, false), reader: query.reader, types, executor: self.executor }
    }

    /// Runs a fetch into empty buffers, on standbys if the query uses any. If one fails, it clears them and repeats the fetch on the primaries.
    pub fn with_fallback<B, R>(
        &mut self,
        buffers: &mut B,
        clear: impl FnOnce(&mut B),
        mut fetch: impl FnMut(&mut Self, &mut B) -> Result<R, OrochiError>,
    ) -> Result<R, OrochiError> {
        if let Some(reads) = self.standby_reads.clone() {
            self.servers = reads.servers()?;
            match fetch(self, buffers) {
                Err(error) if self.servers.has_failed_standby() => reads.abandon(&error),
                outcome => return outcome,
            }
            self.servers = Servers::default();
            clear(buffers);
        }
        fetch(self, buffers)
    }

    /// Where a node has run the query, if `orochi.standby_reads` applies.
    pub fn describe_server(&self, node: NodeId) -> Option<String> {
        self.standby_reads.as_ref()?.describe(&self.servers, node)
    }

    /// `rows` must have been created for the same query.
    pub fn fetch(&mut self, map: &ClusterMap, rows: &mut RowBuffer) -> Result<(), OrochiError> {
        if let Some(fallback) = self.query.fallback.filter(|_| !shippable::has_default_output_styles()) {
            execute_unplanned(fallback, self.executor, &mut |row| rows.add_local(row).or_raise());
            return Ok(());
        }
        if let Some(newest) = self.query.newest.clone()
            && let Some(cutoffs) = Cutoffs::of(newest.hypertable)
        {
            let mut query = RemoteQuery { template: newest.template, ..self.query.clone() };
            query.parameters.push(build::null(cutoffs.kind));
            for cutoff in cutoffs.values {
                self.execute(Some((&query, cutoff)), map, rows)?;
                if rows.len() >= newest.rows {
                    return Ok(());
                }
                rows.clear();
            }
        }
        self.execute(None, map, rows)
    }

    /// Runs the query, or a variant with the value of its additional parameter.
    fn execute(
        &mut self,
        variant: Option<(&RemoteQuery, Datum)>,
        map: &ClusterMap,
        rows: &mut RowBuffer,
    ) -> Result<(), OrochiError> {
        let query = variant.map_or(&self.query, |(query, _)| query);
        let mut nodes = self.nodes(map);
        let runs_here = nodes.remove(&map.me) && self.query.includes_coordinator;
        if nodes.is_empty() && !runs_here {
            return Ok(());
        }
        let values: Vec<_> = self
            .parameters
            .iter()
            .map(|value| self.evaluate(*value))
            .chain(variant.map(|(_, value)| Some(value)))
            .collect();
        let raised = (self.limit_factor > 1).then(|| RemoteQuery {
            template: format!("{} * {}", self.query.template, self.limit_factor),
            ..self.query.clone()
        });
        let replies = self.send(raised.as_ref().unwrap_or(query), map, nodes, &values, rows)?;
        self.truncated_at = None;
        self.plans.clear();
        if runs_here {
            // SAFETY: the values are those of the parameters, and the rows those of the remote query.
            let plan = unsafe {
                self.local_query(query, map)
                    .execute(&values, self.query.is_cached, &mut |row| rows.add_local(row).or_raise())?
            };
            self.plans.extend(plan.map(|plan| (map.me, plan)));
        }
        let row_limit = self
            .row_limit
            .and_then(|limit| self.evaluate(limit))
            .map(|limit| limit.value().saturating_mul(self.limit_factor));
        for (link, reply) in replies {
            let mut count = 0;
            while let Some(answer) = reply.next()? {
                count += answer.rows();
                rows.add_remote(&answer, link.node().id)?;
            }
            self.truncated_at = self.truncated_at.or(row_limit.filter(|limit| count >= *limit));
            if self.executor.es_instrument != 0 {
                self.plans.push(remote_explain::fetch(&link)?);
            }
        }
        Ok(())
    }

    /// Raises the row limit for the next execution if a node has reached it, and the query has `consumed` as many rows.
    pub fn raise_limit(&mut self, consumed: usize) -> bool {
        let is_reached = self.truncated_at.take_if(|limit| consumed >= *limit).is_some();
        if is_reached {
            self.limit_factor *= LIMIT_GROWTH;
        }
        is_reached
    }

    /// Fetches a row for a recheck into an empty buffer, if it meets the shipped conditions.
    pub fn fetch_row(&mut self, map: &ClusterMap, row: RemoteRow, rows: &mut RowBuffer) -> Result<(), OrochiError> {
        let mut next = Some(row);
        while let Some(row) = next {
            self.fetch_version(map, row, rows)?;
            next = if rows.len() == 0 { row.successor()? } else { None };
        }
        Ok(())
    }

    fn fetch_version(&mut self, map: &ClusterMap, row: RemoteRow, rows: &mut RowBuffer) -> Result<(), OrochiError> {
        let Some(recheck) = self.query.recheck.as_ref().filter(|_| self.point.is_some()) else {
            return Err(remote_row::concurrent_update("The row is joined with rows on other nodes."));
        };
        let template =
            format!("{}tableoid = '{}'::oid AND ctid = '{}'::tid", recheck.template, row.shard.oid, row.ctid());
        let values: Vec<_> = (0..recheck.parameters).map(|index| self.parameter(index)).collect();
        let query = RemoteQuery { template, is_cached: false, ..self.query.clone() };
        // The query's snapshot does not see a later version. A new one does, unless that version has a successor.
        let held = self.point.take_if(|_| row.is_updated);
        let replies = self.send(&query, map, [row.shard.node].into(), &values, rows);
        self.point = self.point.take().or(held);
        for (_, reply) in replies? {
            while let Some(answer) = reply.next()? {
                rows.add_remote(&answer, row.shard.node)?;
            }
        }
        Ok(())
    }

    /// Runs one batch of a sorted scan on these nodes at once, each with its own buffer.
    ///
    /// # Safety
    /// `values` must be those of the query's parameters, and the buffers must have been created for it.
    pub unsafe fn fetch_batch(
        &mut self,
        query: &RemoteQuery,
        map: &ClusterMap,
        values: &[Option<Datum>],
        buffers: &mut [(NodeId, &mut RowBuffer)],
    ) -> Result<(), OrochiError> {
        let Some((_, first)) = buffers.first() else { return Ok(()) };
        let nodes: BTreeSet<_> = buffers.iter().map(|(node, _)| *node).collect();
        self.plans.retain(|(node, _)| !nodes.contains(node));
        let replies = self.send(query, map, nodes, values, first)?;
        if let Some((_, rows)) = buffers.iter_mut().find(|(node, _)| *node == map.me) {
            // SAFETY: the coordinator runs the same query as the nodes, with the same values.
            let plan = unsafe {
                self.local_query(query, map).execute(values, false, &mut |row| rows.add_local(row).or_raise())?
            };
            self.plans.extend(plan.map(|plan| (map.me, plan)));
        }
        for (link, reply) in replies {
            let Some((node, rows)) = buffers.iter_mut().find(|(node, _)| *node == link.node().id) else { continue };
            while let Some(answer) = reply.next()? {
                rows.add_remote(&answer, *node)?;
            }
            if self.executor.es_instrument != 0 {
                self.plans.push(remote_explain::fetch(&link)?);
            }
        }
        self.batches.0 += buffers.len();
        self.batches.1 += buffers.iter().map(|(_, rows)| rows.len()).sum::<usize>();
        Ok(())
    }

    /// Runs the query's bulk fetch on the other nodes. Returns whether `rows` are complete.
    pub fn fetch_bulk(&self, map: &ClusterMap, rows: &mut RowBuffer) -> Result<bool, OrochiError> {
        let Some(bulk) = &self.query.bulk else { return Ok(false) };
        let query = RemoteQuery { template: bulk.template.clone(), is_cached: false, ..self.query.clone() };
        let has_fixed_key = query.key_filter.is_some_and(|filter| executor_parameters(filter.value).is_empty());
        let shards = if has_fixed_key { self.shards(map) } else { Shards::All };
        let values: Vec<_> = (0..bulk.parameters).map(|index| self.parameter(index)).collect();
        let mut count = 0;
        for (link, reply) in self.send(&query, map, shards.nodes(map, &query.group), &values, rows)? {
            while let Some(answer) = reply.next()? {
                count += answer.rows();
                rows.add_remote(&answer, link.node().id)?;
            }
        }
        Ok(count < bulk.max_rows)
    }

    pub fn parameter(&self, index: usize) -> Option<Datum> {
        self.evaluate(self.parameters[index])
    }

    /// Starts a query on `nodes`, except the coordinator.
    fn send(
        &self,
        query: &RemoteQuery,
        map: &ClusterMap,
        mut nodes: BTreeSet<NodeId>,
        values: &[Option<Datum>],
        rows: &RowBuffer,
    ) -> Result<Vec<(Rc<transport::Link>, transport::Reply)>, OrochiError> {
        let is_only_step =
            query.has_single_key() && query.order.is_none() && query.inputs.is_empty() && self.point.is_none();
        nodes.remove(&map.me);
        if nodes.is_empty() {
            return Ok(Vec::new());
        }
        let instruments = self.executor.es_instrument;
        let is_plain = !query.may_write && self.point.is_none() && instruments == 0;
        let text = query.text(map.version, self.point.is_some());
        let encode = |(value, source): (&Option<Datum>, &NodeRef)| {
            // SAFETY: each value is that of its expression, and its text is copied at once.
            value.map(|value| unsafe { Encoder::new(source.result_type()).encode(value).to_owned() })
        };
        let parameters: Vec<_> = values.iter().zip(&query.parameters).map(encode).collect();
        let is_top_level = || server::transaction_level() == 1;
        let is_autocommit =
            is_plain && query.key_filter.is_some() && snapshot::isolation() == Isolation::Statement && is_top_level();
        let start = |node: &NodeId| {
            if self.is_table_scan {
                unseen::require_seen(query.table, *node)?;
            } else if unseen::is_any() {
                // SAFETY: the executor's statement lives as long as the running query.
                unsafe { unseen::require_all_seen(self.executor.es_plannedstmt, *node)? };
            }
            let link = if is_autocommit { transport::to_autocommit(*node) } else { self.servers.link(*node) }?;
            if self.servers.standby(*node).is_none() {
                self.point.iter().try_for_each(|point| point.use_on(&link))?;
            }
            if instruments != 0 {
                remote_explain::request(&link, instruments)?;
            }
            if query.may_write {
                link.may_have_written.set(true);
                if is_only_step && server::last_statement::ends_with(self.node.base()) {
                    crate::cluster::transaction::end_with_next(&link, true);
                }
            }
            let statement = Deparsed { text: &text, check_as: CheckAs::all(query.reader) };
            let reply = link.query_deparsed(
                statement,
                (query.is_cached && instruments == 0).then(|| rows.shape()),
                &parameters,
            )?;
            Ok((link, reply))
        };
        nodes.iter().map(start).collect()
    }
}
