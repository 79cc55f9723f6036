//! Merges the sorted [`Stream`]s of all nodes into the scan's buffer, as far as the scan is read.

use super::fetch::Fetcher;
use super::rows::RowBuffer;
use super::stream::Stream;
use crate::ann::sys::restart::Progress;
use crate::cluster::executor::remote_query::{ColumnFormat, MergeOrder, RemoteQuery};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::pg::catalog::types::TypeLayout;
use crate::pg::error::OrochiError;
use crate::pg::executor::Descriptor;
use crate::pg::memory::{Context, ScratchContext, work_mem_kilobytes};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::Datum;
use crate::pg::sort::SortKey;
use crate::pg::sort::comparator::RowComparator;
use crate::pg::types::datum;
use crate::pg::{OidExt, server};
use std::rc::Rc;

/// Rows that are merged at a time, so that a buffer on disk does not alternate between reading and writing.
const CHUNK: usize = 1024;
/// The minimum of `work_mem`.
const MIN_KILOBYTES: i32 = 64;

/// Invariant: the comparator, the streams and the values are allocated in `memory`, which lives until [`Merge::end`] or the query's end.
pub struct Merge {
    memory: Context,
    order: MergeOrder,
    /// The remote query, with the sort keys among its columns.
    query: RemoteQuery,
    /// The map that has selected the nodes.
    map: Rc<ClusterMap>,
    /// The parameters, which are the same for all batches.
    values: Vec<Option<Datum>>,
    comparator: RowComparator,
    streams: Vec<Stream>,
    is_started: bool,
    is_batched: bool,
    /// Only if the nodes may use a vector index.
    progress: Option<Rc<Progress>>,
}

impl Merge {
    /// # Safety
    /// The current memory context must be the query's, and `scan` the descriptor of the fetcher's scan.
    pub unsafe fn new(
        fetcher: &Fetcher,
        order: &MergeOrder,
        map: Rc<ClusterMap>,
        scan: Descriptor<'static>,
        progress: Option<Rc<Progress>>,
    ) -> Self {
        let mut query = fetcher.query.clone();
        let nodes = fetcher.nodes(&map);
        let limit = match &progress {
            // Without a held snapshot, two statements could see different rows.
            _ if !fetcher.holds_snapshot() => None,
            // A later batch could have a row that sorts before those already returned.
            Some(progress) if progress.needs_all_rows() => None,
            Some(progress) => progress.first_batch().map(|rows| order.first_batch.max(rows as u64)),
            None => Some(order.first_batch),
        };
        let memory = Context::current().child(c"Orochi merge");
        memory.run(|| {
            let (descriptor, keys) = add_key_columns(scan, order, &mut query);
            let copy = |(index, source): (usize, &NodeRef)| {
                let (layout, value) = (TypeLayout::of(source.result_type()), fetcher.parameter(index)?);
                // SAFETY: the value is that of `source`, whose type gives the layout.
                Some(unsafe { datum::copy(value, layout) })
            };
            let values = query.parameters.iter().enumerate().filter(|_| !nodes.is_empty()).map(copy).collect();
            let kilobytes = (work_mem_kilobytes() / nodes.len().max(1) as i32).max(MIN_KILOBYTES);
            let streams =
                nodes.into_iter().map(|node| Stream::new(node, descriptor, &query, kilobytes, limit)).collect();
            let comparator = RowComparator::new(&keys);
            Self {
                memory,
                order: order.clone(),
                query,
                map,
                values,
                comparator,
                streams,
                is_started: false,
                is_batched: limit.is_some(),
                progress,
            }
        })
    }

