//! Launcher scheduling: which workers to start, which slots to free, and how many workers must yield. Free of
//! PostgreSQL.

use super::clock;
use super::registry::{Kicks, LAUNCHER, Waiting};
use super::slot::{State, View};
use std::collections::HashMap;
use std::time::Duration;

/// A database without the extension is looked at again after this time even if nobody asks: the request that
/// CREATE EXTENSION makes may have been lost.
const RECHECK: Duration = Duration::from_secs(600);
/// A worker that ends soon after its start is started again this long after that start, and twice as long after each
/// further one.
const RESTART_GAP: Duration = Duration::from_secs(3);
/// But no later than this.
const LONGEST_GAP: Duration = Duration::from_secs(60);
/// Processes that may be starting at the same time.
const STARTING_LIMIT: usize = 2;
/// Requested databases go first, unless others have waited this much longer.
const PRECEDENCE: Duration = Duration::from_secs(60);
/// Worker processes of the server that are left to chunks, jobs and parallel queries.
pub const RESERVED_WORKERS: usize = 1;

/// Something for the launcher to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Start a worker for a database, in the slot that it has, or else in a free one.
    Start { database: u32, slot: Option<usize> },
    /// Free a slot.
    Free { slot: usize },
    /// End the worker of a database that does not accept connections any more.
    Stop { slot: usize },
}

/// The input of one round of the launcher.
pub struct Situation<'a> {
    /// Now.
    pub now: i64,
    /// OIDs of the databases that can be connected to.
    pub databases: &'a [u32],
    /// Slots in use.
    pub slots: &'a [View],
    /// Databases whose worker is held back.
    pub held: &'a [u32],
    /// `max_worker_processes`.
    pub processes: usize,
    /// How many of them are neither the launcher nor maintenance workers.
    pub others: usize,
}

/// A database that is due for a check.
struct Due {
    /// Since when it waits.
    since: i64,
    /// Nobody has asked for it.
    by_itself: bool,
    database: u32,
    slot: Option<usize>,
}

impl Due {
    fn rank(&self) -> (i64, u32) {
        (self.since.saturating_add(if self.by_itself { clock::micros(PRECEDENCE) } else { 0 }), self.database)
    }
}

/// Maintenance workers that may run at the same time: half of the server's worker processes, the launcher included.
pub fn max_workers(processes: usize) -> usize {
    (processes / 2).saturating_sub(1).max(1)
}

/// Worker processes that a server needs for so many maintenance workers at the same time, beside others.
pub fn processes_for(workers: usize, others: usize) -> usize {
    (2 * (workers + 1)).max(others + 1 + workers + RESERVED_WORKERS)
}

/// The launcher's state between rounds.
#[derive(Debug, Default)]
pub struct Planner {
    /// When each database was first seen.
    seen: HashMap<u32, i64>,
    /// Databases without the extension, and when the process started that found this.
    absent: HashMap<u32, i64>,
    /// Databases whose slot others needed: when their worker rested last, and when it is wanted again.
    displaced: HashMap<u32, (i64, i64)>,
    /// The last request for each database. A process that started earlier may have missed the change.
    asked: HashMap<u32, i64>,
    /// The last request for all databases.
    asked_for_all: Option<i64>,
}

impl Planner {
    /// Records requests to check databases.
    pub fn note(&mut self, kicks: &Kicks, now: i64) {
        let displaced = self.displaced.keys().filter(|_| kicks.displaced);
        self.asked.extend(kicks.databases.iter().chain(displaced).map(|database| (*database, now)));
        self.asked_for_all = if kicks.all { Some(now) } else { self.asked_for_all };
    }

    /// Notes that the slot of a resting worker goes to another database.
    pub fn displace(&mut self, view: &View) {
        self.displaced.insert(view.database, (view.left_at, view.wake_at));
    }

