//! What the transaction at the other end of a link has of the session's.

use crate::pg::{compat, session_settings};
use pgrx::{pg_sys, spi};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Settings of PostgreSQL by which rows, or what it takes to find them, differ. Those with a point in their names follow as well: policies ask for them.
const FOLLOWED: &[&str] = &[
    "bytea_output",
    "default_text_search_config",
    "hash_mem_multiplier",
    "jit",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "max_parallel_workers_per_gather",
    "row_security",
    "session_replication_role",
    "work_mem",
    "xmlbinary",
    "xmloption",
];

/// The asking node sees to that for all.
const CONSISTENT_READS: &str = "orochi.consistent_reads";

type Settings = Rc<BTreeMap<String, String>>;

/// What the other end has been told on one level of transactions.
#[derive(Default, Clone)]
struct Told {
    settings: Settings,
    is_read_only: bool,
    /// The number of the last SET CONSTRAINTS.
    constraints: u64,
}

/// What the other end has been told.
#[derive(Default, Clone)]
pub struct Followed {
    /// First for its transaction, then for each savepoint.
    levels: Vec<Told>,
    /// For its session.
    session: Settings,
    /// The last of that may not have arrived yet.
    is_unsure: bool,
}

impl Followed {
    /// The statements by which a transaction on level `from` becomes like the session's on level `to`; none if it is. 0 is no transaction. They give no rows.
    pub fn follow(&mut self, from: i32, to: i32) -> Vec<String> {
        let mut script = Vec::new();
        if from == 0 {
            self.levels = vec![Told { settings: self.session.clone(), ..Told::default() }];
            script.push(begin());
        }
        for level in from.max(1) + 1..=to {
            script.push(format!("SAVEPOINT {}", savepoint(level)));
            self.levels.extend(self.levels.last().cloned());
        }
        let Some(told) = self.levels.last_mut() else { return script };
        let settings = settings();
        change(&told.settings, &settings, "LOCAL", &mut script);
        told.settings = settings;
        super::constraints::follow(&mut told.constraints, &mut script);
        // SAFETY: a variable of this process.
        if unsafe { pg_sys::XactReadOnly } && !told.is_read_only {
            script.push("SET LOCAL transaction_read_only = on".into());
            told.is_read_only = true;
        }
        script
    }

    /// The same for a statement without a transaction around it: the session there gets the settings.
    pub fn follow_alone(&mut self) -> Vec<String> {
        let mut script = Vec::new();
        let settings = settings();
        change(&self.session, &settings, "SESSION", &mut script);
        self.session = settings;
        self.is_unsure |= !script.is_empty();
        script
    }

    /// The other end has executed what it was told.
    pub fn is_told(&mut self) {
        self.is_unsure = false;
    }

    /// Whether nobody knows which settings the session there has.
    pub fn is_unsure(&self) -> bool {
        self.is_unsure
    }

    /// A savepoint is gone. Settings stay unless it was rolled back; the mode is that of before.
    pub fn leave(&mut self, is_rolled_back: bool) {
        let left = self.levels.pop();
        if let (Some(left), Some(told), false) = (left, self.levels.last_mut(), is_rolled_back) {
            (told.settings, told.constraints) = (left.settings, left.constraints);
        }
    }
}

/// Adds what makes some settings of others.
fn change(from: &Settings, to: &Settings, scope: &str, script: &mut Vec<String>) {
    if Rc::ptr_eq(from, to) {
        return;
    }
    let quoted = |name: &str| name.split('.').map(spi::quote_identifier).collect::<Vec<_>>().join(".");
    for name in from.keys().filter(|name| !to.contains_key(*name)) {
        script.push(format!("SET {scope} {} TO DEFAULT", quoted(name)));
    }
    for (name, value) in to.iter().filter(|(name, value)| from.get(*name) != Some(value)) {
        script.push(format!("SET {scope} {} TO {}", quoted(name), spi::quote_literal(value)));
    }
}

fn begin() -> String {
    // SAFETY: variables of this process.
    let (isolation, deferrable) = unsafe { (pg_sys::XactIsoLevel as u32, pg_sys::XactDeferrable) };
    let isolation = match isolation {
        pg_sys::XACT_SERIALIZABLE => "SERIALIZABLE",
        pg_sys::XACT_REPEATABLE_READ => "REPEATABLE READ",
        _ => "READ COMMITTED",
    };
    let deferrable = if deferrable { " DEFERRABLE" } else { "" };
    format!("BEGIN ISOLATION LEVEL {isolation}{deferrable}")
}

/// The name of the savepoint that begins a level.
pub fn savepoint(level: i32) -> String {
    format!("orochi_{level}")
}

/// What the settings that follow are made of. Equal states mean equal settings.
#[derive(Default, PartialEq)]
struct State {
    settings: Vec<u8>,
    time_zone: String,
    date_order: u32,
}

thread_local! {
    /// The settings that were found last, and the session's state then.
    static KNOWN: RefCell<(State, Settings)> = RefCell::default();
}

fn is_followed(name: &str) -> bool {
    name.contains('.') && name != CONSISTENT_READS || FOLLOWED.contains(&name)
}

/// The settings that other nodes are told. They are looked for only if any of the session's has changed.
fn settings() -> Settings {
    let state = State {
        settings: if compat::may_have_own_setting(is_followed) { session_settings::state() } else { Vec::new() },
        time_zone: session_settings::get(c"timezone"),
        // SAFETY: a variable of this process.
        date_order: unsafe { pg_sys::DateOrder } as u32,
    };
    let known = KNOWN.with_borrow(|(before, settings)| (*before == state).then(|| settings.clone()));
    known.unwrap_or_else(|| {
        let settings = Rc::new(found(&state));
        KNOWN.set((state, settings.clone()));
        settings
    })
}

fn found(state: &State) -> BTreeMap<String, String> {
    let mut found = BTreeMap::from([("TimeZone".to_owned(), state.time_zone.clone())]);
    // Dates are written in one way there, and read in the session's.
    let order = match state.date_order {
        pg_sys::DATEORDER_YMD => "YMD",
        pg_sys::DATEORDER_DMY => "DMY",
        _ => "MDY",
    };
    found.insert("DateStyle".to_owned(), format!("ISO, {order}"));
    session_settings::visit(&state.settings, |name, value| {
        if is_followed(name) {
            found.insert(name.to_owned(), value.to_owned());
        }
    });
    found
}
