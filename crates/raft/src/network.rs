//! openraft's network layer: RPCs to other members.

use super::message::{Message, RaftResult, Reply, Request};
use super::runtime::{lock, timeout};
use super::state::MemberId;
use super::types::{Address, Snapshot, Types, Vote};
use crate::replication;
use crate::version::Range;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A member that could not be reached is tried again this much later.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);
/// How often a request that awaits its reply checks whether the member has another route.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Carries messages to one member.
pub trait Channel: Clone + Send + Sync + 'static {
    fn exchange(&self, message: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> + Send;
}

/// Opens channels to members.
pub trait Channels: Clone + Send + Sync + 'static {
    type Channel: Channel;
    fn open(&self, address: &Address) -> Self::Channel;
}

/// This member's way to the others.
#[derive(Clone)]
pub struct Network<C: Channels> {
    pub cluster: String,
    pub me: MemberId,
    channels: C,
    /// The channels of the consensus: each vote would make a new connection otherwise, and each leader some.
    open: Arc<Mutex<Open<C::Channel>>>,
    addresses: Arc<Mutex<BTreeMap<MemberId, Address>>>,
    /// The members that are reached through another one.
    relays: Arc<Mutex<BTreeMap<MemberId, MemberId>>>,
}

/// Channels by their members, with the addresses that they lead to.
type Open<C> = BTreeMap<MemberId, (Address, C)>;

/// The relay, if there is one, and the address to connect to.
type Hop = (Option<MemberId>, Address);

/// The way to one of them.
#[derive(Clone)]
pub struct Route<C> {
    cluster: String,
    me: MemberId,
    pub target: MemberId,
    relay: Option<MemberId>,
    channel: C,
}

/// The way of the consensus to one of them.
pub struct Client<C: Channels> {
    network: Network<C>,
    hop: Hop,
    way: Route<C::Channel>,
}

impl<C: Channels> Network<C> {
    pub fn new(cluster: String, me: MemberId, channels: C) -> Self {
        Self { cluster, me, channels, open: Arc::default(), addresses: Arc::default(), relays: Arc::default() }
    }

    /// Sets the current addresses of all other members, and closes the channels to former ones.
    pub fn set_addresses(&self, addresses: BTreeMap<MemberId, Address>) {
        lock(&self.open).retain(|member, _| addresses.contains_key(member));
        *lock(&self.addresses) = addresses;
    }

    pub fn address_of(&self, member: MemberId) -> Option<Address> {
        lock(&self.addresses).get(&member).cloned()
    }

    pub fn set_relays(&self, relays: BTreeMap<MemberId, MemberId>) {
        *lock(&self.relays) = relays;
    }

    pub fn relay_of(&self, target: MemberId) -> Option<MemberId> {
        lock(&self.relays).get(&target).copied()
    }

    /// Raft's membership has the address at which a member joined, which counts only if no other is known.
    fn next_hop(&self, target: MemberId, joined_at: &Address) -> Hop {
        let relayed = self.relay_of(target).and_then(|relay| Some((Some(relay), self.address_of(relay)?)));
        relayed.unwrap_or_else(|| (None, self.address_of(target).unwrap_or_else(|| joined_at.clone())))
    }

    fn route(&self, target: MemberId, relay: Option<MemberId>, channel: C::Channel) -> Route<C::Channel> {
        Route { cluster: self.cluster.clone(), me: self.me, target, relay, channel }
    }

    /// A new channel, through a relay if necessary.
    pub fn to(&self, target: MemberId, joined_at: &Address) -> Route<C::Channel> {
        let (relay, address) = self.next_hop(target, joined_at);
        self.route(target, relay, self.channels.open(&address))
    }

    /// A new channel that uses no relay.
    pub fn direct(&self, target: MemberId, address: &Address) -> Route<C::Channel> {
        self.route(target, None, self.channels.open(address))
    }

    /// The channel that all of openraft's clients for a member share.
    fn shared(&self, target: MemberId, (relay, address): &Hop) -> Route<C::Channel> {
        let mut open = lock(&self.open);
        let known = open.get(&target).filter(|(known, _)| known == address);
        let channel = known.map_or_else(|| self.channels.open(address), |(_, channel)| channel.clone());
        open.insert(target, (address.clone(), channel.clone()));
        self.route(target, *relay, channel)
    }

