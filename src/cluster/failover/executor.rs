//! Carries out the controller's orders on this server, and observes the result.

use super::archive::{self, ArchiveMonitor};
use super::controller::{Access, Observation, Orders, Progress, Replay, Settings};
use super::fence::isolation::Isolation;
use super::fence::peers::Peers;
use super::fence::{self, Mode, settings};
use super::managed_settings::ManagedSettings;
use super::probe::Probe;
use super::repair::Repair;
use super::replay::{ReplayMonitor, wal};
use super::{Instructions, findings, slot_name, slots};
use crate::audit::{Event, Operation};
use crate::cluster::membership::changes::not_written;
use crate::cluster::membership::directory::Identity;
use crate::cluster::membership::state::MemberId;
use crate::cluster::sys::client::host_cache;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, database, recovery, replication};
use crate::workers::registry;
use orochi_raft::failover::vitals::Vitals;
use orochi_raft::runtime::Instant;
use serde_json::json;
use std::ffi::{CStr, CString};
use std::time::Duration;

pub const STANDBY_NAMES: &CStr = c"synchronous_standby_names";
const PRIMARY_SLOT: &CStr = c"primary_slot_name";
const PRIMARY_CONNINFO: &CStr = c"primary_conninfo";
const WAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The standby in a value of `synchronous_standby_names` that Orochi has written.
pub fn named_standby() -> Option<MemberId> {
    replication::setting(STANDBY_NAMES).strip_circumfix("FIRST 1 (\"orochi_", "\")")?.parse().ok()
}

pub struct Executor {
    identity: Identity,
    wait_for: Option<MemberId>,
    closed_as: Option<Mode>,
    is_isolated: bool,
    isolation: Option<Isolation>,
    is_promoting: bool,
    promotion: Option<Operation>,
    replay: ReplayMonitor,
    replay_epoch: Option<u64>,
    pub archive: ArchiveMonitor,
    settings: ManagedSettings,
    probe: Probe,
    repair: Repair,
    wal: WalCheck,
    is_defective: bool,
    is_severed: bool,
    is_shutting_down: bool,
}

/// The last result of [`Executor::check_wal`].
#[derive(Default)]
struct WalCheck {
    at: Option<Instant>,
    position: u64,
    oldest: u64,
}

impl Executor {
    pub fn new(identity: Identity) -> std::io::Result<Self> {
        archive::close_startup_segment();
        let mut settings = ManagedSettings::default();
        // The previous worker may have released the commits without changing the running value.
        if named_standby().is_some() {
            settings.distrust(STANDBY_NAMES);
        }
        Ok(Self {
            probe: Probe::start(identity.clone())?,
            identity,
            wait_for: named_standby(),
            closed_as: None,
            is_isolated: false,
            isolation: None,
            is_promoting: false,
            promotion: None,
            replay: ReplayMonitor::load(),
            replay_epoch: None,
            archive: ArchiveMonitor::load(),
            settings,
            repair: Repair::load(),
            wal: WalCheck::default(),
            is_defective: false,
            is_severed: false,
            is_shutting_down: false,
        })
    }

