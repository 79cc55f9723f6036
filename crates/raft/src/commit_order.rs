//! The order of commits in a cluster, as one node knows it. Free of I/O; docs/internals/isolation.md has the protocol.
//!
//! A node takes its part of a snapshot in these steps:
//!
//! 1. Wait for the [`Timeline::predecessors`] that wrote the tables to be read.
//! 2. Note the [`Timeline::position`], then report [`Timeline::tick`]. The highest report is the snapshot's timestamp.
//! 3. [`Timeline::observe`] it, and wait for the parts that are [`Timeline::pending_at`] it and wrote those tables.
//! 4. Take an ordinary snapshot, then hide what [`Timeline::cut`] lists.

#[cfg(test)]
mod simulation;
mod timestamp;

pub use timestamp::{Bounds, Timestamp};

use crate::map::NodeId;

/// What a timeline needs from its server.
pub trait Host {
    /// Monotonic nanoseconds. No guarantee depends on them.
    fn now(&self) -> u64;
    /// Whether new snapshots see a process's transaction as ended. Once true, it stays true.
    fn has_ended(&self, process: usize, xid: u32) -> bool;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    pub xid: u32,
    /// None of its subtransactions has a later ID. Equal to `xid` if there are none.
    pub last_xid: u32,
}

/// This node's part of a two-phase commit, from before PREPARE until after it has ended.
#[derive(Clone, Copy, Default)]
pub struct Part {
    pub transaction: Transaction,
    pub coordinator: Option<NodeId>,
    /// When it was added, by [`Host::now`].
    pub since: u64,
    /// Its session is gone or overdue, so recovery has to end it.
    pub is_orphan: bool,
    /// The lowest commit timestamp that it can get.
    earliest: Timestamp,
    decision: Option<Bounds>,
}

/// The recent commits, split at a timestamp.
#[derive(Default)]
pub struct Cut {
    pub included: Vec<Transaction>,
    pub hidden: Vec<Transaction>,
}

/// Why there is no [`Cut`]. A newer timestamp can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undecidable {
    HistoryOverwritten,
    /// A commit's exact timestamp was lost with its coordinator.
    UnknownTimestamp,
}

/// Too many transactions are committing or prepared.
#[derive(Debug)]
pub struct Full;

/// A list without a heap allocation, for shared memory.
struct Slots<T, const N: usize> {
    used: usize,
    items: [T; N],
}

impl<T: Copy + Default, const N: usize> Default for Slots<T, N> {
    fn default() -> Self {
        Self { used: 0, items: [T::default(); N] }
    }
}

impl<T: Copy, const N: usize> Slots<T, N> {
    fn all(&self) -> &[T] {
        &self.items[..self.used]
    }

    fn push(&mut self, item: T) -> Result<(), Full> {
        *self.items.get_mut(self.used).ok_or(Full)? = item;
        self.used += 1;
        Ok(())
    }

    fn remove(&mut self, matches: impl Fn(&T) -> bool) -> Option<T> {
        let index = self.all().iter().position(matches)?;
        self.used -= 1;
        self.items.swap(index, self.used);
        Some(self.items[self.used])
    }
}

/// Tracks up to `ACTIVE` commits in progress of each kind, and the last `HISTORY` finished ones.
#[derive(Default)]
pub struct Timeline<const ACTIVE: usize, const HISTORY: usize> {
    /// The highest timestamp that was issued or observed.
    clock: Timestamp,
    /// How far the fastest known clock is ahead of the host's.
    offset: u64,
    /// One-phase commits and coordinators' commits without a timestamp, with their processes.
    committing: Slots<(Transaction, usize), ACTIVE>,
    parts: Slots<Part, ACTIVE>,
    /// A ring, in which the next entry is at `position`.
    history: Slots<(Transaction, Bounds), HISTORY>,
    position: u64,
    /// No commit that is missing from the history is later.
    floor: Timestamp,
    newest_commit: Timestamp,
}

impl<const ACTIVE: usize, const HISTORY: usize> Timeline<ACTIVE, HISTORY> {
    /// After a restart or promotion. `era` must exceed all that the node has used.
    pub fn start(&mut self, era: u64, recovered: &[Transaction], host: &impl Host) -> Result<(), Full> {
        self.clock = Timestamp { era, tick: 0 };
        (self.floor, self.newest_commit) = (self.clock, self.clock);
        (self.committing.used, self.parts.used, self.history.used, self.position) = (0, 0, 0, 0);
        let orphan = Part { since: host.now(), is_orphan: true, ..Part::default() };
        recovered.iter().try_for_each(|&transaction| self.parts.push(Part { transaction, ..orphan }))
    }

    pub fn era(&self) -> u64 {
        self.clock.era
    }

    /// Applies the timestamp of a received message. A higher era must be stored durably first.
    pub fn observe(&mut self, received: Timestamp, host: &impl Host) {
        self.offset = self.offset.max(received.tick.saturating_sub(host.now()));
        self.clock = self.clock.max(received);
    }

    /// Issues a timestamp, which the commits that have become visible get.
    ///
    /// They all get the same one, because an ordinary snapshot may have seen them in any order.
    pub fn tick(&mut self, host: &impl Host) -> Timestamp {
        self.clock.tick = self.clock.next().tick.max(host.now().saturating_add(self.offset));
        // Each search starts over, so the last one shows that no remaining commit became visible before a stamped one.
        while let Some((ended, _)) = self.committing.remove(|(it, process)| host.has_ended(*process, it.xid)) {
            self.record(ended, Bounds::exact(self.clock));
        }
        self.clock
    }

