//! Failover in the simulation: real members and controllers, above a model of PostgreSQL's streaming replication.
//!
//! One check covers lost commits and stale reads: a server whose fence is open has every commit that any server has acknowledged.

use super::*;
use crate::failover::controller::{Access, Observation, Orders, Progress, Replay, Settings};
use crate::failover::replay::Obstacle;
use crate::failover::vitals::{Defect, Vitals};
use crate::map::NodeId;
use crate::message::Switchover;
use crate::state::replicas::Change;
use crate::version::Version;

/// A server's data directory and shared memory. Member ids equal ports.
#[derive(Default)]
pub struct Postgres {
    in_recovery: bool,
    /// In a ring; otherwise each server has its own.
    machine: Option<u16>,
    wal: Vec<u64>,
    named: Option<MemberId>,
    /// The setting takes effect some time after it was written.
    waits_for: Option<MemberId>,
    orders: Orders,
    upstream: u16,
    /// How much each streaming standby has reported as flushed.
    flushed: BTreeMap<MemberId, u64>,
    /// The worker's main thread stalls for this many ticks, while backends go on.
    stall: u64,
    replay_epoch: Option<u64>,
    /// Replay stops at this position.
    replay_limit: Option<usize>,
    /// The limit takes effect only at the promotion, as after a restart with a recovery target.
    is_limit_hidden: bool,
    /// Recovery has ended before the end of WAL.
    is_short: bool,
    defect: Option<Defect>,
}

impl Postgres {
    fn is_stalled(&self) -> bool {
        self.in_recovery && !self.is_limit_hidden && self.replay_limit.is_some_and(|limit| limit < self.wal.len())
    }

    fn promote(&mut self) {
        if self.in_recovery && !self.is_stalled() && !self.is_short {
            let end = self.replay_limit.take().unwrap_or(usize::MAX);
            (self.named, self.in_recovery, self.is_short) = (None, false, end < self.wal.len());
            self.wal.truncate(end);
        }
    }

    pub fn observe(&self, port: u16) -> Observation {
        Observation {
            settings: Settings {
                machine: format!("m{}", self.machine.unwrap_or(port)),
                failback_delay: self.machine.map(|_| Duration::from_secs(1)),
                failover_timeout: Duration::from_secs(3),
                ..Settings::default()
            },
            in_recovery: self.in_recovery,
            is_closed: !matches!(self.orders, Orders::Serve { access, .. } if access != Access::Closed),
            has_resigned: matches!(self.orders, Orders::Resign { .. }),
            named: self.named,
            obstacle: (self.is_stalled() || self.is_short).then_some(Obstacle::Stalled),
            replay: self.replay_epoch.map(|epoch| Replay { epoch, is_complete: !self.is_stalled() && !self.is_short }),
            is_settled: self.named == self.waits_for,
            position: self.wal.len() as u64,
            standbys: self
                .flushed
                .iter()
                .map(|(standby, at)| (*standby, Progress { flushed: *at, replayed: *at }))
                .collect(),
            vitals: Vitals { defect: self.defect, ..Vitals::default() },
            is_defective: self.defect.is_some(),
            ..Observation::default()
        }
    }

    pub fn crash(&mut self) {
        (self.orders, self.flushed, self.stall) = Default::default();
        self.waits_for = self.named;
    }

    fn is_open(&self, checks_lease: bool) -> bool {
        match self.orders {
            Orders::Serve { access: Access::Until(until) | Access::Draining(until), .. } => {
                !checks_lease || Instant::now() < until
            }
            Orders::Serve { access, .. } => access == Access::Open,
            _ => false,
        }
    }
}

#[derive(Default)]
struct History {
    acknowledged: Vec<u64>,
    commits: u64,
    violations: u64,
}

