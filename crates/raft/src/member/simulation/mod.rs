//! Deterministic simulation of Raft members in one process, with simulated time, network and disks. A seed determines
//! all events.

mod disk;
mod failover;
mod network;
mod oracle;

use super::*;
use crate::runtime::simulated::{self, WORLD, spawn_in};
use crate::state::{Outcome, Refusal, State};
use disk::Disk;
use network::{Server, Wires, World, kill};

const SERVERS: u16 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Shared = Arc<Mutex<World>>;

/// A small generator, so that a run can be repeated by its seed.
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % limit
    }

    fn happens(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// Times as in use, with an election timeout that is known, and many snapshots.
fn pace(random: &mut Random) -> Timing {
    let Timing { election: (least, most), .. } = Timing::default();
    let election = least + Duration::from_millis(random.below((most - least).as_millis() as u64));
    Timing {
        election: (election, election + Duration::from_millis(1)),
        snapshot: 5 + random.below(20),
        ..Timing::default()
    }
}

/// Starts the worker of a server that is a member, if it does not run.
fn start(world: &Shared, port: u16) {
    let mut inner = lock(world);
    let process = inner.next_process();
    let pace = pace(&mut inner.random);
    let Some(server) = inner.servers.get_mut(&port).filter(|server| server.process.is_none()) else { return };
    let Some(identity) = server.identity.clone() else { return };
    server.process = Some(process);
    drop(spawn_in(process, live(world.clone(), port, identity, server.disk.clone(), pace)));
}

/// What the worker does: see `Server::run`.
async fn live(world: Shared, port: u16, identity: Identity, disk: Disk, pace: Timing) {
    let serve = async {
        let (member, told) = (identity.member, world.clone());
        let publish = move |state: &State| {
            state.map(member).iter().for_each(|map| lock(&told).oracle.publishes(member, map));
            Ok(())
        };
        let store = Store::new(disk.open()?)?;
        let wires = Wires { world: world.clone(), port };
        let observation = lock(&world).servers[&port].postgres.observe(port);
        let exchange = Arc::new(Mutex::new(Exchange { observation, ..Exchange::default() }));
        let member = Member::resume(identity, "test", store, Arc::new(publish), wires, exchange, pace).await?;
        lock(&world).servers.entry(port).or_default().member = Some(member.clone());
        member.run().await
    };
    match serve.await {
        Ok(_) => {
            // It was removed.
            let left = lock(&world).servers.insert(port, Server::default());
            if let Some(process) = left.as_ref().and_then(|server| server.process) {
                simulated::kill(process);
            }
        }
        Err(error) if disk.is_off() => drop(error),
        Err(error) => panic!("member {port} has failed: {error}"),
    }
}

/// Has a server's session ask for something. `None` if nobody knows what came of it.
async fn propose(world: &Shared, port: u16, command: &Command) -> Option<Outcome> {
    let (process, member) = {
        let world = lock(world);
        let server = world.servers.get(&port)?;
        (server.process?, server.member.clone()?)
    };
    let command = command.clone();
    let asked = spawn_in(process, async move { member.propose(&command, Duration::from_secs(8), true).await });
    match asked.await {
        Ok(Reply::Applied { outcome, .. }) => Some(outcome),
        _ => None,
    }
}

/// What `cluster_join` does when the server was another member before.
async fn leave(world: &Shared, port: u16, member: MemberId) {
    let old = {
        let world = lock(world);
        let server = world
            .servers
            .get(&port)
            .filter(|server| server.identity.as_ref().is_some_and(|known| known.member < member));
        server.and_then(|server| server.member.clone())
    };
    if let Some(old) = old
        && old.status().voters.is_empty()
    {
        old.answer(Message::local(Request::Leave)).await;
        sleep(Duration::from_secs(1)).await;
    }
}

fn create(world: &Shared, port: u16, member: MemberId, founder: Option<(String, u16)>) -> bool {
    let mut world = lock(world);
    let server = world.servers.entry(port).or_default();
    let identity =
        Identity { cluster: "c".into(), member, database: "d".into(), user: "u".into(), founder, secret: None };
    if server.identity.as_ref().is_some_and(|known| *known != identity) {
        return false;
    }
    if server.identity.is_none() {
        (server.identity, server.disk) = (Some(identity), Disk::new());
    }
    true
}

/// What `add_node` does.
async fn add(world: &Shared, asked: u16, port: u16) -> bool {
    let Some(outcome) = propose(world, asked, &Command::AddNode { host: "h".into(), port }).await else { return false };
    match outcome {
        Outcome::Joining { node, member } => {
            leave(world, port, member).await;
            let has_joined = create(world, port, member, None);
            if has_joined {
                start(world, port);
            } else {
                propose(world, asked, &Command::RemoveNode { node }).await;
            }
            has_joined
        }
        outcome => matches!(outcome, Outcome::Refused(Refusal::AlreadyMember { .. })),
    }
}

/// What users know.
#[derive(Default)]
struct ClientView {
    created: BTreeSet<String>,
    dropped: BTreeSet<String>,
}

fn state(world: &Shared, port: u16) -> Option<State> {
    let world = lock(world);
    Some(world.servers.get(&port)?.member.as_ref()?.machine.applied().state)
}

/// One thing that happens.
async fn step(world: &Shared, known: &mut ClientView, number: u64) {
    let (port, other, choice, trouble) = {
        let mut world = lock(world);
        let random = &mut world.random;
        let ports = (1 + random.below(SERVERS.into()) as u16, 1 + random.below(SERVERS.into()) as u16);
        (ports.0, ports.1, random.below(20), [0, 5, 20, 50][random.below(4) as usize])
    };
    match choice {
        0 => kill(world, port, false),
        1 => kill(world, port, true),
        2 => {
            let mut world = lock(world);
            let changes = 1 + world.random.below(40);
            world.servers.entry(port).or_default().disk.fail_after(changes);
        }
        3 | 4 => drop(lock(world).cut.insert((port, other))),
        5 => lock(world).cut.clear(),
        6 => lock(world).trouble = trouble,
        17 => lock(world).time = trouble * 5_000 + 3_000,
        7 | 8 => drop(add(world, port, other).await),
        9 => {
            let node = state(world, port)
                .and_then(|state| Some(state.nodes.iter().find(|node| node.node.port == other)?.node.id));
            if let Some(node) = node {
                propose(world, port, &Command::RemoveNode { node }).await;
            }
        }
        10 => {
            if let Some(group) = known.created.pop_first()
                && propose(world, port, &Command::DropShards { group: group.clone() }).await == Some(Outcome::Done)
            {
                known.dropped.insert(group);
            }
        }
        11..15 => {
            let group = format!("g{number}");
            if propose(world, port, &Command::CreateShards { group: group.clone(), shards: 4 }).await
                == Some(Outcome::Done)
            {
                known.created.insert(group);
            }
        }
        15 | 16 => sleep(Duration::from_secs(3)).await,
        _ => revive(world),
    }
}

/// Starts what does not run, after its machine if that has failed.
fn revive(world: &Shared) {
    let ports = Vec::from_iter(lock(world).servers.keys().copied());
    for port in ports {
        let has_failed = lock(world).servers.get(&port).is_some_and(|server| server.disk.is_off());
        if has_failed {
            kill(world, port, true);
        }
        start(world, port);
    }
}

/// Whether all members are nodes, know the same, and vote.
fn is_settled(world: &Shared) -> bool {
    let world = lock(world);
    let servers: Vec<_> = world.servers.iter().filter(|(_, server)| server.identity.is_some()).collect();
    let states: Vec<_> =
        servers.iter().filter_map(|(_, server)| Some(server.member.as_ref()?.machine.applied().state)).collect();
    let members: BTreeSet<_> =
        servers.iter().filter_map(|(_, server)| Some(server.identity.as_ref()?.member)).collect();
    let votes = |server: &Server| {
        server.member.as_ref().is_some_and(|member| {
            member.metrics().membership_config.membership().get_joint_config()[..] == [members.clone()]
        })
    };
    states.len() == servers.len()
        && states.iter().all(|state| {
            *state == states[0] && state.active().map(|node| node.member).collect::<BTreeSet<_>>() == members
        })
        && states[0].active().count() == states[0].nodes.len()
        && servers.iter().all(|(_, server)| votes(server))
}

/// The state of whoever knows most.
fn newest(world: &Shared) -> State {
    let states = (1..=SERVERS).filter_map(|port| state(world, port));
    states.max_by_key(|state| state.version).unwrap_or_default()
}

/// Servers that were let go before they had heard of anybody: they never learn it, and users add them again.
fn forgotten(world: &Shared, newest: &State) -> Vec<u16> {
    let mut found = Vec::new();
    for (port, server) in &lock(world).servers {
        let (Some(identity), Some(member)) = (&server.identity, &server.member) else { continue };
        if newest.has_removed(identity.member) {
            let state = member.machine.applied().state;
            assert!(state.nodes.is_empty(), "member {} does not learn that it was removed", identity.member);
            found.push(*port);
        }
    }
    found
}

/// Waits until all members agree, as servers run and messages arrive.
async fn settle(world: &Shared) {
    for round in 0..120 {
        if is_settled(world) {
            return;
        }
        revive(world);
        let newest = newest(world);
        let joining = newest.nodes.iter().filter(|node| !node.active).map(|node| node.node.port);
        let forgotten = if round > 20 { forgotten(world, &newest) } else { Vec::new() };
        let asked = newest.active().next().map_or(1, |node| node.node.port);
        for port in joining.chain(forgotten) {
            add(world, asked, port).await;
        }
        sleep(Duration::from_secs(1)).await;
    }
    for (port, server) in &lock(world).servers {
        let member = server.member.as_ref();
        let state = member.map(|member| (member.machine.applied().state, member.metrics().to_string()));
        eprintln!("{port}: {:?} {state:?}", server.identity);
    }
    panic!("the members do not come to rest");
}

/// Starts the first server and adds two more.
async fn start_cluster(world: &Shared) {
    assert!(create(world, 1, 1, Some(("h".into(), 1))));
    start(world, 1);
    while propose(world, 1, &Command::CreateShards { group: "first".into(), shards: 1 }).await != Some(Outcome::Done) {
        sleep(POLL_INTERVAL).await;
    }
    for port in 2..=3 {
        assert!(add(world, 1, port).await);
    }
}

async fn run(world: Shared) {
    let watched = world.clone();
    let watch = spawn_in(WORLD, async move {
        loop {
            oracle::check(&mut lock(&watched), false);
            sleep(POLL_INTERVAL / 4).await;
        }
    });
    start_cluster(&world).await;
    let mut known = ClientView::default();
    for number in 0..60 {
        step(&world, &mut known, number).await;
        oracle::check(&mut lock(&world), true);
    }
    {
        let mut world = lock(&world);
        world.cut.clear();
        world.trouble = 0;
        // Some networks and disks are slower than heartbeats.
        world.time = [3_000, 300_000][world.random.below(2) as usize];
    }
    // Messages that are late arrive.
    sleep(Duration::from_secs(20)).await;
    settle(&world).await;
    oracle::check(&mut lock(&world), true);
    let groups = newest(&world).groups;
    let lost: Vec<_> = known.created.iter().filter(|group| !groups.contains_key(*group)).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    let back: Vec<_> = known.dropped.iter().filter(|group| groups.contains_key(*group)).collect();
    assert!(back.is_empty(), "dropped and there again: {back:?}");
    watch.abort();
}

/// Says which seed has failed.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the seed was {}: repeat it with OROCHI_SIMULATION={}", self.0, self.0);
        }
    }
}