    /// The fence comes first where it closes, so that an error cannot leave it open.
    pub fn execute(&mut self, instructions: &Instructions) {
        self.is_isolated = instructions.is_isolated && settings::FENCING.get();
        self.replay_epoch = instructions.replay_epoch;
        self.replay.tracker.set_epoch(self.replay_epoch);
        if server::in_recovery() {
            // The time for which clients wait at the fence counts from the promotion.
            fence::set(Mode::Unconfirmed, Some(fence::now()));
        }
        let was_severed = std::mem::replace(&mut self.is_severed, instructions.severed_from.is_some());
        if let Some(primary) = instructions.severed_from.as_ref().filter(|_| !was_severed) {
            pgrx::log!("orochi: the link to the primary at {primary} is broken, but this node's standby reaches it");
        }
        match instructions.orders {
            Orders::Wait => self.close(Mode::Unconfirmed),
            Orders::Detach => self.close(Mode::Detached),
            Orders::Serve { access, wait_for } => self.serve(access, wait_for),
            Orders::Follow | Orders::FinishReplay => {
                self.name_standby(None);
                self.settings.set(PRIMARY_SLOT, &slot_name(self.identity.member));
                let conninfo = self.conninfo(instructions);
                self.settings.set(PRIMARY_CONNINFO, &conninfo);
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
                if shut_down && settings::FENCING.get() && !std::mem::replace(&mut self.is_shutting_down, true) {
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
        slots::remove(|member, _| peers.get(member).is_some_and(|peer| peer.node == peers.node));
    }

    fn close(&mut self, mode: Mode) {
        fence::set(if self.is_isolated { Mode::Isolated } else { mode }, None);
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
        if access == Access::Open
            && (wait_for.is_none() || !settings::REQUIRE_STANDBY.get() || replication::commits_wait())
        {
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
        if standby.is_none() && named_standby().is_some() {
            replication::release_commits();
        }
        if standby != named_standby() || self.settings.is_pending(STANDBY_NAMES) {
            let value = standby.map(|standby| format!("FIRST 1 (\"{}\")", slot_name(standby)));
            self.settings.set(STANDBY_NAMES, &value.unwrap_or_default());
        }
    }

    /// The password and TLS options come from the server's environment, as for Raft's own connections.
    fn conninfo(&self, instructions: &Instructions) -> String {
        let quote = |text: &str| text.replace('\\', "\\\\").replace('\'', "\\'");
        let host = match host_cache::parameters(&instructions.primary.host) {
            Some([hosts, addresses]) => format!("host='{}' hostaddr='{}'", quote(&hosts), quote(&addresses)),
            None => format!("host='{}'", quote(&instructions.primary.host)),
        };
        format!(
            "{host} port={} user='{}' dbname='{}' application_name={} keepalives_idle=5 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=10000",
            instructions.primary.port,
            quote(&self.identity.user),
            quote(&self.identity.database),
            slot_name(self.identity.member)
        )
    }

    pub fn disconnect_blocked_clients(&mut self) {
        if self.is_isolated {
            self.isolation.get_or_insert_with(Isolation::begin).disconnect_blocked_clients();
        } else {
            self.isolation = None;
        }
    }

    pub fn repair(&mut self, instructions: &Instructions) {
        self.repair.step(instructions);
    }

    /// Separate from [`Self::execute`], because a failover does not depend on these.
    pub fn maintain_settings(&mut self, instructions: &Instructions) {
        slots::synchronize_logical(instructions, &mut self.settings);
        // Base backups of this server would inherit these settings.
        if matches!(instructions.orders, Orders::Serve { .. })
            && replication::setting(PRIMARY_SLOT) == slot_name(self.identity.member)
        {
            self.settings.set(PRIMARY_CONNINFO, "");
            self.settings.set(PRIMARY_SLOT, "");
        }
    }

    pub fn save_acknowledged_position(&mut self) {
        self.replay.tracker.save().map_err(not_written).or_raise();
    }

    /// An idle primary flushes its WAL. If commits hang, so does this thread, which the Raft thread notices.
    fn check_wal(&mut self) {
        if self.wal.at.is_none_or(|at| at.elapsed() > WAL_CHECK_INTERVAL) {
            let position = replication::position();
            if position == self.wal.position && self.wait_for.is_some() && !server::in_recovery() {
                replication::flush_wal();
            }
            self.wal = WalCheck { at: Some(Instant::now()), position, oldest: wal().oldest().unwrap_or(0) };
        }
    }

    pub fn observe(&mut self) -> Observation {
        self.check_wal();
        let in_recovery = server::in_recovery();
        // WAL that arrives during the promotion may end in a partial record, which would later count as missing.
        let (is_complete, obstacle) =
            if in_recovery && self.is_promoting { (None, None) } else { self.replay.observe(in_recovery) };
        let slots = server::slots::list();
        let member = |pid| slots.iter().find(|slot| slot.pid == pid).and_then(slots::member_of);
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
        let settings = Settings {
            machine: settings::machine(),
            failover_timeout: settings::failover_timeout(),
            failback_delay: settings::failback_delay(),
            require_standby: settings::REQUIRE_STANDBY.get(),
        };
        let (defect, is_defective) = self.probe.result(&settings);
        if let Some(defect) = defect.filter(|_| is_defective && !self.is_defective) {
            pgrx::log!("orochi: this server cannot act as a primary. {}", findings::of_defect(defect).0);
        }
        self.is_defective = is_defective;
        Observation {
            settings,
            vitals: Vitals {
                defect,
                nofailover: settings::NOFAILOVER.get(),
                timeline: recovery::flushed().map(|(timeline, _)| timeline),
                oldest_wal: self.wal.oldest,
                backlog: self.archive.backlog(),
                logical_slots: slots::logical(&slots, in_recovery),
                ..Vitals::default()
            },
            is_defective,
            age: Duration::ZERO,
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