/// What the executor does, and `orochi_ctl prestart` after a shutdown.
fn execute(world: &Shared, port: u16) {
    let mut inner = lock(world);
    let settles = inner.random.happens(30);
    let Server { member, postgres, .. } = inner.servers.get_mut(&port).unwrap();
    let Some(member) = member else { return };
    if postgres.stall > 0 {
        postgres.stall -= 1;
        return;
    }
    let instructions = lock(&member.exchange).instructions.clone().unwrap_or_default();
    (postgres.orders, postgres.replay_epoch) = (instructions.orders, instructions.replay_epoch);
    match postgres.orders {
        Orders::Serve { wait_for, .. } => postgres.named = wait_for,
        Orders::Follow | Orders::FinishReplay => {
            (postgres.named, postgres.upstream) = (None, instructions.primary.port)
        }
        Orders::Promote => postgres.promote(),
        _ => {}
    }
    if settles {
        postgres.waits_for = postgres.named;
    }
    lock(&member.exchange).observation = postgres.observe(port);
    if postgres.orders == (Orders::Resign { shut_down: true }) || postgres.is_short && postgres.orders == Orders::Detach
    {
        drop(inner);
        kill(world, port, false);
    }
}

/// Rewinds a stopped server if another one serves a later epoch than it knows of.
fn prestart(world: &mut World, port: u16, served: &BTreeMap<u16, u64>) {
    let newest = served.iter().max_by_key(|(_, epoch)| **epoch).map_or(port, |(port, _)| *port);
    let server = world.servers.get_mut(&port).unwrap();
    if server.process.is_none() && (served.contains_key(&port) || server.postgres.is_short) && newest != port {
        (server.postgres.in_recovery, server.postgres.upstream) = (true, newest);
    }
}

fn stream(world: &mut World, port: u16) {
    let is_up = |port: u16, in_recovery| {
        world.servers.get(&port).is_some_and(|it| it.member.is_some() && it.postgres.in_recovery == in_recovery)
    };
    let upstream = world.servers[&port].postgres.upstream;
    let is_cut = world.cut.contains(&(port, upstream)) || world.cut.contains(&(upstream, port));
    if is_up(port, true) && is_up(upstream, false) && !is_cut && world.random.happens(60) {
        let primary = &mut world.servers.get_mut(&upstream).unwrap().postgres;
        primary.flushed.insert(port.into(), primary.wal.len() as u64);
        world.servers.get_mut(&port).unwrap().postgres.wal = primary.wal.clone();
        world.servers.get_mut(&port).unwrap().postgres.is_short = false;
    }
}

fn use_server(world: &mut World, port: u16, history: &mut History, checks_lease: bool) {
    let Server { member: Some(_), postgres, .. } = world.servers.get_mut(&port).unwrap() else { return };
    if postgres.is_open(checks_lease) {
        history.violations += u64::from(!postgres.wal.starts_with(&history.acknowledged));
        history.commits += 1;
        postgres.wal.push(history.commits);
    }
    // Commits that have passed the fence go on waiting after it has closed.
    if matches!(postgres.orders, Orders::Serve { .. }) {
        let flushed = |standby| postgres.flushed.get(&standby).map_or(0, |at| *at as usize);
        let acknowledged = &postgres.wal[..postgres.waits_for.map_or(postgres.wal.len(), flushed)];
        if acknowledged.starts_with(&history.acknowledged) {
            history.acknowledged = acknowledged.to_vec();
        }
        history.violations += u64::from(!history.acknowledged.starts_with(acknowledged));
    }
}

async fn disturb(world: &Shared, servers: u16) {
    let set = newest(world).replica_set(1);
    let [port, other, choice, time] =
        [servers.into(), servers.into(), 16, 6_000].map(|limit| lock(world).random.below(limit));
    let primary = set.as_ref().map_or(1, |set| set.primary as u16);
    let (port, other) = (if time % 2 == 0 { primary } else { port as u16 + 1 }, other as u16 + 1);
    match choice {
        0 | 1 => kill(world, port, choice == 1),
        2 | 3 => lock(world).cut.extend((1..=servers).flat_map(|other| [(port, other), (other, port)])),
        4 => drop(lock(world).cut.insert((port, other))),
        5 => lock(world).trouble = 10,
        6 => lock(world).servers.get_mut(&port).unwrap().postgres.stall = time / 25,
        7 | 8 => {
            let member = lock(world).servers[&primary].member.clone();
            if let Some((member, set)) = member.zip(set) {
                let (target, within) = (set.standbys.get(usize::from(other) - 1).copied(), Duration::from_secs(5));
                member
                    .request_switchover(Switchover { primary: set.primary, epoch: set.stamp.epoch, within, target })
                    .await;
            }
        }
        9 => lock(world).servers.get_mut(&port).unwrap().postgres.defect = Some(Defect::DiskFull),
        _ => heal(world),
    }
    sleep(Duration::from_millis(time)).await;
}