fn seeds() -> std::ops::RangeInclusive<u64> {
    let is_full = std::env::var("OROCHI_SIZE").is_ok_and(|size| size == "full");
    let one = std::env::var("OROCHI_SIMULATION").ok().and_then(|seed| seed.parse().ok());
    one.map_or(1..=if is_full { 1000 } else { 20 }, |seed: u64| seed..=seed)
}

#[test]
fn members_agree_whatever_happens() {
    for seed in seeds() {
        let _seed = Seed(seed);
        let world = Arc::new(Mutex::new(World::new(seed, SERVERS)));
        simulated::run(run(world));
    }
}

#[test]
fn leader_steps_down_while_an_entry_is_replicated() {
    let world = Arc::new(Mutex::new(World::new(1, SERVERS)));
    simulated::run(async move {
        start_cluster(&world).await;
        settle(&world).await;
        let leader = lock(&world).servers[&1].member.clone().unwrap();
        let next = leader.metrics().last_log_index.map(|index| index + 1);
        let command = Command::CreateShards { group: "second".into(), shards: 1 };
        leader.raft.client_write_ff(command, None).await.unwrap();
        let metrics = leader.raft.wait(None).log_index_at_least(next, "the entry").await.unwrap();
        assert!(metrics.state == ServerState::Leader && !leader::has_successor(&metrics));
        leader.answer(Message::local(Request::StepDown)).await;
        assert!(matches!(leader.metrics().current_leader, Some(2 | 3)));
    });
}

/// Waits for a leader whose log another voter has, and returns its term and port.
async fn elected_leader(world: &Shared) -> (u64, u16) {
    loop {
        sleep(POLL_INTERVAL).await;
        let world = lock(world);
        for (port, server) in &world.servers {
            let Some(member) = &server.member else { continue };
            let metrics = member.metrics();
            if metrics.state == ServerState::Leader && leader::has_successor(&metrics) {
                return (metrics.current_term, *port);
            }
        }
    }
}

#[test]
fn a_restarted_leader_does_not_depose_its_successor() {
    let world = Arc::new(Mutex::new(World::new(1, SERVERS)));
    simulated::run(async move {
        start_cluster(&world).await;
        settle(&world).await;
        // Within a term, the higher member ID wins, so several members take a turn.
        for _ in 0..6 {
            let (_, former) = elected_leader(&world).await;
            kill(&world, former, false);
            let successor = elected_leader(&world).await;
            start(&world, former);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(elected_leader(&world).await, successor);
        }
    });
}
