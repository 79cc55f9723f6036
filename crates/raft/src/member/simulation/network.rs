//! A simulated network that drops, delays and duplicates messages.

use super::disk::Disk;
use super::oracle::Oracle;
use super::{Random, Shared};
use crate::member::Member;
use crate::message::{Message, Reply, Request};
use crate::network::{Channel, Channels};
use crate::runtime::simulated::{self, Process, WORLD, spawn_in};
use crate::runtime::{lock, sleep, timeout};
use crate::types::Address;
use crate::types::Identity;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::oneshot;

/// Who sends gives up after this time, as over PostgreSQL's connections.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// A server by its port.
#[derive(Default)]
pub struct Server {
    /// It has been made a member.
    pub identity: Option<Identity>,
    pub disk: Disk,
    pub postgres: super::failover::Postgres,
    /// The worker that runs.
    pub process: Option<Process>,
    /// What it has made of itself.
    pub member: Option<Member<Wires>>,
}

pub struct World {
    pub servers: BTreeMap<u16, Server>,
    pub random: Random,
    pub oracle: Oracle,
    /// Between whom nothing gets through.
    pub cut: BTreeSet<(u16, u16)>,
    /// Percent of messages that have an accident.
    pub trouble: u64,
    /// What each message takes at most, in microseconds.
    pub time: u64,
    last_process: Process,
}

impl World {
    pub fn new(seed: u64, servers: u16) -> Self {
        let servers = (1..=servers).map(|port| (port, Server::default())).collect();
        let random = Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        Self {
            servers,
            random,
            oracle: Oracle::default(),
            cut: BTreeSet::new(),
            trouble: 0,
            time: 3_000,
            last_process: WORLD,
        }
    }

    pub fn next_process(&mut self) -> Process {
        self.last_process += 1;
        self.last_process
    }

    /// How long a message is on its way; `None` if it gets lost.
    fn way(&mut self, from: u16, to: u16) -> Option<Duration> {
        let is_in_trouble = self.random.happens(self.trouble);
        if self.cut.contains(&(from, to)) || is_in_trouble && self.random.happens(50) {
            return None;
        }
        Some(Duration::from_micros(self.random.below(if is_in_trouble { 8_000_000 } else { self.time })))
    }
}

#[derive(Clone)]
pub struct Wires {
    pub world: Shared,
    pub port: u16,
}

/// The way from a server to another.
#[derive(Clone)]
pub struct Wire {
    world: Shared,
    from: u16,
    to: u16,
}

impl Channels for Wires {
    type Channel = Wire;

    fn open(&self, address: &Address) -> Wire {
        Wire { world: self.world.clone(), from: self.port, to: address.port }
    }
}

impl Wire {
    /// Brings a message there, and the answer back.
    async fn deliver(self, message: Vec<u8>, answer: oneshot::Sender<Vec<u8>>) {
        let way = lock(&self.world).way(self.from, self.to);
        let Some(way) = way else { return sleep(RPC_TIMEOUT).await };
        sleep(way).await;
        let found = {
            let mut world = lock(&self.world);
            let message: Message = serde_json::from_slice(&message).unwrap();
            if let Request::Append(request) = &message.request {
                world.oracle.leads(request.vote);
            }
            let server = world.servers.get(&self.to);
            server.and_then(|server| Some((server.process?, server.member.clone()?, message)))
        };
        // Nobody listens there: that is noticed at once.
        let Some((process, member, message)) = found else { return };
        let Ok(reply) = spawn_in(process, answer_of(member, message)).await else { return };
        let way = lock(&self.world).way(self.to, self.from);
        let Some(way) = way else { return sleep(RPC_TIMEOUT).await };
        sleep(way).await;
        drop(answer.send(serde_json::to_vec(&reply).unwrap()));
    }
}

impl Channel for Wire {
    async fn exchange(&self, message: Vec<u8>) -> io::Result<Vec<u8>> {
        let is_doubled = {
            let mut world = lock(&self.world);
            let trouble = world.trouble;
            world.random.happens(trouble)
        };
        if is_doubled {
            spawn_in(WORLD, self.clone().deliver(message.clone(), oneshot::channel().0));
        }
        let (sender, receiver) = oneshot::channel();
        // It is on its way though nobody may wait for the answer any more.
        spawn_in(WORLD, self.clone().deliver(message, sender));
        match timeout(RPC_TIMEOUT, receiver).await {
            Ok(Ok(answer)) => Ok(answer),
            _ => Err(io::Error::other("lost")),
        }
    }
}

/// Of a type that can be named, for the answer may take further messages.
fn answer_of(member: Member<Wires>, message: Message) -> Pin<Box<dyn Future<Output = Reply> + Send>> {
    Box::pin(async move { member.answer(message).await })
}

/// Ends the worker of a server where it is, with or without the machine.
pub fn kill(world: &Shared, port: u16, with_machine: bool) {
    let process = {
        let mut world = lock(world);
        let World { servers, random, .. } = &mut *world;
        let Some(server) = servers.get_mut(&port) else { return };
        server.disk = if with_machine { server.disk.after_power_cut(random) } else { server.disk.after_kill() };
        server.postgres.crash();
        server.process.take().map(|process| (process, server.member.take()))
    };
    if let Some((process, member)) = process {
        simulated::kill(process);
        drop(member);
    }
}
