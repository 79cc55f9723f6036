//! Seeded schedules of sessions on three nodes, with arbitrary clocks, crashes and a short history.
//!
//! Code between two awaits is atomic. The check uses only what clients observe, and no timestamp.

use super::{Host, Part, Timeline, Timestamp, Transaction};
use crate::map::NodeId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

const NODES: usize = 3;
const MAX_STEPS: u64 = 100_000;

/// A step of the protocol, which a test can leave out.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    AwaitPredecessors,
    AwaitPending,
    Hide,
    CarryClocks,
    RaiseEra,
}

#[derive(Default)]
struct Node {
    timeline: RefCell<Timeline<16, 4>>,
    visible: RefCell<BTreeSet<u32>>,
    time: Cell<u64>,
    crashes: Cell<u32>,
}

impl Host for Node {
    fn now(&self) -> u64 {
        self.time.get()
    }

    fn has_ended(&self, _process: usize, xid: u32) -> bool {
        self.visible.borrow().contains(&xid)
    }
}

/// A write or a read of one table on some nodes. A write's transaction ID is its index.
#[derive(Default)]
struct Operation {
    session: usize,
    table: u64,
    nodes: Vec<usize>,
    is_committed: bool,
    /// The transactions that a read saw on each of its nodes.
    seen: Vec<BTreeSet<u32>>,
    began: u64,
    acknowledged: Option<u64>,
}

#[derive(Default)]
struct Cluster {
    nodes: [Node; NODES],
    operations: RefCell<Vec<Operation>>,
    random: RefCell<DefaultHasher>,
    step: Cell<u64>,
    omitted: Option<Rule>,
}

async fn pause() {
    let mut has_paused = false;
    std::future::poll_fn(|_| if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending })
        .await;
}

impl Cluster {
    fn below(&self, limit: u64) -> u64 {
        limit.hash(&mut *self.random.borrow_mut());
        self.random.borrow().finish() % limit
    }

    fn follows(&self, rule: Rule) -> bool {
        self.omitted != Some(rule)
    }

    async fn send(&self, from: usize, to: usize) {
        let (from, to) = (&self.nodes[from], &self.nodes[to]);
        let latest = from.timeline.borrow().latest(from);
        let sent = latest.unwrap_or_else(|| from.timeline.borrow_mut().tick(from));
        pause().await;
        if self.follows(Rule::CarryClocks) {
            to.timeline.borrow_mut().observe(sent, to);
        }
    }

    /// Abandons `work` when one of its nodes crashes.
    async fn while_up<T>(&self, nodes: &[usize], work: impl Future<Output = T>) -> Option<T> {
        let crashes = || nodes.iter().map(|node| self.nodes[*node].crashes.get()).sum::<u32>();
        let (before, mut work) = (crashes(), std::pin::pin!(work));
        std::future::poll_fn(|context| {
            if crashes() == before { work.as_mut().poll(context).map(Some) } else { Poll::Ready(None) }
        })
        .await
    }

    async fn session(&self, session: usize) -> Option<()> {
        let home = self.below(NODES as u64) as usize;
        for _ in 0..4 {
            pause().await;
            let first = self.below(NODES as u64) as usize;
            let nodes = Vec::from_iter((first..=first + self.below(5) as usize / 2).map(|node| node % NODES));
            let (index, table, began) = (self.operations.borrow().len(), self.below(5) / 4, self.step.get());
            self.operations.borrow_mut().push(Operation {
                session,
                table,
                nodes: nodes.clone(),
                began,
                ..Operation::default()
            });
            let used = [&nodes[..], &[home]].concat();
            if self.below(2) == 0 {
                let seen = self.while_up(&used, self.read(home, &nodes, table)).await?;
                self.operations.borrow_mut()[index].seen = seen;
            } else {
                let decided = self.while_up(&used, self.write(home, &nodes, index as u32)).await;
                for &node in nodes.iter().filter(|node| nodes.len() > 1 && **node != home) {
                    while self.while_up(&[node], self.finish(home, node, index as u32)).await.is_none() {}
                }
                decided?;
            }
            self.operations.borrow_mut()[index].acknowledged = Some(self.step.get());
        }
        Some(())
    }

    async fn write(&self, home: usize, nodes: &[usize], xid: u32) {
        let (transaction, decider) =
            (Transaction { xid, last_xid: xid }, if let [only] = nodes { *only } else { home });
        for &index in nodes.iter().filter(|node| **node != decider) {
            self.send(home, index).await;
            let node = &self.nodes[index];
            node.timeline.borrow_mut().prepare(transaction, Some(home as NodeId), node).unwrap();
            self.send(index, home).await;
        }
        self.send(home, decider).await;
        self.nodes[decider].timeline.borrow_mut().begin_commit(transaction, 0).unwrap();
        pause().await;
        self.nodes[decider].visible.borrow_mut().insert(xid);
        self.operations.borrow_mut()[xid as usize].is_committed = true;
        pause().await;
        self.send(decider, home).await;
    }

    /// Phase two, or recovery.
    async fn finish(&self, home: usize, node: usize, xid: u32) {
        let (home, node) = (&self.nodes[home], &self.nodes[node]);
        if home.has_ended(0, xid) {
            let bounds = home.timeline.borrow_mut().bounds_of(xid, home);
            pause().await;
            node.timeline.borrow_mut().decide(xid, bounds, node);
            pause().await;
            node.visible.borrow_mut().insert(xid);
        }
        pause().await;
        node.timeline.borrow_mut().finish(xid);
    }

    async fn await_writers(&self, node: &Node, mut parts: Vec<Part>, table: u64, rule: Rule) {
        parts.retain(|part| {
            self.follows(rule) && self.operations.borrow()[part.transaction.xid as usize].table == table
        });
        while node
            .timeline
            .borrow()
            .parts()
            .iter()
            .any(|part| parts.iter().any(|it| it.transaction == part.transaction))
        {
            pause().await;
        }
    }