    /// Returns the actions that are due, and the databases that must wait.
    pub fn plan(&mut self, situation: &Situation) -> (Vec<Action>, Waiting) {
        let Situation { now, databases, slots, .. } = *situation;
        for known in [&mut self.seen, &mut self.absent, &mut self.asked] {
            known.retain(|database, _| databases.contains(database));
        }
        self.displaced.retain(|database, _| databases.contains(database));
        let mut actions = Vec::new();
        for view in slots.iter().filter(|view| view.slot != LAUNCHER) {
            let unwanted = !databases.contains(&view.database);
            let gone = unwanted && !view.state.is_live();
            if unwanted && matches!(view.state, State::Idle | State::Busy) {
                actions.push(Action::Stop { slot: view.slot });
            }
            if view.state == State::NoExtension {
                self.absent.insert(view.database, view.started_at);
                self.displaced.remove(&view.database);
            }
            if gone || view.state == State::NoExtension {
                actions.push(Action::Free { slot: view.slot });
            }
        }
        let mut due = self.due(situation);
        due.sort_unstable_by_key(Due::rank);
        let live = slots.iter().filter(|view| view.slot != LAUNCHER && view.state.is_live()).count();
        let starting = slots.iter().filter(|view| view.slot != LAUNCHER && view.state == State::Starting).count();
        let free = situation.processes.saturating_sub(situation.others + 1 + live);
        // The only worker may have the last process: it ends as soon as it has looked.
        let spare = if live == 0 && free <= RESERVED_WORKERS { 0 } else { RESERVED_WORKERS };
        let room = free.saturating_sub(spare).min(max_workers(situation.processes).saturating_sub(live));
        let room = if live == 0 && spare == 0 { room.min(1) } else { room };
        let starts = room.min(STARTING_LIMIT.saturating_sub(starting)).min(due.len());
        actions.extend(due[..starts].iter().map(|due| Action::Start { database: due.database, slot: due.slot }));
        let left = &due[starts..];
        let leaving = slots.iter().filter(|view| view.slot != LAUNCHER && view.state.is_live() && view.leaving).count();
        let waiting = Waiting {
            // Those that only wait for others to start need no room.
            wanted: left.len().saturating_sub(room - starts + leaving) as u32,
            databases: left.len() as u32,
            since: left.iter().map(|due| due.since).filter(|since| *since <= now).min().unwrap_or(0),
            pressed: free < RESERVED_WORKERS && live > 0,
        };
        (actions, waiting)
    }

    /// The databases that are to be looked at now.
    fn due(&mut self, situation: &Situation) -> Vec<Due> {
        let Situation { now, databases, slots, held, .. } = *situation;
        let views: HashMap<u32, &View> =
            slots.iter().filter(|view| view.slot != LAUNCHER).map(|view| (view.database, view)).collect();
        let mut found = Vec::new();
        for database in databases.iter().copied().filter(|database| !held.contains(database)) {
            let (since, by_itself, slot) = match views.get(&database) {
                None => {
                    let (since, by_itself) = self.due_without_slot(database, now);
                    (since, by_itself, None)
                }
                Some(view) => {
                    let since = match view.state {
                        State::Resting => view.wake_at,
                        State::Stopped => view.started_at.saturating_add(clock::micros(gap(view.losses))),
                        _ => continue,
                    };
                    (since, false, Some(view.slot))
                }
            };
            if since <= now {
                found.push(Due { since, by_itself, database, slot });
            }
        }
        found
    }

    /// When a database without a slot is due, and whether that check is unrequested.
    fn due_without_slot(&mut self, database: u32, now: i64) -> (i64, bool) {
        let first = *self.seen.entry(database).or_insert(now);
        let asked = self.asked.get(&database).copied().max(self.asked_for_all);
        let next_after = |checked: &i64| (*checked, checked.saturating_add(clock::micros(RECHECK)));
        let last = self.absent.get(&database).map(next_after).or_else(|| self.displaced.get(&database).copied());
        // A check that began before the request may have missed the change.
        match asked.filter(|asked| last.is_none_or(|(looked, _)| *asked >= looked)) {
            Some(asked) => (asked.min(now), false),
            None => last.map_or((first, true), |(_, next)| (next, true)),
        }
    }
}

