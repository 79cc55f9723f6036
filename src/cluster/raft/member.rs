//! A member at work: answers messages, and, while it leads, brings the consensus' members in line with the nodes that were agreed on.

use super::directory::{Directory, Identity};
use super::log::Store;
use super::machine::{Machine, Publish};
use super::message::{Beat, Message, Other, Reply, Request, Role, Status};
use super::network::{Channels, Network, Way};
use super::runtime::{Instant, JoinHandle, sleep, spawn, timeout};
use super::state::{Command, MemberId, NodeState};
use super::types::{Address, LogId, Metrics, Raft};
use openraft::error::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Config, ServerState, SnapshotPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Times of a member.
#[derive(Clone, Copy)]
pub struct Pace {
    /// Between two signs of life of a leader.
    heartbeat: Duration,
    /// A leader that is silent for longer than the longest election is replaced, when this time has passed once more.
    election: (Duration, Duration),
    /// How often members ask each other how they are.
    beat: Duration,
    /// How often a member looks whether there is something to do.
    look: Duration,
    /// After so many entries of the log the state is kept in their place.
    snapshot: u64,
}

impl Default for Pace {
    fn default() -> Self {
        let milliseconds = Duration::from_millis;
        // Short enough that a dead leader is replaced within two seconds, and long enough for a leader whose disk takes a second to sync: elections do no
        // harm, but nobody can agree on anything meanwhile.
        let election = (milliseconds(400), milliseconds(800));
        Self {
            heartbeat: milliseconds(250),
            election,
            beat: milliseconds(1000),
            look: milliseconds(200),
            snapshot: 1000,
        }
    }
}

/// How long changing the members may take before it is looked at anew.
const CHANGE: Duration = Duration::from_secs(10);

/// The name of a value in the store: how often the member has started.
const STARTS: &str = "starts";

/// What is known of another member.
#[derive(Clone, Default)]
struct Heard {
    beat: Option<(Beat, Instant)>,
    /// Since when it has applied nothing, though this member is further.
    stuck: Option<Instant>,
    trouble: Option<String>,
}

/// A member of the cluster. Clones are the same member.
#[derive(Clone)]
pub struct Member<C: Channels> {
    identity: Arc<Identity>,
    raft: Raft,
    machine: Machine,
    network: Network<C>,
    pace: Pace,
    heard: Arc<Mutex<BTreeMap<MemberId, Heard>>>,
    /// Another member has said that this one was removed.
    removed: Arc<Mutex<bool>>,
    /// How often this member has started, and how many tickets it has given since.
    tickets: Arc<Mutex<(u64, u64)>>,
    /// It leads, and waits for another one to do so: what it wrote would keep the others from an election.
    makes_way: Arc<AtomicBool>,
    /// When a leader has last sent something.
    led: Arc<Mutex<Instant>>,
}

/// A task that ends with whoever has started it.
struct Task(JoinHandle<()>);

