//! Carries out the controller's orders on this server, and observes the result.

use super::controller::{Access, Observation, Orders, Progress, Replay, Settings};
use super::replay::ReplayMonitor;
use super::{Instructions, slot_name};
use crate::audit::{Event, Operation};
use crate::cluster::fence::{self, Mode, peers::Peers, settings};
use crate::cluster::raft::directory::Identity;
use crate::cluster::raft::membership::not_written;
use crate::cluster::raft::state::MemberId;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, database, replication};
use crate::workers::registry;
use orochi_raft::runtime::Instant;
use serde_json::json;
use std::ffi::{CStr, CString};
use std::time::Duration;

pub const STANDBY_NAMES: &CStr = c"synchronous_standby_names";
const PRIMARY_SLOT: &CStr = c"primary_slot_name";
const PRIMARY_CONNINFO: &CStr = c"primary_conninfo";

/// The standby in a value of `synchronous_standby_names` that Orochi has written.
pub fn named_standby() -> Option<MemberId> {
    replication::setting(STANDBY_NAMES).strip_prefix("FIRST 1 (\"orochi_")?.strip_suffix("\")")?.parse().ok()
}

fn drop_slots(members: &[MemberId]) {
    for slot in
        replication::slots().iter().filter(|slot| member_of(slot).is_some_and(|member| members.contains(&member)))
    {
        // Its standby reconnects at once, so the slot is free only for a moment.
        if slot.pid != 0 {
            server::process::terminate(slot.pid);
        }
        for _ in (0..1000).take_while(|_| replication::slots().iter().any(|it| it.pid != 0 && it.pid == slot.pid)) {
            server::process::wait(Duration::from_millis(1));
        }
        replication::drop_slot(&slot.name);
    }
}

fn member_of(slot: &replication::Slot) -> Option<MemberId> {
    slot.name.strip_prefix("orochi_")?.parse().ok()
}

pub struct Executor {
    identity: Identity,
    wait_for: Option<MemberId>,
    closed_as: Option<Mode>,
    is_promoting: bool,
    promotion: Option<Operation>,
    replay: ReplayMonitor,
    replay_epoch: Option<u64>,
}

