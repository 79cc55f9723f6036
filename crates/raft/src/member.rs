//! A running Raft member: answers messages and forwards proposals. Its tasks are [`heartbeat`], [`leader`] and [`failover`].

mod failover;
mod heartbeat;
mod leader;
mod links;
mod liveness;

pub use failover::TICK;

use super::failover::Exchange;
use super::log::Store;
use super::machine::{Machine, Publish};
use super::message::{Beat, Departure, Message, Other, RaftResult, Reply, Request, Role, Status};
use super::network::{Channels, Network};
use super::runtime::{Instant, JoinHandle, lock, sleep, spawn, timeout};
use super::state::replicas::{Change, Relocation};
use super::state::versioning::Withheld;
use super::state::{Command, MemberId};
use super::types::{Address, Identity, LogId, Metrics, Raft, Types};
use crate::peers::Peer;
use crate::replication::{AppendReply, SnapshotChunk, SnapshotReceiver};
use crate::version::Range;
use failover::Failover;
use heartbeat::PeerStatus;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::SnapshotResponse;
use openraft::{Config, ServerState, SnapshotPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Times of a member.
#[derive(Clone, Copy)]
pub struct Timing {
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

impl Default for Timing {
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

/// The name of a value in the store: how often the member has started.
const STARTS: &str = "starts";

/// A member of the cluster. Clones are the same member.
#[derive(Clone)]
pub struct Member<C: Channels> {
    identity: Arc<Identity>,
    release: &'static str,
    raft: Raft,
    machine: Machine,
    network: Network<C>,
    pace: Timing,
    heard: Arc<Mutex<BTreeMap<MemberId, PeerStatus>>>,
    /// Another member has said that this one was removed.
    departure: Arc<Mutex<Option<Departure>>>,
    /// New addresses that Raft has not applied yet.
    relocations: Arc<Mutex<BTreeMap<MemberId, Relocation>>>,
    failover: Arc<Mutex<Failover>>,
    exchange: Arc<Mutex<Exchange>>,
    /// How often this member has started, and how many tickets it has given since.
    tickets: Arc<Mutex<(u64, u64)>>,
    /// It leads, and waits for another one to do so: what it wrote would keep the others from an election.
    makes_way: Arc<AtomicBool>,
    /// When a leader has last sent something.
    led: Arc<Mutex<Instant>>,
    incoming_snapshot: Arc<Mutex<SnapshotReceiver>>,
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

fn for_reply<T>(result: Result<T, impl ToString>) -> RaftResult<T> {
    result.map_err(|error| error.to_string().into())
}

fn config(cluster: &str, pace: Timing) -> io::Result<Arc<Config>> {
    let milliseconds = |time: Duration| time.as_millis() as u64;
    let config = Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: milliseconds(pace.heartbeat),
        election_timeout_min: milliseconds(pace.election.0),
        election_timeout_max: milliseconds(pace.election.1),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(pace.snapshot),
        replication_lag_threshold: 2 * pace.snapshot,
        max_in_snapshot_log_to_keep: pace.snapshot / 5,
        // A former leader would campaign as it starts, whatever `may_campaign` says, and could depose its successor.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(io::Error::other)
}

impl<C: Channels> Member<C> {
    /// Goes on with what was found on the disk.
    pub async fn resume(
        identity: Identity,
        release: &'static str,
        store: Store,
        publish: Publish,
        channels: C,
        exchange: Arc<Mutex<Exchange>>,
        pace: Timing,
    ) -> io::Result<Self> {
        let identity = Arc::new(identity);
        let starts = store.value::<u64>(STARTS)?.unwrap_or(0) + 1;
        store.set_value(STARTS, &starts)?;
        let machine = Machine::open(store.clone(), publish)?;
        let failover = Arc::new(Mutex::new(Failover::load(&store, identity.member)?));
        let network = Network::new(identity.cluster.clone(), identity.member, channels);
        let config = config(&identity.cluster, pace)?;
        let raft = Raft::new(identity.member, config, network.clone(), store, machine.clone());
        let raft = raft.await.map_err(io::Error::other)?;
        let member = Self {
            identity,
            release,
            raft,
            machine,
            network,
            pace,
            heard: Arc::default(),
            departure: Arc::default(),
            relocations: Arc::default(),
            failover,
            exchange,
            tickets: Arc::new(Mutex::new((starts, 0))),
            makes_way: Arc::default(),
            led: Arc::new(Mutex::new(Instant::now())),
            incoming_snapshot: Arc::default(),
        };
        if let Some((host, port)) = member.identity.founder.clone() {
            member.initialize(Address { host, port }).await?;
        }
        Ok(member)
    }

    fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Runs until this member was removed, or fails.
    pub async fn run(&self) -> io::Result<Departure> {
        let tasks = [
            Task::spawn(self.clone().watch_others()),
            Task::spawn(self.clone().lead()),
            Task::spawn(self.clone().supervise()),
        ];
        let result = loop {
            if let Err(error) = self.metrics().running_state {
                break Err(io::Error::other(error));
            }
            if let Some(departure) = *lock(&self.departure) {
                break Ok(departure);
            }
            if tasks.iter().any(|task| task.0.is_finished()) {
                break Err(io::Error::other("a task of the Raft worker exited unexpectedly"));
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
        if !is_session && message.cluster == *cluster && message.relay == Some(*member) {
            return self.network.forward(&message).await.unwrap_or_else(|error| Reply::Misdirected(error.to_string()));
        }
        if !is_session && (message.cluster != *cluster || message.to != *member) {
            return Reply::Misdirected(format!(
                "the request is for another cluster or member, but reached member {member}"
            ));
        }
        if !is_session && self.has_left(message.from) {
            let is_retired = self.machine.read(|state| state.replicas.retired.contains(&message.from));
            return if is_retired { Reply::Retired } else { Reply::Removed };
        }
        if !is_session && let Err(reason) = self.check_protocol(message.from, message.protocol) {
            return Reply::Misdirected(reason);
        }
        if let Some(heard) = lock(&self.heard).get_mut(&message.from).filter(|_| message.relay.is_none()) {
            heard.note_request(self.pace);
        }
        match message.request {
            Request::Append(request) => {
                *lock(&self.led) = Instant::now();
                let requested = request.last_log_id();
                let result = self.raft.append_entries(request).await;
                Reply::Append(for_reply(result.map(|result| AppendReply::new(result, requested))))
            }
            Request::Vote(request) => {
                let (term, last) = (request.vote.leader_id.term, request.last_log_id);
                let answer = self.raft.vote(request).await;
                if answer.as_ref().is_ok_and(|answer| answer.last_log_id > last) {
                    self.stand_above(term).await;
                }
                Reply::Vote(for_reply(answer))
            }
            Request::Snapshot(chunk) => Reply::Snapshot(for_reply(self.receive_snapshot(chunk).await)),
            Request::Propose { command, within } => {
                self.propose(&command, Duration::from_millis(within), is_session).await
            }
            Request::Beat => Reply::Beat(self.beat()),
            Request::Status => Reply::Status(Box::new(self.status())),
            Request::Lease { epoch, duration } => self.grant_lease(message.from, epoch, duration),
            Request::Relocate(relocations) => {
                relocations.into_iter().for_each(|relocation| self.note_relocation(relocation, is_session));
                Reply::Done
            }
            Request::Switchover(request) => self.request_switchover(request).await,
            _ if !is_session => Reply::Misdirected("this request is only accepted from a local session".into()),
            Request::Leave => {
                self.depart(Departure::Removed);
                Reply::Removed
            }
            Request::Retire => {
                self.depart(Departure::Retired);
                Reply::Retired
            }
            Request::StepDown => {
                self.step_down().await;
                Reply::Status(Box::new(self.status()))
            }
            Request::Initialize(address) => {
                self.initialize(address).await.map_or_else(|error| Reply::Unknown(error.to_string()), |()| Reply::Done)
            }
        }
    }

    async fn receive_snapshot(&self, chunk: SnapshotChunk) -> io::Result<SnapshotResponse<Types>> {
        let (leader_vote, own_vote) = (chunk.vote, self.metrics().vote);
        // A former leader must not disturb the transfer of the current one.
        if leader_vote < own_vote {
            return Ok(SnapshotResponse::new(own_vote));
        }
        let Some(snapshot) = lock(&self.incoming_snapshot).receive(chunk)? else {
            return Ok(SnapshotResponse::new(own_vote));
        };
        self.raft.install_full_snapshot(leader_vote, snapshot).await.map_err(io::Error::other)
    }

    fn check_protocol(&self, other: MemberId, protocol: Range) -> Result<(), String> {
        let (me, accepted) =
            (self.identity.member, Range::accepted_at(self.machine.read(|state| state.cluster_version)));
        if accepted.overlaps(protocol) {
            return Ok(());
        }
        Err(format!(
            "incompatible Orochi versions: member {other} supports {protocol}, but member {me} requires {accepted}"
        ))
    }

    /// Precedes every write to the log.
    fn admit(&self, command: &Command) -> Result<(), Withheld> {
        let protocol = |(member, heard): (&MemberId, &PeerStatus)| Some((*member, heard.beat.as_ref()?.protocol));
        let mut protocols: BTreeMap<_, _> = lock(&self.heard).iter().filter_map(protocol).collect();
        protocols.insert(self.identity.member, Range::SUPPORTED);
        self.machine.read(|state| state.admit(command, &|member| protocols.get(&member).copied().unwrap_or_default()))
    }

    /// Stands for election in a later term than a candidate that lacks entries, if the leader is silent. Left to their timeouts the two outbid each other for seconds.
    async fn stand_above(&self, term: u64) {
        let metrics = self.metrics();
        let is_silent = lock(&self.led).elapsed() > self.pace.election.1;
        if is_silent && metrics.state != ServerState::Leader && !self.makes_way.load(Ordering::Relaxed) {
            // Each election begins a term. From a term that is further ahead the answers tell.
            for _ in (metrics.current_term..=term).take(2) {
                let _ = self.raft.trigger().elect(false).await;
            }
        }
    }

    /// Whether a member was removed, and the others have confirmed that they do without it.
    fn has_left(&self, member: MemberId) -> bool {
        let metrics = self.metrics();
        let membership = metrics.membership_config;
        let is_settled = *membership.log_id() <= metrics.last_applied;
        is_settled
            && self.machine.read(|state| state.has_removed(member))
            && membership.membership().get_node(&member).is_none()
    }

    /// Has a command carried out by the leader. Who asks for a session also waits until this server's backends see what came of it.
    async fn propose(&self, command: &Command, within: Duration, for_session: bool) -> Reply {
        let until = Instant::now() + within;
        // Tickets need a founded cluster.
        let is_first = matches!(command, Command::Replicas(Change::Restore(_)));
        let command = if for_session && !is_first { &self.once(command) } else { command };
        let mut trouble = "there is no leader".to_owned();
        while let Some(left) = until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            if self.makes_way.load(Ordering::Relaxed) {
                if !for_session {
                    return Reply::Unknown("a leadership transfer is in progress".into());
                }
                sleep(self.pace.look).await;
                continue;
            }
            match self.admit(command) {
                Ok(()) => {}
                Err(Withheld::NotFinalized) => return Reply::NotFinalized { required: command.version() },
                // Its last heartbeat may precede its upgrade.
                Err(Withheld::Unsupported(member)) => {
                    trouble = format!("member {member} has not confirmed protocol version {}", command.version());
                    sleep(self.pace.look).await;
                    continue;
                }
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
                            let way = self.network.to(leader, &address);
                            let wait = self.raft.wait(None);
                            let is_replaced =
                                |metrics: &Metrics| metrics.current_leader.is_some_and(|new| new != leader);
                            // A frozen leader would never answer.
                            let asked = tokio::select! {
                                biased;
                                asked = timeout(left, way.ask(request)) => asked,
                                Ok(_) = wait.metrics(is_replaced, "another leader") => continue,
                            };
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
                        trouble = "the command was committed, but this server has not applied it yet".into();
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
            version: self.machine.read(|state| state.version),
            replication: self.replication(),
            release: self.release.into(),
            protocol: Range::SUPPORTED,
        }
    }

    fn status(&self) -> Status {
        let (metrics, me) = (self.metrics(), self.identity.member);
        let (heard, state) = (lock(&self.heard).clone(), self.machine.applied().state);
        let peers = state.peers(me);
        let other = |peer: &Peer| {
            let PeerStatus { beat, at, stuck, trouble, .. } = heard.get(&peer.member).cloned().unwrap_or_default();
            let heard = beat.map(|beat| (beat, at.elapsed().as_millis() as u64));
            let stuck = stuck.map_or(0, |since| since.elapsed().as_millis() as u64);
            Other { member: peer.member, node: peer.node.unwrap_or(0), address: peer.into(), heard, stuck, trouble }
        };
        Status {
            member: me,
            node: peers.node,
            beat: self.beat(),
            snapshot: metrics.snapshot.map(|entry| entry.index),
            voters: self.voters().into_iter().collect(),
            others: peers.members.iter().filter(|peer| peer.member != me).map(other).collect(),
            joining: state.nodes.iter().filter(|node| !node.active).map(|node| node.member).collect(),
            is_failover_paused: state.replicas.is_paused,
            machines: state.replicas.machines,
            peers,
        }
    }

    fn voters(&self) -> BTreeSet<MemberId> {
        self.raft.metrics().borrow_watched().membership_config.membership().voter_ids().collect()
    }

    fn depart(&self, departure: Departure) {
        *lock(&self.departure) = Some(departure);
    }

    /// Makes this member the only voter of a new Raft group.
    async fn initialize(&self, address: Address) -> io::Result<()> {
        if !self.raft.is_initialized().await.map_err(io::Error::other)? {
            self.raft.initialize(BTreeMap::from([(self.identity.member, address)])).await.map_err(io::Error::other)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod simulation;