/// Stops or resumes replay on each standby.
fn limit_replay(world: &mut World, percent: u64) {
    for Server { postgres, .. } in world.servers.values_mut() {
        postgres.replay_limit = (world.random.happens(percent) && postgres.in_recovery).then_some(postgres.wal.len());
        postgres.is_limit_hidden = world.random.happens(50);
    }
}

fn heal(world: &Shared) {
    lock(world).cut.clear();
    lock(world).trouble = 0;
    lock(world).servers.values_mut().for_each(|server| server.postgres.defect = None);
    revive(world);
}

/// Adds a standby or a witness.
async fn join(world: &Shared, port: u16, node: Option<NodeId>) {
    let add = Command::Replicas(Change::Add { node, address: Address { host: "h".into(), port } });
    while !matches!(propose(world, 1, &add).await, Some(Outcome::Joining { .. })) {
        sleep(POLL_INTERVAL).await;
    }
    assert!(create(world, port, port.into(), None));
    lock(world).servers.get_mut(&port).unwrap().postgres.in_recovery = node.is_some();
    start(world, port);
}

async fn raise_version(world: &Shared, servers: u16) {
    let raise = Command::RaiseVersion { to: Version::CURRENT, last_member: servers.into() };
    assert_eq!(propose(world, 1, &raise).await, Some(Outcome::Done));
}

/// Runs PostgreSQL and its clients on the servers of one node.
fn run_node(world: &Shared, ports: Vec<u16>, checks_lease: bool) -> (Arc<Mutex<History>>, JoinHandle<()>) {
    let history = Arc::new(Mutex::new(History::default()));
    let (shared, recorded) = (world.clone(), history.clone());
    let model = spawn_in(WORLD, async move {
        let mut served = BTreeMap::new();
        loop {
            for &port in &ports {
                execute(&shared, port);
                let mut world = lock(&shared);
                served.extend(
                    world.servers[&port].member.as_ref().and_then(|member| Some((port, member.replication().serves?))),
                );
                // Sometimes the server is started first, as when nobody answers the command.
                if world.random.happens(1) {
                    prestart(&mut world, port, &served);
                }
                stream(&mut world, port);
                use_server(&mut world, port, &mut lock(&recorded), checks_lease);
            }
            sleep(TICK).await;
        }
    });
    (history, model)
}

/// One node with a witness and one or two standbys. Returns the violations and the last epoch.
async fn run(world: Shared, servers: u16, checks_lease: bool, limits_replay: bool) -> (u64, u64) {
    assert!(create(&world, 1, 1, Some(("h".into(), 1))));
    start(&world, 1);
    for port in 2..=servers {
        join(&world, port, (port > 2).then_some(1)).await;
    }
    raise_version(&world, servers).await;
    let (history, model) = run_node(&world, (1..=servers).collect(), checks_lease);
    sleep(Duration::from_secs(5)).await;
    for _ in 0..30 {
        if limits_replay {
            limit_replay(&mut lock(&world), 60);
            sleep(POLL_INTERVAL).await;
        }
        disturb(&world, servers).await;
        oracle::check(&mut lock(&world), true);
    }
    limit_replay(&mut lock(&world), 0);
    for _ in 0..30 {
        heal(&world);
        let before = lock(&history).acknowledged.len();
        sleep(Duration::from_secs(5)).await;
        let History { acknowledged, violations, .. } = &*lock(&history);
        if let Some(set) = newest(&world)
            .replica_set(1)
            .filter(|set| set.in_sync.is_some() && acknowledged.len() > before || *violations > 0)
        {
            model.abort();
            return (*violations, set.stamp.epoch);
        }
    }
    panic!("the node does not recover: {:?}", newest(&world));
}

