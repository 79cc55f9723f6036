//! openraft's network layer: RPCs to other members.

use super::message::{Message, Reply, Request};
use super::runtime::{JoinHandle, lock, spawn};
use super::state::MemberId;
use super::types::{Address, Types};
use crate::version::Range;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A member that could not be reached is tried again this much later.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);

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

/// An answer that is on its way.
type PendingReply = JoinHandle<io::Result<Vec<u8>>>;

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
    /// What was asked last, and is not answered yet.
    pending: Option<(Vec<u8>, PendingReply)>,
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
    /// Asks the member something. A leader waits for an answer as long as for its next heartbeat, and asks the same again. It then gets the answer to the
    /// first message: where answers take longer, there would never be one.
    async fn ask(&mut self, request: Request) -> io::Result<Reply> {
        let hop = self.network.next_hop(self.way.target, &self.hop.1);
        // A member that has been removed keeps its last route.
        if hop != self.hop && self.network.address_of(self.way.target).is_some() {
            (self.way, self.pending) = (self.network.shared(self.way.target, &hop), None);
            self.hop = hop;
        }
        let message = self.way.message(request)?;
        let (_, answer) = match &mut self.pending {
            Some(pending) if pending.0 == message => pending,
            pending => {
                let (channel, sent) = (self.way.channel.clone(), message.clone());
                pending.insert((message, spawn(async move { channel.exchange(sent).await })))
            }
        };
        let answer = answer.await;
        self.pending = None;
        read(&answer.map_err(io::Error::other)??)
    }
}

impl<C: Channels> RaftNetworkFactory<Types> for Network<C> {
    type Network = Client<C>;

    async fn new_client(&mut self, target: MemberId, node: &Address) -> Self::Network {
        let hop = self.next_hop(target, node);
        Client { network: self.clone(), way: self.shared(target, &hop), hop, pending: None }
    }
}

type RpcResult<T, E = openraft::error::Infallible> = Result<T, RPCError<MemberId, Address, RaftError<MemberId, E>>>;

/// What a member has answered, as the consensus wants it.
#[allow(clippy::result_large_err, reason = "the error is openraft's")]
fn answer<T, E: std::error::Error>(target: MemberId, result: Result<T, RaftError<MemberId, E>>) -> RpcResult<T, E> {
    result.map_err(|error| RPCError::RemoteError(RemoteError::new(target, error)))
}

fn unreachable(error: &io::Error) -> Unreachable {
    Unreachable::new(error)
}

/// The member was removed, or has an older version. Asking again at once would not help.
fn strange() -> Unreachable {
    unreachable(&io::Error::other("Raft reply does not match the request"))
}

impl<C: Channels> RaftNetwork<Types> for Client<C> {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<MemberId>> {
        match self.ask(Request::Append(request)).await.map_err(|error| unreachable(&error))? {
            Reply::Append(result) => answer(self.way.target, result),
            _ => Err(strange().into()),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<MemberId>, InstallSnapshotError> {
        match self.ask(Request::Snapshot(request)).await.map_err(|error| unreachable(&error))? {
            Reply::Snapshot(result) => answer(self.way.target, result),
            _ => Err(strange().into()),
        }
    }

    async fn vote(&mut self, request: VoteRequest<MemberId>, _option: RPCOption) -> RpcResult<VoteResponse<MemberId>> {
        match self.ask(Request::Vote(request)).await.map_err(|error| unreachable(&error))? {
            Reply::Vote(result) => answer(self.way.target, result),
            _ => Err(strange().into()),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RECONNECT_DELAY))
    }
}