    /// Appends at least one row to the scan's buffer, unless none is left. The current memory context must be the query's.
    pub fn extend(&mut self, fetcher: &mut Fetcher, output: &mut RowBuffer) -> Result<(), OrochiError> {
        if !std::mem::replace(&mut self.is_started, true) && !self.streams.is_empty() {
            self.fetch(fetcher, 0..self.streams.len())?;
        }
        while let Some(index) = self.streams.iter().position(Stream::needs_batch) {
            self.fetch(fetcher, index..index + 1)?;
        }
        for _ in 0..CHUNK {
            let heads = self.streams.iter_mut().filter_map(|stream| Some((stream.head()?, stream)));
            // SAFETY: a head is a row with the descriptor that the comparator was made for.
            let first =
                heads.min_by(|(left, _), (right, _)| unsafe { self.comparator.compare(left.raw(), right.raw()) });
            let Some((row, stream)) = first else { break };
            // SAFETY: a stream's descriptor begins with the scan's columns.
            unsafe { output.add_columns_of(row) }?;
            stream.advance(&mut self.comparator, &self.order)?;
            if stream.needs_batch() {
                break;
            }
        }
        Ok(())
    }

    /// Fetches the next batch of streams that are at the same position.
    fn fetch(&mut self, fetcher: &mut Fetcher, streams: std::ops::Range<usize>) -> Result<(), OrochiError> {
        let streams = &mut self.streams[streams];
        let mut query = self.query.clone();
        query.template += &streams[0].clauses(&self.order);
        query.is_cached = false;
        // A cursor may be read under another role than the one that opened it.
        if query.reader.is_invalid() && fetcher.user != server::current_user() {
            query.reader = fetcher.user;
        }
        // If a shard of the group has moved, the old version makes the node raise a serialization failure.
        let has_same_shards = |map: &Rc<ClusterMap>| map.groups.get(&query.group) == self.map.groups.get(&query.group);
        let map = map::current()?.filter(has_same_shards).unwrap_or_else(|| self.map.clone());
        streams.iter_mut().for_each(|stream| stream.discard_batch(&mut self.comparator));
        {
            let _scratch = ScratchContext::enter();
            let mut buffers: Vec<(NodeId, _)> =
                streams.iter_mut().map(|stream| (stream.node, &mut stream.rows)).collect();
            fetcher.with_fallback(
                &mut buffers,
                |buffers| buffers.iter_mut().for_each(|(_, rows)| rows.clear()),
                // SAFETY: `new` has evaluated the query's parameters, and created the buffers for its columns.
                |fetcher, buffers| unsafe { fetcher.fetch_batch(&query, &map, &self.values, buffers) },
            )?;
        }
        streams.iter_mut().try_for_each(|stream| {
            stream.begin_batch();
            stream.advance(&mut self.comparator, &self.order)?;
            if let Some((progress, size)) = self.progress.as_ref().zip(stream.needed_batch()) {
                progress.needed_batch.set(progress.needed_batch.get().max(size));
            }
            Ok(())
        })
    }

    /// Whether a rescan must fetch the rows again, because some were skipped or could be.
    pub fn needs_restart(&self) -> bool {
        self.is_batched
            && self
                .progress
                .as_ref()
                .is_some_and(|progress| progress.needed_batch.get() > 0 || progress.needs_all_rows())
    }

    pub fn end(self) {
        self.streams.into_iter().for_each(Stream::end);
        // SAFETY: only this merge, which is consumed, points into the context.
        unsafe { self.memory.delete() };
    }
}

/// The descriptor of the streams: that of the scan, followed by the keys that are not among its columns. Adds those to the query.
fn add_key_columns(
    scan: Descriptor<'static>,
    order: &MergeOrder,
    query: &mut RemoteQuery,
) -> (Descriptor<'static>, Vec<SortKey>) {
    let mut added = Vec::new();
    let keys = Vec::from_iter(order.keys.iter().map(|key| {
        // The planner numbers the added outputs consecutively.
        if key.output == query.columns.len() {
            added.push((c"sort_key", key.kind));
            query.columns.push(((scan.len() + added.len()) as i16, ColumnFormat::Value));
        }
        let attribute = query.columns[key.output].0;
        SortKey { attribute, operator: key.operator, collation: key.collation, nulls_first: key.nulls_first }
    }));
    (scan.extended(scan.len(), &added), keys)
}