    /// The timestamp for an outgoing message, which no visible commit exceeds. `None` if that takes a [`tick`](Self::tick).
    pub fn latest(&self, host: &impl Host) -> Option<Timestamp> {
        self.committing.all().iter().all(|(it, process)| !host.has_ended(*process, it.xid)).then_some(self.clock)
    }

    /// No commit on this node has a higher timestamp so far.
    pub fn newest_commit(&self) -> Timestamp {
        self.newest_commit
    }

    /// Before a transaction commits without PREPARE. It is stamped once it is visible, so no reader waits for its WAL flush.
    pub fn begin_commit(&mut self, transaction: Transaction, process: usize) -> Result<(), Full> {
        self.committing.push((transaction, process))
    }

    /// The timestamp of such a commit, which must be visible.
    pub fn bounds_of(&mut self, xid: u32, host: &impl Host) -> Bounds {
        self.tick(host);
        let found = self.history_since(self.oldest_position()).rfind(|(transaction, _)| transaction.xid == xid);
        found.map_or(Bounds { earliest: Timestamp::default(), latest: self.floor }, |(_, bounds)| bounds)
    }

    /// Before PREPARE. The coordinator must observe this node's clock before it commits.
    pub fn prepare(
        &mut self,
        transaction: Transaction,
        coordinator: Option<NodeId>,
        host: &impl Host,
    ) -> Result<(), Full> {
        let earliest = self.tick(host).next();
        self.parts.push(Part { transaction, coordinator, since: host.now(), earliest, ..Part::default() })
    }

    /// Before COMMIT PREPARED. This observes `bounds`.
    pub fn decide(&mut self, xid: u32, bounds: Bounds, host: &impl Host) {
        self.observe(bounds.latest, host);
        self.newest_commit = self.newest_commit.max(bounds.latest);
        let part = self.parts_mut().iter_mut().find(|part| part.transaction.xid == xid);
        if let Some(part) = part.filter(|part| !part.decision.is_some_and(Bounds::is_exact)) {
            part.earliest = part.earliest.max(bounds.earliest).min(bounds.latest);
            part.decision = Some(Bounds { earliest: part.earliest, ..bounds });
        }
    }

    /// After a part has committed or rolled back.
    pub fn finish(&mut self, xid: u32) {
        if let Some(Part { transaction, decision: Some(bounds), .. }) = self.withdraw(xid) {
            self.record(transaction, bounds);
        }
    }

    /// Forgets a part that has not committed.
    pub fn withdraw(&mut self, xid: u32) -> Option<Part> {
        self.parts.remove(|part| part.transaction.xid == xid)
    }

    pub fn parts(&self) -> &[Part] {
        self.parts.all()
    }

    pub fn parts_mut(&mut self) -> &mut [Part] {
        &mut self.parts.items[..self.parts.used]
    }

    /// The parts that may be visible elsewhere without any of the `polled` nodes knowing. A coordinator commits first, so it knows.
    pub fn predecessors(&self, polled: &[NodeId]) -> Vec<Part> {
        let is_known = |part: &Part| part.decision.is_some() || part.coordinator.is_some_and(|it| polled.contains(&it));
        self.parts().iter().copied().filter(|part| !is_known(part)).collect()
    }

    /// The parts that may commit at or before an observed timestamp. No new one joins them, so readers cannot starve.
    pub fn pending_at(&self, timestamp: Timestamp) -> Vec<Part> {
        self.parts().iter().copied().filter(|part| part.earliest <= timestamp).collect()
    }

    pub fn position(&self) -> u64 {
        self.position
    }

    /// Splits the commits since `position` at an observed timestamp.
    pub fn cut(&self, position: u64, timestamp: Timestamp) -> Result<Cut, Undecidable> {
        if position < self.oldest_position() {
            return Err(Undecidable::HistoryOverwritten);
        }
        let mut cut = Cut { hidden: self.committing.all().iter().map(|(it, _)| *it).collect(), ..Cut::default() };
        let decided = self.parts().iter().filter_map(|part| Some((part.transaction, part.decision?)));
        for (transaction, bounds) in self.history_since(position).chain(decided) {
            if bounds.latest <= timestamp {
                cut.included.push(transaction);
            } else if bounds.earliest > timestamp {
                cut.hidden.push(transaction);
            } else {
                return Err(Undecidable::UnknownTimestamp);
            }
        }
        Ok(cut)
    }

    fn oldest_position(&self) -> u64 {
        self.position - self.history.used as u64
    }

    fn history_since(&self, position: u64) -> impl DoubleEndedIterator<Item = (Transaction, Bounds)> {
        (position..self.position).map(|position| self.history.items[position as usize % HISTORY])
    }

    fn record(&mut self, transaction: Transaction, bounds: Bounds) {
        if self.history.push((transaction, bounds)).is_err() {
            let oldest = &mut self.history.items[self.position as usize % HISTORY];
            self.floor = self.floor.max(std::mem::replace(oldest, (transaction, bounds)).1.latest);
        }
        self.position += 1;
        self.newest_commit = self.newest_commit.max(bounds.latest);
    }
}