    /// Acts as a message's relay. The second hop is always direct, so messages cannot circle.
    pub async fn forward(&self, message: &Message) -> io::Result<Reply> {
        let address =
            self.address_of(message.to).ok_or_else(|| io::Error::other("the relay does not know the member"))?;
        let route = match message.request {
            // It would block the shared channel until it has committed.
            Request::Propose { .. } => self.direct(message.to, &address),
            _ => self.shared(message.to, &(None, address)),
        };
        read(&route.channel.exchange(serde_json::to_vec(message)?).await?)
    }
}

impl<C: Channel> Route<C> {
    fn message(&self, request: Request) -> io::Result<Vec<u8>> {
        let message = Message {
            cluster: self.cluster.clone(),
            from: self.me,
            to: self.target,
            relay: self.relay,
            protocol: Range::SUPPORTED,
            request,
        };
        Ok(serde_json::to_vec(&message)?)
    }

    /// Asks the member something.
    pub async fn ask(&self, request: Request) -> io::Result<Reply> {
        read(&self.channel.exchange(self.message(request)?).await?)
    }
}

fn read(answer: &[u8]) -> io::Result<Reply> {
    match serde_json::from_slice(answer)? {
        Reply::Misdirected(what) => Err(io::Error::other(what)),
        reply => Ok(reply),
    }
}

impl<C: Channels> Client<C> {
    /// Switches to the member's current route, and returns whether that differs. A removed member keeps its last one.
    fn update_route(&mut self) -> bool {
        let target = self.way.target;
        let hop = self.network.next_hop(target, &self.hop.1);
        if hop == self.hop || self.network.address_of(target).is_none() {
            return false;
        }
        self.way = self.network.shared(target, &hop);
        self.hop = hop;
        true
    }

    /// Waits until the reply arrives or the channel fails. openraft's timeout is one heartbeat interval, which a slow link would
    /// never meet. The request is sent again as soon as the route changes, because a broken link is slow to fail.
    async fn ask(&mut self, request: impl Fn() -> Request) -> io::Result<Reply> {
        self.update_route();
        loop {
            let route = self.way.clone();
            let mut reply = pin!(route.ask(request()));
            loop {
                match timeout(ROUTE_CHECK_INTERVAL, &mut reply).await {
                    Ok(reply) => return reply,
                    Err(_) if self.update_route() => break,
                    Err(_) => {}
                }
            }
        }
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        snapshot: &Snapshot,
    ) -> Result<SnapshotResponse<Types>, Unreachable<Types>> {
        let mut response = SnapshotResponse::new(vote);
        for chunk in replication::chunks(vote, snapshot, replication::CHUNK_BYTES) {
            let reply = self.ask(|| Request::Snapshot(chunk.clone())).await.map_err(unreachable)?;
            let Reply::Snapshot(result) = reply else { return Err(unexpected_reply()) };
            response = remote_result(result)?;
            if response.vote > vote {
                break;
            }
        }
        Ok(response)
    }
}

impl<C: Channels> RaftNetworkFactory<Types> for Network<C> {
    type Network = Client<C>;

    async fn new_client(&mut self, target: MemberId, node: &Address) -> Self::Network {
        let hop = self.next_hop(target, node);
        Client { network: self.clone(), way: self.shared(target, &hop), hop }
    }
}

fn unreachable(error: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(error)
}

fn remote_result<T>(result: RaftResult<T>) -> Result<T, Unreachable<Types>> {
    result.map_err(unreachable)
}

/// The member was removed, or has an older version. Asking again at once would not help.
fn unexpected_reply() -> Unreachable<Types> {
    unreachable("Raft reply does not match the request")
}

impl<C: Channels> RaftNetworkV2<Types> for Client<C> {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let reply = self.ask(|| Request::Append(request.clone())).await.map_err(unreachable)?;
        let Reply::Append(result) = reply else { return Err(unexpected_reply().into()) };
        Ok(remote_result(result)?.into_result(&request).ok_or_else(unexpected_reply)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, &snapshot) => Ok(sent?),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let reply = self.ask(|| Request::Vote(request.clone())).await.map_err(unreachable)?;
        let Reply::Vote(result) = reply else { return Err(unexpected_reply().into()) };
        Ok(remote_result(result)?)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RECONNECT_DELAY)))
    }
}
