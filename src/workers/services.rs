//! Long-running workers of subsystems, one process of each kind for the whole server.
//!
//! Subsystems register theirs in `_PG_init` and say when it is wanted. The launcher starts it, watches it and ends it; on a standby,
//! a session that needs it does, unless it is registered with [`run_in_recovery`]. Its entry function calls [`enter`], then [`ServiceSlot::turn`] at least once a second.

use super::Argument;
use super::clock;
use super::process;
pub use super::process::start_heartbeat;
use super::registry::{self, LOCK, Registry, SLOTS};
use super::slot::{Slot, State, View};
use crate::pg::error::Failure;
use crate::pg::server::worker::WorkerSpec;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// The maximum number of services.
pub const SERVICES: usize = 8;
/// After a process has ended early it is started again this much later, and twice as late each time.
const RESTART_DELAY: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// A kind of long-running worker.
#[derive(Clone, Copy)]
pub struct Service {
    /// The worker's name in `orochi.workers()`.
    pub name: &'static str,
    /// `backend_type` of its process.
    pub process: &'static str,
    /// Exported entry function.
    pub function: &'static str,
    /// Whether the service should run. Any process may call it often, so it reads only settings or shared memory.
    pub wanted: fn() -> bool,
}

static KNOWN: Mutex<Vec<Service>> = Mutex::new(Vec::new());

/// Adds a kind. Only in `_PG_init`.
pub fn register(service: Service) {
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    debug_assert!(known.len() < SERVICES);
    known.push(service);
}

/// The one service that the launcher runs on a standby too.
static IN_RECOVERY: OnceLock<&str> = OnceLock::new();

/// Has the launcher start during recovery, for this service alone. Only in `_PG_init`, before `workers::init`.
pub fn run_in_recovery(name: &'static str) {
    IN_RECOVERY.get_or_init(|| name);
}

/// The service that is wanted during recovery.
pub(super) fn for_recovery() -> Option<&'static str> {
    IN_RECOVERY.get().copied().filter(|name| all().iter().any(|service| service.name == *name && (service.wanted)()))
}

fn all() -> Vec<Service> {
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// The service that has a slot.
pub fn of(view: &View) -> Option<Service> {
    all().get(view.slot.checked_sub(SLOTS)?).copied()
}

/// Slots of the services that are wanted, or still there.
pub fn views(registry: &Registry) -> Vec<View> {
    let _lock = LOCK.shared();
    let services = all().into_iter().zip(SLOTS..);
    let views = services.filter_map(|(service, index)| Some((service, registry.slot(index)?.view(index))));
    views.filter(|(service, view)| view.state.is_live() || (service.wanted)()).map(|(_, view)| view).collect()
}

/// Starts what is wanted and not there, and ends what is there and not wanted.
pub fn round(registry: &Registry) {
    for (service, index) in all().into_iter().zip(SLOTS..) {
        let Some(slot) = registry.slot(index) else { continue };
        match ((service.wanted)(), slot.state().is_live()) {
            (true, false) => start(slot, &service, index),
            (false, true) => {
                slot.request_stop();
                crate::pg::server::process::wake(slot.pid());
            }
            _ => {}
        }
    }
}

/// Sees to it that a service is there or on its way, whether there is a launcher or not.
pub fn ensure(name: &str) {
    let Some(registry) = registry::get() else { return };
    let found = all().into_iter().zip(SLOTS..).find(|(service, _)| service.name == name);
    if let Some((service, index)) = found
        && let Some(slot) = registry.slot(index)
        && !slot.state().is_live()
    {
        start(slot, &service, index);
    }
}

fn start(slot: &Slot, service: &Service, index: usize) {
    let pause = |losses: u32| RESTART_DELAY.saturating_mul(1 << losses.min(6)).min(LONGEST_PAUSE);
    let now = clock::now();
    let generation = {
        // Somebody else may start it at this moment.
        let _lock = LOCK.exclusive();
        let view = slot.view(index);
        let rests = view.losses > 0 && clock::between(view.left_at, now) < pause(view.losses - 1);
        if view.state.is_live() || rests {
            return;
        }
        slot.prepare(0, now)
    };
    let argument = Argument { slot: index, generation }.pack();
    if !(WorkerSpec { kind: service.process, function: service.function, argument }.start_now()) {
        slot.leave(State::Stopped);
    }
}

/// The place of this process among the workers.
pub struct ServiceSlot {
    registry: &'static Registry,
    slot: &'static Slot,
    index: usize,
}

/// Enters this process, by the argument of its entry function. None if the start was given up meanwhile.
pub fn enter(argument: u64) -> Option<ServiceSlot> {
    let registry = registry::get()?;
    let Argument { slot: index, generation } = Argument::unpack(argument);
    let slot = process::enter(registry, index, generation)?;
    Some(ServiceSlot { registry, slot, index })
}

impl ServiceSlot {
    /// Sleeps until something happens, serves interrupts, and reads settings again that have changed. False if the process is to end.
    pub fn turn(&self, timeout: Duration) -> bool {
        process::turn(self.slot, timeout);
        !self.slot.stop_requested()
    }

    /// Adds to the work that `orochi.workers()` shows.
    pub fn add_work(&self, units: u64) {
        self.slot.add_work(units);
    }

    /// Logs a failure and shows it in `orochi.workers()`.
    pub fn record(&self, what: &str, failure: Failure) {
        process::record(self.registry, self.index, what, failure);
    }
}