fn simulate(seed: u64, checks_lease: bool, limits_replay: bool) -> (u64, u64) {
    simulated::run(run(
        Arc::new(Mutex::new(World::new(seed, SERVERS))),
        3 + (seed % 2) as u16,
        checks_lease,
        limits_replay,
    ))
}

#[test]
fn failover_loses_nothing() {
    let mut promotions = 0;
    for seed in seeds() {
        let _seed = Seed(seed);
        let (violations, epoch) = simulate(seed, true, false);
        assert_eq!(violations, 0);
        promotions += epoch;
    }
    println!("{promotions} promotions");
    assert!(promotions > 0);
}

#[test]
fn ignoring_the_lease_is_detected() {
    assert!((1..=20).any(|seed| simulate(seed, false, false).0 > 0));
}

#[test]
fn incomplete_replay_loses_nothing() {
    for seed in seeds() {
        let _seed = Seed(seed);
        assert_eq!(simulate(seed, true, true).0, 0);
    }
}

/// Ports 1 to 3 are the first primaries, and 4 to 6 their standbys on the next machine.
fn ring_machine(port: u16) -> u16 {
    if port <= 3 { port } else { port % 3 + 1 }
}

/// The first machine leads when the link fails.
async fn break_link(world: Shared, link: [u16; 2]) {
    lock(&world).servers.iter_mut().for_each(|(port, server)| server.postgres.machine = Some(ring_machine(*port)));
    assert!(create(&world, 1, 1, Some(("h".into(), 1))));
    start(&world, 1);
    for port in 2..=3 {
        while !add(&world, 1, port).await {
            sleep(POLL_INTERVAL).await;
        }
    }
    for port in 4..=6 {
        join(&world, port, Some((port - 3).into())).await;
    }
    raise_version(&world, 6).await;
    let nodes = [1, 2, 3].map(|port| run_node(&world, vec![port, port + 3], true).0);
    let commits = || nodes.each_ref().map(|history| lock(history).acknowledged.len());
    let epochs = |port| state(&world, port).map(|state| state.nodes.iter().map(|it| it.node.epoch).sum::<u64>());
    let rejoin = async || {
        for _ in 0..6 {
            sleep(Duration::from_secs(5)).await;
            revive(&world);
        }
    };
    let phase = lock(&world).random.below(1_000);
    sleep(Duration::from_millis(12_000 + phase)).await;
    let pairs = (1..=6).flat_map(|from| (1..=6).map(move |to| (from, to)));
    lock(&world).cut.extend(pairs.filter(|(from, to)| [*from, *to].map(ring_machine) == link));

    sleep(Duration::from_secs(9)).await;
    let (before, primaries) = (commits(), Vec::from_iter(newest(&world).nodes.iter().map(|it| it.node.port)));
    assert!(!link.iter().all(|end| primaries.iter().any(|port| ring_machine(*port) == *end)), "{primaries:?}");
    assert!(primaries.iter().all(|port| epochs(*port) == Some(1)));
    sleep(Duration::from_secs(1)).await;
    assert!(commits().iter().zip(before).all(|(now, before)| *now > before));
    rejoin().await;
    assert_eq!(epochs(primaries[0]), Some(1), "a node has failed back to the broken link");
    heal(&world);
    rejoin().await;
    assert_eq!(Vec::from_iter(newest(&world).nodes.iter().map(|it| it.node.port)), [1, 2, 3]);
    assert!(nodes.iter().all(|history| lock(history).violations == 0));
}

#[test]
fn one_failover_avoids_a_broken_link() {
    for seed in seeds().step_by(7) {
        let _seed = Seed(seed);
        let link = [[1, 2], [2, 3], [3, 1]][seed as usize % 3];
        simulated::run(break_link(Arc::new(Mutex::new(World::new(seed, 6))), link));
    }
}
