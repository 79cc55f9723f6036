//! Watchdog: terminates unresponsive workers so that they are restarted.
//!
//! The launcher watches the maintenance workers, and they watch the launcher.

use super::process::PERIOD;
use super::registry::Registry;
use super::slot::{State, View};
use super::watch::{self, Verdict};
use super::{clock, describe, jobs, services};
use crate::pg::server::process;
use crate::workers::settings;

/// Watches workers from a loop that comes round at least every second.
#[derive(Default)]
pub struct Watcher {
    last_round: i64,
}

impl Watcher {
    /// Looks at the workers that `mine` selects, unless this process was held up itself, perhaps with the whole
    /// machine: then the others get time to catch up.
    pub fn round(&mut self, registry: &Registry, mine: impl Fn(&View) -> bool) {
        let now = clock::now();
        let pause = clock::between(self.last_round, now);
        self.last_round = now;
        if pause <= settings::worker_heartbeat_timeout().max(3 * PERIOD) {
            poll(registry, now, mine);
        }
    }
}

/// Tells the silent ones among the workers that `mine` selects to end, and gives up lost starts.
pub fn poll(registry: &Registry, now: i64, mine: impl Fn(&View) -> bool) {
    let timeout = settings::worker_heartbeat_timeout();
    let views = registry.views().into_iter().chain(services::views(registry)).chain([registry.detached_view()]);
    for view in &views.filter(|view| mine(view)).collect::<Vec<_>>() {
        let Some(slot) = registry.slot(view.slot) else { continue };
        let verdict = watch::judge(view, now, timeout);
        // A process that has shown up clears its slot when it ends, or takes the server with it.
        if matches!(verdict, Verdict::NotStarted(_)) {
            slot.leave(State::Stopped);
        } else if watch::should_signal(view, verdict, now, timeout) {
            slot.signalled(now);
            report(view, verdict);
            process::terminate(view.pid);
        }
    }
}

fn report(view: &View, verdict: Verdict) {
    let who = describe(view);
    match verdict {
        Verdict::Stalled(time) => {
            let job = view.job.and_then(jobs::name).unwrap_or("its main loop");
            pgrx::log!(
                "{who} (PID {}) has made no progress in {job} for {} s; terminating it",
                view.pid,
                time.as_secs()
            );
        }
        Verdict::Silent(time) => {
            pgrx::log!("{who} (PID {}) has sent no heartbeat for {} s; terminating it", view.pid, time.as_secs());
        }
        _ => {}
    }
}