/// The restart delay after `losses` early exits.
fn gap(losses: u32) -> Duration {
    RESTART_GAP.saturating_mul(1 << losses.saturating_sub(1).min(5)).min(LONGEST_GAP)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workers::slot::Slot;

    fn seconds(n: u64) -> i64 {
        clock::micros(Duration::from_secs(n))
    }

    fn slot(slot: usize, database: u32, state: State, started_s: u64) -> View {
        let mut view = Slot::default().view(slot);
        view.database = database;
        view.state = state;
        view.started_at = seconds(started_s);
        view
    }

    /// A worker that is to be started again at some second.
    fn resting(place: usize, database: u32, wake_s: u64) -> View {
        View { wake_at: seconds(wake_s), ..slot(place, database, State::Resting, 1) }
    }

    fn plan_with(
        planner: &mut Planner,
        now_s: u64,
        (databases, slots, held): (&[u32], &[View], &[u32]),
        (processes, others): (usize, usize),
    ) -> (Vec<Action>, Waiting) {
        planner.plan(&Situation { now: seconds(now_s), databases, slots, held, processes, others })
    }

    fn plan(planner: &mut Planner, now_s: u64, slots: &[View], held: &[u32]) -> Vec<Action> {
        plan_with(planner, now_s, (&[1, 2], slots, held), (8, 1)).0
    }

    fn start(database: u32, slot: Option<usize>) -> Action {
        Action::Start { database, slot }
    }

    fn one(database: u32) -> Kicks {
        Kicks { databases: vec![database], ..Kicks::default() }
    }

    #[test]
    fn new_databases_are_looked_at() {
        let actions = plan(&mut Planner::default(), 100, &[], &[]);
        assert_eq!(actions, [start(1, None), start(2, None)]);
    }

    #[test]
    fn starts_are_limited() {
        let slots = [slot(1, 8, State::Starting, 99), slot(2, 9, State::Starting, 99)];
        let (actions, waiting) = plan_with(&mut Planner::default(), 100, (&[1, 2, 8, 9], &slots, &[]), (16, 1));
        assert_eq!((actions, waiting.wanted), (vec![], 0));
    }

    /// Database 1 has been found without the extension by a process that started at second 99.
    fn absent() -> Planner {
        let mut planner = Planner::default();
        let slots = [slot(1, 1, State::NoExtension, 99), slot(2, 2, State::Idle, 50)];
        assert_eq!(plan(&mut planner, 100, &slots, &[]), [Action::Free { slot: 1 }]);
        planner
    }

    #[test]
    fn server_wide_changes_wake_displaced_databases() {
        let mut planner = absent();
        planner.displace(&resting(2, 2, 700));
        assert_eq!(plan(&mut planner, 101, &[], &[]), []);
        planner.note(&Kicks { displaced: true, ..Kicks::default() }, seconds(102));
        assert_eq!(plan(&mut planner, 102, &[], &[]), [start(2, None)]);
    }

    #[test]
    fn absence_is_remembered_for_a_while() {
        let (mut planner, slots) = (absent(), [slot(2, 2, State::Idle, 50)]);
        assert!(plan(&mut planner, 101, &slots, &[]).is_empty());
        assert_eq!(plan(&mut planner, 700, &slots, &[]), [start(1, None)]);
    }

    #[test]
    fn who_asks_gets_one_look() {
        let (mut planner, slots) = (absent(), [slot(2, 2, State::Idle, 50)]);
        planner.note(&one(1), seconds(101));
        assert!(plan(&mut planner, 101, &slots, &[1]).is_empty(), "held back, but not forgotten");
        assert_eq!(plan(&mut planner, 102, &slots, &[]), [start(1, None)]);
        let found = [slot(1, 1, State::NoExtension, 102), slots[0].clone()];
        plan(&mut planner, 103, &found, &[]);
        assert!(plan(&mut planner, 104, &slots, &[]).is_empty());
    }

    #[test]
    fn a_look_that_began_before_the_question_does_not_answer_it() {
        let mut planner = Planner::default();
        let idle = slot(2, 2, State::Idle, 50);
        planner.note(&one(1), seconds(99));
        let found = [slot(1, 1, State::NoExtension, 98), idle.clone()];
        plan(&mut planner, 100, &found, &[]);
        assert_eq!(plan(&mut planner, 101, &[idle], &[]), [start(1, None)]);
    }

    #[test]
    fn a_stopped_worker_comes_back_in_its_slot() {
        let mut planner = Planner::default();
        let slots = [slot(1, 1, State::Stopped, 10), slot(2, 2, State::Stopped, 99)];
        assert_eq!(plan(&mut planner, 100, &slots, &[]), [start(1, Some(1))]);
        assert_eq!(plan(&mut planner, 102, &slots, &[1]), [start(2, Some(2))]);
    }

    #[test]
    fn a_worker_that_fails_each_time_is_started_less_often() {
        let failing = [View { losses: 4, ..slot(1, 1, State::Stopped, 100) }, slot(2, 2, State::Idle, 9)];
        assert!(plan(&mut Planner::default(), 123, &failing, &[]).is_empty());
        assert_eq!(plan(&mut Planner::default(), 124, &failing, &[]), [start(1, Some(1))]);
        assert_eq!(gap(1000), LONGEST_GAP);
    }

    #[test]
    fn a_resting_worker_is_started_in_time() {
        let slots = [resting(1, 1, 200), resting(2, 2, 300)];
        assert!(plan(&mut Planner::default(), 199, &slots, &[]).is_empty());
        assert_eq!(plan(&mut Planner::default(), 200, &slots, &[]), [start(1, Some(1))]);
    }

    #[test]
    fn a_held_database_is_left_alone() {
        assert_eq!(plan(&mut Planner::default(), 100, &[], &[1]), [start(2, None)]);
    }

    #[test]
    fn the_slot_of_a_dropped_database_is_freed() {
        let slots = [slot(1, 77, State::Stopped, 99), resting(2, 78, 200), slot(3, 1, State::Idle, 9)];
        let actions = plan(&mut Planner::default(), 100, &slots, &[2]);
        assert_eq!(actions, [Action::Free { slot: 1 }, Action::Free { slot: 2 }]);
    }

    #[test]
    fn a_database_that_is_closed_loses_its_worker() {
        let slots = [slot(1, 77, State::Idle, 9), slot(2, 78, State::Starting, 99), slot(3, 1, State::Idle, 9)];
        assert_eq!(plan(&mut Planner::default(), 100, &slots, &[2]), [Action::Stop { slot: 1 }]);
    }

    #[test]
    fn databases_take_turns_and_leave_a_process_to_others() {
        let databases = [1, 2, 3, 4, 5];
        let busy = |places: usize| -> Vec<View> {
            (1..=places).map(|place| slot(place, place as u32, State::Busy, 50)).collect()
        };
        let situation = |live, processes, others| {
            let slots = busy(live);
            let (actions, waiting) =
                plan_with(&mut Planner::default(), 100, (&databases, &slots, &[]), (processes, others));
            (actions.len(), waiting.wanted, waiting.pressed)
        };
        assert_eq!(situation(2, 8, 1), (1, 2, false), "half of them, the launcher included");
        assert_eq!(situation(3, 8, 1), (0, 2, false));
        assert_eq!(situation(2, 8, 4), (0, 3, false), "the last one is for others");
        assert_eq!(situation(2, 8, 5), (0, 3, true));
        assert_eq!(situation(0, 8, 6), (1, 4, false), "but for the only worker");
        assert_eq!(situation(1, 8, 6), (0, 4, true), "which does not keep it");
        assert_eq!(situation(0, 8, 7), (0, 5, false));
    }

    #[test]
    fn the_number_that_is_named_suffices() {
        for (workers, others) in [(1, 0), (1, 9), (5, 1), (60, 40)] {
            let processes = processes_for(workers, others);
            assert!(max_workers(processes) >= workers && processes - others - 1 - workers >= RESERVED_WORKERS);
        }
    }

    #[test]
    fn who_has_asked_goes_first_and_nobody_waits_forever() {
        let mut planner = Planner::default();
        let busy: Vec<View> = (1..=3).map(|place| slot(place, place as u32, State::Busy, 1)).collect();
        let databases = [1, 2, 3, 4, 5];
        let (_, waiting) = plan_with(&mut planner, 10, (&databases, &busy, &[]), (8, 1));
        assert_eq!(waiting, Waiting { wanted: 2, databases: 2, since: seconds(10), pressed: false });
        planner.note(&one(5), seconds(60));
        let first = |planner: &mut Planner, now_s| plan_with(planner, now_s, (&databases, &busy[..2], &[3]), (8, 1)).0;
        assert_eq!(first(&mut planner, 61), [start(5, None)]);
        planner.note(&one(5), seconds(80));
        assert_eq!(first(&mut planner, 81), [start(4, None)]);
    }

    #[test]
    fn a_displaced_worker_is_not_forgotten() {
        let (mut planner, slots) = (Planner::default(), [slot(2, 2, State::Idle, 50)]);
        planner.note(&one(1), seconds(90));
        planner.displace(&View { left_at: seconds(100), ..resting(1, 1, 300) });
        assert!(plan(&mut planner, 299, &slots, &[]).is_empty());
        assert_eq!(plan(&mut planner, 300, &slots, &[]), [start(1, None)]);
    }
}