impl Executor {
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            wait_for: named_standby(),
            closed_as: None,
            is_promoting: false,
            promotion: None,
            replay: ReplayMonitor::load(),
            replay_epoch: None,
        }
    }

    /// The fence comes first where it closes, so that an error cannot leave it open.
    pub fn execute(&mut self, instructions: &Instructions) {
        self.replay_epoch = instructions.replay_epoch;
        self.replay.tracker.set_epoch(self.replay_epoch);
        if server::in_recovery() {
            // The time for which clients wait at the fence counts from the promotion.
            fence::set(Mode::Unconfirmed, Some(fence::now()));
        }
        match instructions.orders {
            Orders::Wait => self.close(Mode::Unconfirmed),
            Orders::Detach => self.close(Mode::Detached),
            Orders::Serve { access, wait_for } => self.serve(access, wait_for),
            Orders::Follow | Orders::FinishReplay => {
                self.name_standby(None);
                replication::configure(PRIMARY_SLOT, &slot_name(self.identity.member));
                replication::configure(PRIMARY_CONNINFO, &self.conninfo(instructions));
                if instructions.orders == Orders::FinishReplay {
                    self.replay.expedite();
                }
            }
            Orders::Promote if self.is_promoting => {}
            Orders::Promote if self.replay.can_promote() == Some(false) => self.replay.expedite(),
            Orders::Promote => {
                if let Err(error) = self.replay.tracker.sync() {
                    pgrx::log!("orochi: could not sync the acknowledged WAL position: {error}");
                }
                self.name_standby(None);
                pgrx::log!("orochi: promoting this standby, which Raft has made the primary of its node");
                if let Err(error) = replication::promote() {
                    OrochiError::Internal(format!("could not write the promote file: {error}")).raise();
                }
                self.is_promoting = true;
                self.promotion = Some(self.audit_promotion(instructions));
            }
            Orders::Resign { shut_down } => {
                self.close(Mode::Superseded);
                if shut_down && settings::FENCING.get() {
                    pgrx::log!(
                        "orochi: shutting down, because {} is now the primary of this node; run orochi_ctl prestart to rejoin as its standby",
                        instructions.primary
                    );
                    replication::shut_down_immediately();
                }
            }
        }
    }

    fn audit_promotion(&self, instructions: &Instructions) -> Operation {
        let mut event = Event {
            action: if instructions.has_failed_over { "failover" } else { "planned_promotion" }.into(),
            database: self.identity.database.clone(),
            object: Some(format!("node {}", instructions.node)),
            ..Event::default()
        };
        event.add_details(json!({"new_primary": instructions.primary.to_string(), "epoch": instructions.epoch}));
        let name = CString::new(self.identity.database.as_str()).unwrap_or_default();
        let database = server::transaction(|| database::find(&name));
        Operation::begin(event, database.unwrap_or(Oid::INVALID), Oid::INVALID)
    }

    /// For a node that has been removed, along with its standbys.
    pub fn release(&mut self) {
        self.name_standby(None);
        let peers = Peers::read().unwrap_or_default();
        let standbys = peers.node.into_iter().flat_map(|node| peers.standbys_of(node));
        drop_slots(&standbys.map(|standby| standby.member).collect::<Vec<_>>());
    }

    fn close(&mut self, mode: Mode) {
        fence::set(mode, None);
        self.closed_as = Some(mode);
    }

    fn serve(&mut self, access: Access, wait_for: Option<MemberId>) {
        // In this order, a pause between the two clock readings shortens the lease.
        let deadline = |until: Instant| {
            let (shared, local) = (fence::now(), Instant::now());
            Some(
                (shared + until.saturating_duration_since(local))
                    .saturating_sub(local.saturating_duration_since(until)),
            )
        };
        self.closed_as = None;
        match access {
            Access::Closed => {
                self.close(Mode::Unconfirmed);
                replication::flush_wal();
            }
            Access::Until(until) => fence::set(Mode::Leased, deadline(until)),
            Access::Draining(until) => fence::set(Mode::Draining, deadline(until)),
            Access::Open => {}
        }
        self.name_standby(wait_for);
        // In strict mode, not even the first commit after a promotion may skip the wait.
        if access == Access::Open && (wait_for.is_none() || replication::commits_wait()) {
            fence::set(Mode::Open, None);
        }
        if std::mem::take(&mut self.is_promoting) {
            registry::get().inspect(|registry| registry.wake_launcher());
            self.promotion.take().iter_mut().for_each(Operation::succeed);
        }
    }

    fn name_standby(&mut self, standby: Option<MemberId>) {
        self.wait_for = standby;
        let standby = standby.filter(|_| settings::FENCING.get());
        if standby != named_standby() {
            let value = standby.map(|standby| format!("FIRST 1 (\"{}\")", slot_name(standby)));
            replication::configure(STANDBY_NAMES, &value.unwrap_or_default());
        }
    }

    /// The password and TLS options come from the server's environment, as for Raft's own connections.
    fn conninfo(&self, instructions: &Instructions) -> String {
        let quote = |text: &str| text.replace('\\', "\\\\").replace('\'', "\\'");
        format!(
            "host='{}' port={} user='{}' application_name={} keepalives_idle=5 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=10000",
            quote(&instructions.primary.host),
            instructions.primary.port,
            quote(&self.identity.user),
            slot_name(self.identity.member)
        )
    }

    /// Separate from [`Self::execute`]: running out of slots must not stop a failover.
    pub fn maintain_slots(&self, instructions: &Instructions) {
        drop_slots(&instructions.obsolete_slots);
        if matches!(instructions.orders, Orders::Serve { .. } | Orders::Promote) {
            let existing: Vec<_> = replication::slots().iter().filter_map(member_of).collect();
            let missing = instructions.standbys.iter().filter(|standby| !existing.contains(standby));
            missing.for_each(|standby| replication::create_slot(&slot_name(*standby)));
        }
        // Base backups of this server would inherit these settings.
        if matches!(instructions.orders, Orders::Serve { .. })
            && replication::setting(PRIMARY_SLOT) == slot_name(self.identity.member)
        {
            replication::configure(PRIMARY_CONNINFO, "");
            replication::configure(PRIMARY_SLOT, "");
        }
    }

    pub fn save_acknowledged_position(&mut self) {
        self.replay.tracker.save().map_err(not_written).or_raise();
    }

    pub fn observe(&mut self) -> Observation {
        let in_recovery = server::in_recovery();
        // WAL that arrives during the promotion may end in a partial record, which would later count as missing.
        let (is_complete, obstacle) =
            if in_recovery && self.is_promoting { (None, None) } else { self.replay.observe(in_recovery) };
        let slots = replication::slots();
        let member = |pid| slots.iter().find(|slot| slot.pid == pid).and_then(member_of);
        let senders = replication::wal_senders();
        let (named, is_settled) = if settings::FENCING.get() {
            let named = named_standby();
            let has_stale_sender = senders
                .iter()
                .any(|sender| sender.is_synchronous && member(sender.pid).is_some_and(|it| Some(it) != named));
            (named, replication::commits_wait() == named.is_some() && !has_stale_sender)
        } else {
            (self.wait_for, true)
        };
        let streaming = senders.iter().filter(|sender| sender.is_streaming);
        Observation {
            settings: Settings {
                machine: settings::machine(),
                failover_timeout: settings::failover_timeout(),
                failback_delay: settings::failback_delay(),
                require_standby: settings::REQUIRE_STANDBY.get(),
            },
            in_recovery,
            obstacle,
            replay: self.replay_epoch.zip(is_complete).map(|(epoch, is_complete)| Replay { epoch, is_complete }),
            is_closed: self.closed_as.is_some(),
            has_resigned: self.closed_as == Some(Mode::Superseded),
            named,
            is_settled,
            position: replication::position(),
            standbys: streaming
                .filter_map(|sender| {
                    Some((member(sender.pid)?, Progress { flushed: sender.flushed, replayed: sender.replayed }))
                })
                .collect(),
        }
    }
}
