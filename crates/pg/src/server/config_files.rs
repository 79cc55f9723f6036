//! Reads the configuration files without applying them, and reloads them.

use super::parameter::owned;
use super::process;
use crate::pg_sys;
use std::collections::BTreeMap;
use std::ffi::{CStr, c_int};
use std::ptr::{null, null_mut};
use std::time::{Duration, Instant, SystemTime};

const AUTO_FILE: &CStr = c"postgresql.auto.conf";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The last value of each parameter, by its name in lower case.
#[derive(Clone, Default)]
pub struct ConfigFiles {
    /// `postgresql.conf` and its includes.
    pub main: BTreeMap<String, String>,
    pub auto: BTreeMap<String, String>,
    /// The first syntax error or missing file. It quotes no value.
    pub error: Option<String>,
}

fn main_file() -> &'static CStr {
    // SAFETY: a terminated string that is fixed while the server runs.
    unsafe { CStr::from_ptr(pg_sys::ConfigFileName) }
}

fn parse(file: &CStr, must_exist: bool, error: &mut Option<String>) -> BTreeMap<String, String> {
    let (mut values, mut head, mut tail) = (BTreeMap::new(), null_mut(), null_mut());
    // SAFETY: the parser returns a linked list whose strings are null or terminated. They are copied before it is freed.
    unsafe {
        pg_sys::ParseConfigFile(file.as_ptr(), must_exist, null(), 0, 0, pg_sys::DEBUG5 as c_int, &mut head, &mut tail);
        for entry in std::iter::successors(head.as_ref(), |entry| entry.next.as_ref()) {
            if entry.errmsg.is_null() {
                values.insert(owned(entry.name).to_ascii_lowercase(), owned(entry.value));
            } else if error.is_none() {
                let location = format!(" in file \"{}\" line {}", owned(entry.filename), entry.sourceline);
                *error = Some(owned(entry.errmsg) + if entry.filename.is_null() { "" } else { &location });
            }
        }
        pg_sys::FreeConfigVariables(head);
    }
    values
}

impl ConfigFiles {
    pub fn read() -> Self {
        let mut error = None;
        Self { main: parse(main_file(), true, &mut error), auto: parse(AUTO_FILE, false, &mut error), error }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.auto.get(name).or(self.main.get(name)).map(String::as_str)
    }

    /// The entries that take effect.
    pub fn entries(&self) -> impl Iterator<Item = (&String, &String)> {
        self.main.iter().filter(|(name, _)| !self.auto.contains_key(*name)).chain(&self.auto)
    }
}

/// When the two top-level files were last written.
pub fn modified_at() -> [Option<SystemTime>; 2] {
    [main_file(), AUTO_FILE].map(|file| std::fs::metadata(&*file.to_string_lossy()).ok()?.modified().ok())
}

/// When this process last applied the files.
pub fn loaded_at() -> pg_sys::TimestampTz {
    // SAFETY: only the main thread writes the variable, during a reload.
    unsafe { pg_sys::PgReloadTime }
}

/// Asks for a reload. True once the postmaster has passed the signal on, so that new sessions have the new values.
pub fn reload(timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    // SAFETY: the postmaster is this process's parent.
    unsafe { libc::kill(pg_sys::PostmasterPid, libc::SIGHUP) };
    // SAFETY: a flag that this process's signal handler sets, and that is cleared only between statements.
    let has_arrived = || unsafe { (&raw const pg_sys::ConfigReloadPending).read_volatile() != 0 };
    while !has_arrived() && Instant::now() < deadline {
        process::wait(POLL_INTERVAL);
    }
    has_arrived()
}