    async fn read(&self, home: usize, nodes: &[usize], table: u64) -> Vec<BTreeSet<u32>> {
        loop {
            if let Some(seen) = self.try_read(home, nodes, table).await {
                return seen;
            }
        }
    }

    async fn try_read(&self, home: usize, nodes: &[usize], table: u64) -> Option<Vec<BTreeSet<u32>>> {
        let polled = Vec::from_iter(nodes.iter().map(|node| *node as NodeId));
        let (mut timestamp, mut positions, mut seen) = (Timestamp::default(), Vec::new(), Vec::new());
        for &index in nodes {
            let node = &self.nodes[index];
            self.send(home, index).await;
            if nodes.len() == 1 && node.timeline.borrow().parts().is_empty() {
                let ordinary = node.visible.borrow().clone();
                pause().await;
                self.send(index, home).await;
                return Some(vec![ordinary]);
            }
            let predecessors = node.timeline.borrow().predecessors(&polled);
            self.await_writers(node, predecessors, table, Rule::AwaitPredecessors).await;
            positions.push(node.timeline.borrow().position());
            pause().await;
            timestamp = timestamp.max(node.timeline.borrow_mut().tick(node));
        }
        for (&index, position) in nodes.iter().zip(positions) {
            let node = &self.nodes[index];
            pause().await;
            node.timeline.borrow_mut().observe(timestamp, node);
            let pending = node.timeline.borrow().pending_at(timestamp);
            self.await_writers(node, pending, table, Rule::AwaitPending).await;
            let mut visible = node.visible.borrow().clone();
            pause().await;
            let cut = node.timeline.borrow().cut(position, timestamp).ok()?;
            visible.retain(|xid| !self.follows(Rule::Hide) || cut.hidden.iter().all(|it| it.xid != *xid));
            seen.push(visible);
            self.send(index, home).await;
        }
        Some(seen)
    }

    fn crash(&self, node: &Node) {
        let old = node.timeline.take();
        let prepared = old.parts().iter().map(|part| part.transaction).filter(|it| !node.has_ended(0, it.xid));
        node.crashes.set(node.crashes.get() + 1);
        node.time.set(0);
        let era = old.era() + u64::from(self.follows(Rule::RaiseEra));
        node.timeline.borrow_mut().start(era, &Vec::from_iter(prepared), node).unwrap();
    }

    /// Requires one order that explains all reads and respects sessions, and that no read misses what was known when it began.
    fn check(&self) -> Result<(), &'static str> {
        let all = self.operations.borrow();
        let mut left =
            BTreeSet::from_iter((0..all.len()).filter(|it| all[*it].is_committed || !all[*it].seen.is_empty()));
        let (mut edges, mut seen, mut missed) = (Vec::new(), Vec::new(), Vec::new());
        for (&write, &read) in left.iter().flat_map(|a| left.iter().map(move |b| (a, b))) {
            edges.extend((write < read && all[write].session == all[read].session).then_some((write, read)));
            for (node, visible) in all[read].nodes.iter().zip(&all[read].seen) {
                if all[write].is_committed && all[write].table == all[read].table && all[write].nodes.contains(node) {
                    if visible.contains(&(write as u32)) {
                        seen.push((write, read))
                    } else {
                        missed.push((read, write))
                    }
                }
            }
        }
        for &(read, write) in &missed {
            let mut witnesses = seen.iter().filter(|(it, _)| *it == write).map(|(_, reader)| *reader).chain([write]);
            if witnesses.any(|witness| all[witness].acknowledged.is_some_and(|step| step < all[read].began)) {
                return Err("stale read");
            }
        }
        edges.extend(seen.into_iter().chain(missed));
        while let Some(first) = left.iter().copied().find(|it| edges.iter().all(|(_, to)| to != it)) {
            left.remove(&first);
            edges.retain(|(from, _)| *from != first);
        }
        if left.is_empty() { Ok(()) } else { Err("no order of commits explains the reads") }
    }
}

fn run(seed: u64, omitted: Option<Rule>) -> Result<(), &'static str> {
    let cluster = Cluster { omitted, ..Cluster::default() };
    seed.hash(&mut *cluster.random.borrow_mut());
    let mut sessions: Vec<Pin<Box<_>>> = (0..5).map(|session| Box::pin(cluster.session(session))).collect();
    let mut current = 0;
    while !sessions.is_empty() {
        if cluster.step.replace(cluster.step.get() + 1) > MAX_STEPS {
            return Err("no progress");
        }
        let node = &cluster.nodes[cluster.below(NODES as u64) as usize];
        match cluster.below(100) {
            0 if seed.is_multiple_of(2) => cluster.crash(node),
            1..10 => node.time.set(node.time.get() + cluster.below(1000)),
            _ => {}
        }
        if current >= sessions.len() || cluster.below(2 + seed % 11) == 0 {
            current = cluster.below(sessions.len() as u64) as usize;
        }
        if sessions[current].as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            drop(sessions.swap_remove(current));
        }
    }
    cluster.check()
}

const SEEDS: u64 = 50_000;

#[test]
fn snapshots_are_prefixes_of_one_order() {
    (0..SEEDS).for_each(|seed| assert_eq!(run(seed, None), Ok(()), "seed {seed}"));
}

#[test]
fn each_rule_is_needed() {
    for rule in [Rule::AwaitPredecessors, Rule::AwaitPending, Rule::Hide, Rule::CarryClocks, Rule::RaiseEra] {
        assert!((0..SEEDS).any(|seed| run(seed, Some(rule)).is_err()), "no anomaly without {rule:?}");
    }
}
