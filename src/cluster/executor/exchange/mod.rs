//! Exchanges: broadcast or repartition the rows of a relation to the nodes that join or aggregate them.
//!
//! Producers encode rows into [`batch`]es by destination. The coordinator relays these without decoding them, and each consumer
//! keeps its share in a [`store`], which its statement reads through a function. All steps run one after the other in the session's
//! own participants, because no other backend sees the transaction's writes.
//!
//! - [`routing`]: which node gets a row. [`spool`]: batches in memory and on disk.
//! - [`sql`]: the functions that nodes call. [`statistics`]: what a consumer's planner knows of the rows.
//! - [`encode`], [`decode`]: the plan nodes between these batches and the vectorized executor's. They also carry large results to the coordinator.

mod batch;
pub(in crate::cluster) mod decode;
pub(in crate::cluster) mod encode;
mod routing;
mod spool;
pub(in crate::cluster) mod sql;
pub mod statistics;
mod store;

pub use batch::is_supported;
pub use routing::{Partitioning, Routing, hash_family};

use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transport::{Reply, Servers, Shape};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::memory::ScratchContext;
use crate::pg::node::Ref;
use crate::pg::pg_sys::PlanState;
use crate::pg::server::random;
use sql::Request;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::sync::OnceLock;

/// Makes the nodes that compute a plan node's rows add them to an exchange. Returns false if that is not possible.
pub type RemoteProducer = fn(Ref<PlanState>, &mut Exchange) -> Result<bool, OrochiError>;

static REMOTE_PRODUCER: OnceLock<RemoteProducer> = OnceLock::new();

/// Once, in `_PG_init`.
pub fn register(producer: RemoteProducer) {
    let _ = REMOTE_PRODUCER.set(producer);
}

/// Whether all nodes support exchanges, and the session allows them.
pub fn is_enabled() -> bool {
    crate::cluster::metadata::settings::exchange() && map::cluster_version() >= Version::V2
}

/// The coordinator's handle. It has to be closed in the subtransaction that opened it; an abort does so on all nodes.
pub struct Exchange {
    pub id: i64,
    me: NodeId,
    routing: Routing,
    /// Producers and consumers must run on these.
    pub servers: Servers,
    /// The nodes that have a store, and those among them that have batches for others.
    opened: BTreeSet<NodeId>,
    producers: BTreeSet<NodeId>,
    /// The rows that have gone from one node to another.
    pub rows_sent: u64,
}

impl Exchange {
    pub fn new(me: NodeId, routing: Routing) -> Self {
        let id = (random::number() >> 1).cast_signed();
        Self {
            id,
            me,
            routing,
            servers: Servers::default(),
            opened: BTreeSet::new(),
            producers: BTreeSet::new(),
            rows_sent: 0,
        }
    }

    /// Prepares nodes for a [`sql::producing`] query, and the consumers for its rows.
    pub fn open(&mut self, producers: BTreeSet<NodeId>) -> Result<(), OrochiError> {
        (self.opened, self.producers) = (&producers | &self.routing.consumers, producers);
        self.call_all(&self.opened, &Request::Open(self.routing.clone())).map(drop)
    }

    /// Delivers all rows of a plan node that has not returned any yet.
    pub fn send_plan(&mut self, plan: Ref<PlanState>) -> Result<(), OrochiError> {
        if REMOTE_PRODUCER.get().map_or(Ok(false), |produce| produce(plan, self))? {
            return self.relay();
        }
        let plan = ExecNode::from(plan);
        let rows = std::iter::from_fn(|| plan.executor().context().run(|| plan.next_row()));
        // SAFETY: all rows of a plan node have its result type.
        unsafe { self.send_rows(rows) }
    }

    /// Delivers rows that the coordinator has.
    ///
    /// # Safety
    /// All slots must have the same column types.
    pub unsafe fn send_rows(&mut self, rows: impl Iterator<Item = Slot>) -> Result<(), OrochiError> {
        self.open([self.me].into())?;
        let store = store::find(self.id)?;
        for slot in rows {
            let _scratch = ScratchContext::enter();
            let columns = slot.descriptor().attributes();
            slot.deform(columns.len());
            let types = || columns.iter().map(|column| column.atttypid).collect();
            // SAFETY: the values have the types of the slot's descriptor, which are the same for all rows.
            unsafe { store.borrow_mut().add_row(types, |index| slot.value(index)) }?;
        }
        self.relay()
    }

    /// Moves batches from producers to consumers, and holds one of each producer at a time.
    fn relay(&mut self) -> Result<(), OrochiError> {
        while !self.producers.is_empty() {
            check_for_interrupts();
            let mut replies = Vec::new();
            for (producer, taken) in self.call_all(&self.producers, &Request::Take)? {
                let Some(taken) = taken else {
                    self.producers.remove(&producer);
                    continue;
                };
                let (destination, rows, batch) = sql::parse_taken(&taken)?;
                let is_addressed = |node: &&NodeId| destination.map_or(**node != producer, |only| only == **node);
                for node in self.routing.consumers.iter().filter(is_addressed) {
                    self.rows_sent += rows;
                    if *node == self.me {
                        Request::Put.execute(self.id, batch)?;
                    } else {
                        replies.push(self.start(*node, &Request::Put, batch)?);
                    }
                }
            }
            replies.iter().try_for_each(|reply| result(reply).map(drop))?;
        }
        Ok(())
    }

    /// Frees the rows on all nodes.
    pub fn close(&self) -> Result<(), OrochiError> {
        self.call_all(&self.opened, &Request::Close).map(drop)
    }

    /// The same after a standby has failed, at any step.
    pub fn close_on_primaries(mut self) -> Result<(), OrochiError> {
        self.opened.retain(|node| self.servers.standby(*node).is_none());
        self.close()
    }

    fn call_all(
        &self,
        nodes: &BTreeSet<NodeId>,
        request: &Request,
    ) -> Result<Vec<(NodeId, Option<String>)>, OrochiError> {
        let start = |node: &NodeId| Ok((*node, self.start(*node, request, "")?));
        let replies =
            nodes.iter().filter(|node| **node != self.me).map(start).collect::<Result<Vec<_>, OrochiError>>()?;
        let own = nodes.contains(&self.me).then(|| Ok((self.me, request.execute(self.id, "")?)));
        own.into_iter().chain(replies.iter().map(|(node, reply)| Ok((*node, result(reply)?)))).collect()
    }

    fn start(&self, node: NodeId, request: &Request, batch: &str) -> Result<Reply, OrochiError> {
        let request = serde_json::json!(request).to_string();
        let parameters = [&self.id.to_string(), &request, batch].map(|text| CString::new(text).ok());
        let statement = Deparsed { text: sql::REQUEST, check_as: CheckAs::default() };
        self.servers.link(node)?.query_deparsed(statement, Some(Shape::default()), &parameters)
    }
}

fn result(reply: &Reply) -> Result<Option<String>, OrochiError> {
    let mut found = None;
    while let Some(answer) = reply.next()? {
        if let Some(text) = (answer.rows() > 0).then(|| answer.value(0, 0)).flatten() {
            found = Some(text.to_str().map_err(|_| batch::malformed())?.to_owned());
        }
    }
    Ok(found)
}