impl Task {
    fn spawn(body: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(spawn(body))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn address(node: &NodeState) -> Address {
    Address { host: node.node.host.clone(), port: node.node.port }
}

fn config(cluster: &str, pace: Pace) -> io::Result<Arc<Config>> {
    let milliseconds = |time: Duration| time.as_millis() as u64;
    let config = Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: milliseconds(pace.heartbeat),
        election_timeout_min: milliseconds(pace.election.0),
        election_timeout_max: milliseconds(pace.election.1),
        install_snapshot_timeout: 10_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(pace.snapshot),
        replication_lag_threshold: 2 * pace.snapshot,
        max_in_snapshot_log_to_keep: pace.snapshot / 5,
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(io::Error::other)
}

/// Whether a member has all of the leader's log, whose metrics these are.
fn has_log(metrics: &Metrics, member: MemberId) -> bool {
    let reached = metrics.replication.as_ref().and_then(|all| all.get(&member).copied().flatten());
    reached.is_some_and(|entry| Some(entry.index) >= metrics.last_log_index)
}

impl<C: Channels> Member<C> {
    /// Goes on where this member has stopped.
    pub async fn start(directory: &Directory, channels: C, pace: Pace) -> io::Result<Self> {
        let (identity, store, files) = (directory.identity()?, Store::new(directory.log()?)?, directory.clone());
        Self::resume(identity, store, Arc::new(move |map| files.publish(map)), channels, pace).await
    }

    /// Goes on with what was found on the disk.
    async fn resume(identity: Identity, store: Store, publish: Publish, channels: C, pace: Pace) -> io::Result<Self> {
        let identity = Arc::new(identity);
        let starts = store.value::<u64>(STARTS)?.unwrap_or(0) + 1;
        store.set_value(STARTS, &starts)?;
        let machine = Machine::open(store.clone(), publish, identity.member)?;
        let network = Network::new(identity.cluster.clone(), identity.member, channels);
        let config = config(&identity.cluster, pace)?;
        let raft = Raft::new(identity.member, config, network.clone(), store, machine.clone());
        let raft = raft.await.map_err(io::Error::other)?;
        let member = Self {
            identity,
            raft,
            machine,
            network,
            pace,
            heard: Arc::default(),
            removed: Arc::default(),
            tickets: Arc::new(Mutex::new((starts, 0))),
            makes_way: Arc::default(),
            led: Arc::new(Mutex::new(Instant::now())),
        };
        if let Some((host, port)) = member.identity.founder.clone()
            && !member.raft.is_initialized().await.map_err(io::Error::other)?
        {
            let first = BTreeMap::from([(member.identity.member, Address { host, port })]);
            member.raft.initialize(first).await.map_err(io::Error::other)?;
        }
        Ok(member)
    }

    fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow().clone()
    }

    /// Runs until this member was removed, or fails.
    pub async fn run(&self) -> io::Result<()> {
        let (listener, leader) = (self.clone(), self.clone());
        let listening = Task::spawn(async move { listener.listen_to_others().await });
        let leading = Task::spawn(async move {
            loop {
                leader.lead().await;
                sleep(leader.pace.look).await;
            }
        });
        let result = loop {
            if let Err(error) = self.metrics().running_state {
                break Err(io::Error::other(error));
            }
            if *lock(&self.removed) {
                break Ok(());
            }
            if listening.0.is_finished() || leading.0.is_finished() {
                break Err(io::Error::other("a task of the cluster's worker has ended"));
            }
            sleep(self.pace.look).await;
        };
        let _ = self.raft.shutdown().await;
        result
    }

    /// Answers a message.
    pub async fn answer(&self, message: Message) -> Reply {
        let Identity { cluster, member, .. } = &*self.identity;
        let is_session = message.from == 0;
        if !is_session && (message.cluster != *cluster || message.to != *member) {
            return Reply::Misdirected(format!("member {member} of another cluster, or another member, is here"));
        }
        if !is_session && self.has_left(message.from) {
            return Reply::Removed;
        }
        match message.request {
            Request::Append(request) => {
                *lock(&self.led) = Instant::now();
                Reply::Append(self.raft.append_entries(request).await)
            }
            Request::Vote(request) => {
                let (term, last) = (request.vote.leader_id.term, request.last_log_id);
                let answer = self.raft.vote(request).await;
                if answer.as_ref().is_ok_and(|answer| answer.last_log_id > last) {
                    self.stand_above(term).await;
                }
                Reply::Vote(answer)
            }
            Request::Snapshot(request) => Reply::Snapshot(self.raft.install_snapshot(request).await),
            Request::Propose { command, within } => {
                self.propose(&command, Duration::from_millis(within), is_session).await
            }
            Request::Beat => Reply::Beat(self.beat()),
            Request::Status => Reply::Status(Box::new(self.status())),
            Request::Leave if is_session => {
                *lock(&self.removed) = true;
                Reply::Removed
            }
            Request::StepDown if is_session => {
                let metrics = self.metrics();
                if metrics.state == ServerState::Leader {
                    self.make_way(&metrics).await;
                }
                Reply::Status(Box::new(self.status()))
            }
            Request::Leave | Request::StepDown => {
                Reply::Misdirected("only a session of the same server can say that".into())
            }
        }
    }

    /// Stands for election in a later term than a candidate that lacks entries, if the leader is silent. Left to their timeouts the two outbid each other for seconds.
    async fn stand_above(&self, term: u64) {
        let metrics = self.metrics();
        let is_silent = lock(&self.led).elapsed() > self.pace.election.1;
        if is_silent && metrics.state != ServerState::Leader && !self.makes_way.load(Ordering::Relaxed) {
            // Each election begins a term. From a term that is further ahead the answers tell.
            for _ in (metrics.current_term..=term).take(2) {
                let _ = self.raft.trigger().elect().await;
            }
        }
    }

    /// Whether a member was removed, and the others have confirmed that they do without it.
    fn has_left(&self, member: MemberId) -> bool {
        let metrics = self.metrics();
        let membership = metrics.membership_config;
        let is_settled = *membership.log_id() <= metrics.last_applied;
        is_settled
            && self.machine.applied().state.has_removed(member)
            && membership.membership().get_node(&member).is_none()
    }

    /// Has a command carried out by the leader. Who asks for a session also waits until this server's backends see what came of it.
    async fn propose(&self, command: &Command, within: Duration, for_session: bool) -> Reply {
        let until = Instant::now() + within;
        let command = if for_session { &self.once(command) } else { command };
        let mut trouble = "there is no leader".to_owned();
        while let Some(left) = until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            if self.makes_way.load(Ordering::Relaxed) {
                if !for_session {
                    return Reply::Unknown("the leader makes way for another one".into());
                }
                sleep(self.pace.look).await;
                continue;
            }
            let written = timeout(left, self.raft.client_write(command.clone())).await;
            let reply = match written {
                Err(_) => break,
                Ok(Ok(written)) => Reply::Applied { entry: written.log_id, outcome: written.data },
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                    let leader = forward.leader_id.zip(forward.leader_node).filter(|_| for_session);
                    match leader {
                        Some((leader, address)) if leader != self.identity.member => {
                            let request =
                                Request::Propose { command: command.clone(), within: left.as_millis() as u64 };
                            let asked = timeout(left, self.network.to(leader, &address).ask(request)).await;
                            match asked {
                                Ok(Ok(reply)) => reply,
                                Ok(Err(error)) => Reply::Unknown(error.to_string()),
                                Err(_) => break,
                            }
                        }
                        _ => Reply::Unknown(trouble.clone()),
                    }
                }
                Ok(Err(error)) => Reply::Unknown(error.to_string()),
            };
            match reply {
                Reply::Applied { entry, outcome } => {
                    if for_session && !self.wait_for(entry, until).await {
                        trouble = "it was agreed on, but this server has not heard of it yet".into();
                        break;
                    }
                    return Reply::Applied { entry, outcome };
                }
                Reply::Unknown(what) if for_session => trouble = what,
                reply => return reply,
            }
            sleep(self.pace.look).await;
        }
        Reply::Unknown(trouble)
    }

    /// Has a command carried out once, however often it has to be sent.
    fn once(&self, command: &Command) -> Command {
        let (starts, number) = {
            let mut tickets = lock(&self.tickets);
            tickets.1 += 1;
            *tickets
        };
        let after = self.machine.applied().state.tickets;
        Command::Once { ticket: (self.identity.member, starts, number), after, command: Box::new(command.clone()) }
    }

    /// Waits until an entry of the log was applied here.
    async fn wait_for(&self, entry: LogId, until: Instant) -> bool {
        let left = until.saturating_duration_since(Instant::now());
        self.raft.wait(Some(left)).applied_index_at_least(Some(entry.index), "a command").await.is_ok()
    }

    fn beat(&self) -> Beat {
        let metrics = self.metrics();
        let role = match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            _ => Role::Follower,
        };
        Beat {
            role,
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_entry: metrics.last_log_index.unwrap_or(0),
            applied: metrics.last_applied.map_or(0, |entry| entry.index),
            version: self.machine.applied().state.version,
            release: env!("CARGO_PKG_VERSION").into(),
        }
    }

    fn status(&self) -> Status {
        let metrics = self.metrics();
        let (heard, nodes) = (lock(&self.heard).clone(), self.machine.applied().state.nodes);
        let other = |node: &NodeState| {
            let Heard { beat, stuck, trouble } = heard.get(&node.member).cloned().unwrap_or_default();
            let heard = beat.map(|(beat, at)| (beat, at.elapsed().as_millis() as u64));
            let stuck = stuck.map_or(0, |since| since.elapsed().as_millis() as u64);
            Other { member: node.member, node: node.node.id, address: address(node), heard, stuck, trouble }
        };
        let is_me = |node: &&NodeState| node.member == self.identity.member;
        Status {
            member: self.identity.member,
            node: nodes.iter().find(is_me).filter(|node| node.active).map(|node| node.node.id),
            beat: self.beat(),
            confirmed: metrics.millis_since_quorum_ack,
            snapshot: metrics.snapshot.map(|entry| entry.index),
            voters: metrics.membership_config.membership().voter_ids().collect(),
            others: nodes.iter().filter(|node| !is_me(node)).map(other).collect(),
        }
    }

    /// All members but this one, by their addresses.
    fn others(&self) -> Vec<(MemberId, Address)> {
        let nodes = self.machine.applied().state.nodes;
        let others = nodes.into_iter().filter(|node| node.member != self.identity.member);
        others.map(|node| (node.member, address(&node))).collect()
    }

    /// Asks the other members how they are, again and again.
    async fn listen_to_others(&self) {
        let mut asked: BTreeMap<MemberId, (Address, Task)> = BTreeMap::new();
        loop {
            let others: BTreeMap<_, _> = self.others().into_iter().collect();
            asked.retain(|member, (address, task)| others.get(member) == Some(address) && !task.0.is_finished());
            lock(&self.heard).retain(|member, _| others.contains_key(member));
            self.network.keep(|member| others.contains_key(&member));
            for (member, address) in others {
                let way = self.network.to(member, &address);
                let me = self.clone();
                asked.entry(member).or_insert_with(|| (address, Task::spawn(async move { me.listen_to(way).await })));
            }
            sleep(self.pace.beat).await;
        }
    }

    async fn listen_to(&self, way: Way<C::Channel>) {
        loop {
            let answer = timeout(3 * self.pace.beat, way.ask(Request::Beat)).await;
            let trouble = match answer {
                Ok(Ok(Reply::Beat(beat))) => {
                    let (is_behind, now) = (beat.applied < self.beat().applied, Instant::now());
                    let mut all = lock(&self.heard);
                    let heard = all.entry(way.target).or_default();
                    let is_same = heard.trouble.is_none()
                        && heard.beat.as_ref().is_some_and(|(last, _)| last.applied == beat.applied);
                    let stuck = is_behind.then(|| heard.stuck.filter(|_| is_same).unwrap_or(now));
                    *heard = Heard { beat: Some((beat, now)), stuck, trouble: None };
                    None
                }
                Ok(Ok(Reply::Removed)) => {
                    *lock(&self.removed) = true;
                    None
                }
                Ok(Ok(_)) => Some("it gives a strange answer".to_owned()),
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some("it does not answer".to_owned()),
            };
            if trouble.is_some() {
                lock(&self.heard).entry(way.target).or_default().trouble = trouble;
            }
            sleep(self.pace.beat).await;
        }
    }

    /// One step towards members that are the nodes, if this member leads.
    async fn lead(&self) {
        let metrics = self.metrics();
        if metrics.state != ServerState::Leader {
            return;
        }
        let state = self.machine.applied().state;
        if let (true, Some((host, port))) = (state.nodes.is_empty(), self.identity.founder.clone()) {
            let database = self.identity.database.clone();
            let _ = timeout(CHANGE, self.raft.client_write(Command::Found { database, host, port })).await;
            return;
        }
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<MemberId> = membership.voter_ids().collect();
        // Who has removed itself leads on until the others do without it, but must not change the members again.
        if membership.get_node(&self.identity.member).is_none() {
            return;
        }
        if state.has_removed(self.identity.member) && voters.len() > 1 {
            // The next one removes it. A leader that removed itself and failed on the way could keep the others from having one: they
            // might need its vote, which it does not give to those who have not heard of its end.
            return self.make_way(&metrics).await;
        }
        let unwanted = |member: &MemberId| state.has_removed(*member);
        if let Some(voter) = voters.iter().copied().find(unwanted) {
            return self.change(ChangeMembers::RemoveVoters(BTreeSet::from([voter])), false).await;
        }
        if let Some(learner) = membership.nodes().map(|(member, _)| *member).find(unwanted) {
            return self.change(ChangeMembers::RemoveNodes(BTreeSet::from([learner])), false).await;
        }
        let Some(joining) = state.nodes.iter().find(|node| !node.active) else { return };
        let member = joining.member;
        if voters.contains(&member) {
            let _ = timeout(CHANGE, self.raft.client_write(Command::Activate { member })).await;
        } else if membership.get_node(&member).is_none() {
            self.change(ChangeMembers::AddNodes(BTreeMap::from([(member, address(joining))])), true).await;
        } else {
            // It votes when it has the log, or the cluster could agree on nothing until then.
            if has_log(&metrics, member) {
                self.change(ChangeMembers::AddVoterIds(BTreeSet::from([member])), true).await;
            }
        }
    }

    /// Has another member lead: openraft hands nothing over, so this one falls silent until the others have elected one.
    async fn make_way(&self, metrics: &Metrics) {
        let membership = metrics.membership_config.membership();
        if membership.voter_ids().any(|voter| voter != self.identity.member && has_log(metrics, voter)) {
            let config = self.raft.runtime_config();
            config.heartbeat(false);
            config.elect(false);
            self.makes_way.store(true, Ordering::Relaxed);
            let until = Instant::now() + 4 * self.pace.election.1;
            let is_replaced = || self.metrics().current_leader.is_some_and(|leader| leader != self.identity.member);
            while Instant::now() < until && !is_replaced() {
                sleep(self.pace.look / 4).await;
            }
            self.makes_way.store(false, Ordering::Relaxed);
            config.heartbeat(true);
            config.elect(true);
        }
    }

    /// Changes who is a member. What fails is tried again with the next look.
    async fn change(&self, change: ChangeMembers<MemberId, Address>, retain: bool) {
        let _ = timeout(CHANGE, self.raft.change_membership(change, retain)).await;
    }
}

#[cfg(test)]
mod simulation;
