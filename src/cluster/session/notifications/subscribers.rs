//! The channels that other nodes listen on. After a start, every node counts as listening on all, until it has answered a delivery.

use super::channels::{BUCKETS, Channels};
use crate::cluster::metadata::map::NodeId;
use crate::pg::server::shmem::Area;
use crate::pg::storage::locks::Lock;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// Nodes with higher ids get all notifications.
const NODES: usize = 1_025;
const SENDING_LOCK_CLASS: u16 = 92;

/// For each node: the channels without listeners, and above them a count of subscriptions.
pub struct Subscribers([AtomicU64; NODES]);

impl Default for Subscribers {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

pub static AREA: Area<Subscribers> = Area::new(c"orochi subscribers");

fn word(node: NodeId) -> Option<&'static AtomicU64> {
    AREA.get()?.0.get(node as usize)
}

/// A transaction holds it in shared mode from before it reads the subscriptions until it ends.
pub fn sending_lock() -> Lock {
    Lock::advisory(SENDING_LOCK_CLASS)
}

/// Returns once every transaction that commits from now on will consider the subscription.
pub fn subscribe(node: NodeId, channels: Channels) {
    let add = |old: u64| Some((old & !channels.0).wrapping_add(1 << BUCKETS));
    word(node).map(|word| word.try_update(SeqCst, SeqCst, add));
    sending_lock().wait_for_holders();
}

/// A node's subscriptions at one moment.
#[derive(Clone, Copy)]
pub struct Subscription {
    node: NodeId,
    word: u64,
}

impl Subscription {
    pub fn of(node: NodeId) -> Self {
        Self { node, word: word(node).map_or(0, |word| word.load(SeqCst)) }
    }

    pub fn channels(self) -> Channels {
        Channels(!self.word & Channels::ALL.0)
    }

    /// Stores what the node has reported since that moment, unless a newer subscription has arrived.
    pub fn replace(self, channels: Channels) {
        let new = self.word & !Channels::ALL.0 | !channels.0 & Channels::ALL.0;
        word(self.node).map(|word| word.compare_exchange(self.word, new, SeqCst, SeqCst));
    }
}
