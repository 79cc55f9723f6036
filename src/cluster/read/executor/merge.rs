//! Merges the sorted [`Stream`]s of all nodes into the scan's buffer, as far as the scan is read.

use super::fetch::Fetcher;
use super::rows::RowBuffer;
use super::stream::Stream;
use crate::cluster::map::{self, ClusterMap, NodeId};
use crate::cluster::read::remote_query::{ColumnFormat, MergeOrder, RemoteQuery};
use crate::pg::error::OrochiError;
use crate::pg::ffi::unguarded;
use crate::pg::index::restart::Progress;
use crate::pg::memory::{ScratchContext, new_context};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Datum, TupleDesc};
use crate::pg::sort::SortKey;
use crate::pg::sort::comparator::RowComparator;
use crate::pg::{OidExt, compat, server};
use std::rc::Rc;

/// Rows that are merged at a time, so that a buffer on disk does not alternate between reading and writing.
const CHUNK: usize = 1024;
/// The minimum of `work_mem`.
const MIN_KILOBYTES: i32 = 64;

/// Invariant: the comparator, the streams and the values are allocated in `memory`, which lives until [`Merge::end`] or the query's end.
pub struct Merge {
    memory: pg_sys::MemoryContext,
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
    progress: Rc<Progress>,
}

impl Merge {
    /// # Safety
    /// The current memory context must be the query's, and `scan` the descriptor of the fetcher's scan.
    pub unsafe fn new(
        fetcher: &Fetcher,
        order: &MergeOrder,
        map: Rc<ClusterMap>,
        scan: TupleDesc,
        progress: Rc<Progress>,
    ) -> Self {
        let mut query = fetcher.query.clone();
        let nodes = fetcher.nodes(&map);
        // Without a held snapshot, two statements could see different rows.
        let limit = (fetcher.holds_snapshot() && !progress.is_exhaustive.get())
            .then(|| order.first_batch.max(progress.min_batch.get() as u64));
        // SAFETY: everything is allocated in the new context. Each value is copied with the layout of its parameter's type.
        unsafe {
            let memory = new_context(pg_sys::CurrentMemoryContext, c"Orochi merge");
            let before = pg_sys::MemoryContextSwitchTo(memory);
            let (descriptor, keys) = add_key_columns(scan, order, &mut query);
            let copy = |(index, source): (usize, &NodeRef)| {
                let (mut length, mut by_value) = (0, false);
                pg_sys::get_typlenbyval(source.result_type(), &mut length, &mut by_value);
                let value = fetcher.parameter(index)?;
                Some(pg_sys::ffi::pg_guard_ffi_boundary(|| unguarded::datumCopy(value, by_value, length.into())))
            };
            let values = query.parameters.iter().enumerate().filter(|_| !nodes.is_empty()).map(copy).collect();
            let kilobytes = (pg_sys::work_mem / nodes.len().max(1) as i32).max(MIN_KILOBYTES);
            let streams =
                nodes.into_iter().map(|node| Stream::new(node, descriptor, &query, kilobytes, limit)).collect();
            let comparator = RowComparator::new(&keys);
            pg_sys::MemoryContextSwitchTo(before);
            Self { memory, order: order.clone(), query, map, values, comparator, streams, is_started: false, progress }
        }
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
            let first = heads.min_by(|(left, _), (right, _)| unsafe { self.comparator.compare(*left, *right) });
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
            // SAFETY: `new` has evaluated the query's parameters, and created the buffers for its columns.
            unsafe { fetcher.fetch_batch(&query, &map, &self.values, &mut buffers) }?;
        }
        streams.iter_mut().try_for_each(|stream| {
            stream.begin_batch();
            stream.advance(&mut self.comparator, &self.order)?;
            if let Some(size) = stream.needed_batch().filter(|_| self.order.is_approximate) {
                self.progress.needed_batch.set(self.progress.needed_batch.get().max(size));
            }
            Ok(())
        })
    }

    pub fn end(self) {
        self.streams.into_iter().for_each(Stream::end);
        // SAFETY: nothing else points into it.
        unsafe { pg_sys::MemoryContextDelete(self.memory) };
    }
}

/// The descriptor of the streams: that of the scan, followed by the keys that are not among its columns. Adds those to the query.
///
/// # Safety
/// `scan` must be the descriptor of the query's scan.
unsafe fn add_key_columns(scan: TupleDesc, order: &MergeOrder, query: &mut RemoteQuery) -> (TupleDesc, Vec<SortKey>) {
    let added = order.keys.iter().map(|key| key.output + 1).max().unwrap_or(0).saturating_sub(query.columns.len());
    // SAFETY: every attribute of the new descriptor is initialised, because the planner numbers the added outputs consecutively.
    unsafe {
        let mut last = compat::attributes(scan).len() as i16;
        let descriptor = pg_sys::CreateTemplateTupleDesc(i32::from(last) + added as i32);
        (1..=last).for_each(|number| pg_sys::TupleDescCopyEntry(descriptor, number, scan, number));
        let keys = order.keys.iter().map(|key| {
            if key.output == query.columns.len() {
                last += 1;
                pg_sys::TupleDescInitEntry(descriptor, last, c"sort_key".as_ptr(), key.kind, -1, 0);
                query.columns.push((last, ColumnFormat::Value));
            }
            let attribute = query.columns[key.output].0;
            SortKey { attribute, operator: key.operator, collation: key.collation, nulls_first: key.nulls_first }
        });
        (descriptor, keys.collect())
    }
}
