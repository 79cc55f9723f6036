//! One node's part of an exchange. It lasts across statements, until it is closed or its subtransaction aborts.
//!
//! Incoming batches, outgoing batches and those being filled each get a third of `work_mem`.

use super::batch::{Batch, RowEncoder};
use super::routing::{Partitioner, Routing};
use super::spool::{Destination, Position, Spool};
use crate::cluster::metadata::map::{self, NodeId};
use crate::pg::catalog::statistic::Scalars;
use crate::pg::error::OrochiError;
use crate::pg::memory::{Context, work_mem_bytes};
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::transaction::resource_owner::ResourceOwner;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The size in bytes at which a batch is complete. Each costs two round trips.
const MIN_BATCH: usize = 32 << 10;
const MAX_BATCH: usize = 256 << 10;

thread_local! {
    static STORES: RefCell<Vec<(i64, Rc<RefCell<Store>>)>> = const { RefCell::new(Vec::new()) };
}

/// Removes a store when its memory context is deleted.
struct Registration(i64);

impl Drop for Registration {
    fn drop(&mut self) {
        STORES.with_borrow_mut(|stores| stores.retain(|(id, _)| *id != self.0));
    }
}

pub struct Store {
    memory: Context,
    me: NodeId,
    routing: Routing,
    /// Created for the first row.
    writer: Option<(RowEncoder, Option<Partitioner>)>,
    batch_size: usize,
    /// Sorted by destination.
    filling: Vec<(Destination, Batch)>,
    outgoing: Spool,
    /// The outgoing batches that have been taken.
    taken: Position,
    pub incoming: Spool,
    /// Of the incoming rows, by attribute number.
    pub statistics: BTreeMap<i16, Scalars>,
}

/// Whether this backend takes part in an exchange. Raises nothing.
pub fn is_any() -> bool {
    STORES.with_borrow(|stores| !stores.is_empty())
}

pub fn open(id: i64, routing: Routing) -> Result<(), OrochiError> {
    let me = map::current()?.ok_or_else(|| OrochiError::Internal("an exchange has no cluster".into()))?.me;
    let filling: Vec<_> = match routing.partitioning {
        Some(_) => routing.consumers.iter().map(|node| (Some(*node), Batch::default())).collect(),
        None => vec![(None, Batch::default())],
    };
    let (memory, share) = (Context::subtransaction().child(c"Orochi exchange"), work_mem_bytes() / 3);
    memory.own(Registration(id));
    let [outgoing, incoming] = [(); 2].map(|()| Spool::new((memory, ResourceOwner::subtransaction()), share));
    let batch_size = (share / filling.len().max(1)).clamp(MIN_BATCH, MAX_BATCH);
    let store = Store {
        memory,
        me,
        routing,
        writer: None,
        batch_size,
        filling,
        outgoing,
        taken: Position::default(),
        incoming,
        statistics: BTreeMap::new(),
    };
    STORES.with_borrow_mut(|stores| stores.push((id, Rc::new(RefCell::new(store)))));
    Ok(())
}

pub fn find(id: i64) -> Result<Rc<RefCell<Store>>, OrochiError> {
    STORES
        .with_borrow(|stores| stores.iter().find(|(other, _)| *other == id).map(|(_, store)| store.clone()))
        .ok_or_else(|| OrochiError::Internal(format!("exchange {id} is not open")))
}

/// After a standby's failure, the coordinator does not know on which nodes the exchange is open.
pub fn close(id: i64) {
    let Ok(store) = find(id) else { return };
    let mut store = store.borrow_mut();
    store.incoming.clear();
    store.outgoing.clear();
    // SAFETY: the store's own context. Deleting it unregisters the store, so nothing in it is used again.
    unsafe { store.memory.delete() };
}

impl Store {
    /// May allocate in the current memory context.
    ///
    /// # Safety
    /// `types` must be the same for all rows, and `value` must return a value of each.
    #[inline]
    pub unsafe fn add_row(
        &mut self,
        types: impl FnOnce() -> Vec<Oid>,
        value: impl Fn(usize) -> Option<Datum>,
    ) -> Result<(), OrochiError> {
        let (encoder, partitioner) = match &mut self.writer {
            Some(writer) => writer,
            None => self.writer.insert(self.new_writer(&types())?),
        };
        // SAFETY: the partitioner was created for the first row's types, which every row has.
        let destination = partitioner.as_mut().map(|partitioner| unsafe { partitioner.node(&value) });
        if let Ok(index) = self.filling.binary_search_by_key(&destination, |(destination, _)| *destination) {
            let (_, batch) = &mut self.filling[index];
            // SAFETY: the encoder was created for the first row's types, which every row has.
            unsafe { encoder.append(batch, value) };
            if batch.0.len() >= self.batch_size {
                let batch = std::mem::take(batch);
                self.complete(destination, batch);
            }
        }
        Ok(())
    }

    fn new_writer(&self, types: &[Oid]) -> Result<(RowEncoder, Option<Partitioner>), OrochiError> {
        self.memory.run(|| {
            let partitioner =
                self.routing.partitioning.clone().map(|partitioning| Partitioner::new(partitioning, types));
            Ok((RowEncoder::new(types), partitioner.transpose()?))
        })
    }

    fn complete(&mut self, destination: Destination, batch: Batch) {
        if destination == Some(self.me) {
            return self.incoming.push(None, batch);
        }
        if destination.is_none() && self.routing.consumers.contains(&self.me) {
            self.incoming.push(None, batch.clone());
        }
        self.outgoing.push(destination, batch);
    }

    /// The next batch for other nodes, once all rows have been added.
    pub fn take(&mut self) -> Result<Option<(Destination, Batch)>, OrochiError> {
        for (destination, batch) in std::mem::take(&mut self.filling).into_iter().filter(|(_, batch)| batch.rows() > 0)
        {
            self.complete(destination, batch);
        }
        let next = self.outgoing.read(&mut self.taken)?;
        if next.is_none() {
            self.outgoing.clear();
        }
        Ok(next)
    }
}
