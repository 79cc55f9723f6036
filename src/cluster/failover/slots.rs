//! Maintains the replication slots of standbys, and has PostgreSQL synchronize logical slots.

use super::controller::Orders;
use super::managed_settings::ManagedSettings;
use super::{Instructions, slot_name};
use crate::cluster::membership::state::MemberId;
use crate::pg::server::slots::{self, Slot};
use crate::pg::server::{process, replication};
use orochi_raft::failover::vitals::Vitals;
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::time::Duration;

const SYNCHRONIZED_SLOTS: &CStr = c"synchronized_standby_slots";

fn member_named(name: &str) -> Option<MemberId> {
    name.strip_prefix("orochi_")?.parse().ok()
}

pub fn member_of(slot: &Slot) -> Option<MemberId> {
    member_named(&slot.name).filter(|_| !slot.is_logical)
}

pub fn remove(is_obsolete: impl Fn(MemberId, &Slot) -> bool) {
    for slot in slots::list().iter().filter(|slot| member_of(slot).is_some_and(|member| is_obsolete(member, slot))) {
        // Its standby reconnects at once, so the slot is free only for a moment.
        if slot.pid != 0 {
            process::terminate(slot.pid);
        }
        for _ in (0..1000).take_while(|_| slots::list().iter().any(|it| it.pid != 0 && it.pid == slot.pid)) {
            process::wait(Duration::from_millis(1));
        }
        slots::remove(&slot.name);
    }
}

/// An invalidated slot is replaced when its standby returns.
pub fn maintain(instructions: &Instructions) {
    remove(|member, slot| {
        instructions.obsolete_slots.contains(&member)
            || slot.is_invalidated && slot.pid == 0 && instructions.reachable.contains(&member)
    });
    if matches!(instructions.orders, Orders::Serve { .. } | Orders::Promote) {
        let existing: Vec<_> = slots::list().iter().filter_map(member_of).collect();
        let missing = instructions.standbys.iter().filter(|standby| !existing.contains(standby));
        missing.for_each(|standby| slots::create(&slot_name(*standby)));
    }
}

/// As [`Vitals::logical_slots`]. On a standby, only synchronized slots have the `failover` option.
pub fn logical(slots: &[Slot], in_recovery: bool) -> BTreeMap<String, bool> {
    let usable = slots.iter().filter(|slot| slot.is_logical && !slot.is_invalidated && (slot.failover || !in_recovery));
    usable.map(|slot| (slot.name.clone(), slot.failover)).collect()
}

/// Changes nothing until the node has a slot with the `failover` option.
pub(super) fn synchronize_logical(instructions: &Instructions, settings: &mut ManagedSettings) {
    let awaited = match instructions.orders {
        Orders::Serve { wait_for, .. } => wait_for.filter(|_| slots::list().iter().any(|slot| slot.failover)),
        Orders::Follow => {
            if instructions.upstream.as_ref().is_some_and(Vitals::has_failover_slots) {
                settings.set(c"hot_standby_feedback", "on");
                settings.set(c"sync_replication_slots", "on");
            }
            None
        }
        _ => return,
    };
    // Consumers must not get ahead of the standby that can be promoted.
    let current = replication::setting(SYNCHRONIZED_SLOTS);
    if current.is_empty() || member_named(&current).is_some() {
        settings.set(SYNCHRONIZED_SLOTS, &awaited.map(slot_name).unwrap_or_default());
    }
}
