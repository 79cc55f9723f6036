//! Cluster-wide advisory locks. The node with the lowest id, the *lock node*, grants all of them.
//!
//! - [`lock`]: keys and modes. [`held`]: the locks of a session. [`lock_node`]: the backend that holds them for it. [`timeout`]: `lock_timeout`.
//! - [`aliases`]: keys that contain a table's OID.
//! - [`fencing`]: keeps the holders from before a failover apart from those after it.
//!
//! A participant passes every call to its coordinator, so triggers share the client's locks.

mod aliases;
pub(super) mod fencing;
pub(super) mod held;
mod lock;
pub(super) mod lock_node;
mod timeout;

pub use lock::Lock;

use super::redirect::builtins::{Builtin, Family};
use crate::cluster::metadata::map::{ClusterMap, Version};
use crate::cluster::metadata::settings;
use crate::cluster::participant::{self, callback};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::process;
use crate::pg::transaction::{state, subtransaction};
use lock::{Duration, Key};
use pgrx::prelude::*;
use serde::{Deserialize, Serialize};
use std::ffi::CStr;
use std::rc::Rc;

/// The result of a callback, besides false and true.
const TIMED_OUT: u8 = 2;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Call {
    Lock { lock: Lock, duration: Duration, waits: bool },
    Unlock(Lock),
    UnlockAll,
}

/// A participant's call, with its `lock_timeout` and, since cluster version 3, the lock's aliases.
#[derive(Serialize, Deserialize)]
pub struct Relayed(Call, u32, #[serde(default, skip_serializing_if = "Vec::is_empty")] Vec<Lock>);

/// The map, if this session's locks are cluster-wide.
pub fn cluster() -> Option<Rc<ClusterMap>> {
    super::cluster_for(settings::advisory_lock_scope())
}

/// Whether another node grants them.
pub fn has_remote_lock_node() -> bool {
    cluster().is_some_and(|map| fencing::Grantor::of(&map).node != map.me)
}

fn execute(call: Call, aliases: Vec<Lock>) -> Result<bool, OrochiError> {
    let is_reserved = matches!(call, Call::Lock { lock, .. } | Call::Unlock(lock) if lock.is_reserved());
    match (cluster().filter(|_| !is_reserved), call) {
        (Some(_), _) if process::is_parallel_worker() => Err(OrochiError::Unsupported {
            what: "cannot use cluster-wide advisory locks in a parallel worker".into(),
            hint: Some("Declare the calling function PARALLEL RESTRICTED."),
        }),
        (Some(map), Call::Lock { lock, duration: Duration::Transaction, waits })
            if participant::owns_transactions() =>
        {
            held::acquire_with_aliases(&map, lock, aliases, Duration::Transaction, waits)
        }
        (Some(map), _) if participant::is_active() => {
            match callback::call(map.me, &Relayed(call, timeout::current(), aliases))? {
                TIMED_OUT => Err(timeout::error()),
                result => Ok(result != 0),
            }
        }
        (Some(map), Call::Lock { lock, duration, waits }) => {
            held::acquire_with_aliases(&map, lock, aliases, duration, waits)
        }
        (None, Call::Lock { lock, duration, waits }) => Ok(lock.acquire_here(duration, waits)),
        (_, Call::Unlock(lock)) => Ok(held::release(lock)),
        (_, Call::UnlockAll) => {
            lock::release_all_here();
            held::forget_session_locks();
            Ok(true)
        }
    }
}

/// Executes a participant's call. A lock timeout is raised there, where a trigger may catch it.
pub fn execute_relayed(Relayed(call, milliseconds, aliases): Relayed) -> Result<u8, OrochiError> {
    super::watch_subtransactions();
    let run = || timeout::with(milliseconds, || u8::from(execute(call, aliases.clone()).or_raise()));
    let may_catch = milliseconds > 0 && !state::in_parallel_mode();
    Ok(match may_catch {
        true => subtransaction::catch(PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, run).unwrap_or(TIMED_OUT),
        false => run(),
    })
}

fn call(signature: &CStr, key: Option<Key>) -> bool {
    let name = Builtin::authorize(Family::Advisory, signature).or_raise().name();
    let duration = if name.contains("_xact_") { Duration::Transaction } else { Duration::Session };
    let call = match key.map(|key| Lock { key, is_shared: name.ends_with("_shared") }) {
        _ if name.ends_with("_unlock_all") => Call::UnlockAll,
        Some(lock) if name.contains("_unlock") => Call::Unlock(lock),
        Some(lock) => Call::Lock { lock, duration, waits: !name.contains("_try_") },
        None => OrochiError::InvalidOption {
            what: format!("{name} needs a key"),
            hint: "Call the built-in function instead.".into(),
        }
        .raise(),
    };
    let aliases = match call {
        Call::Lock { lock, .. } if cluster().is_some_and(|map| map.cluster_version >= Version::V3) => aliases::of(lock),
        _ => Vec::new(),
    };
    execute(call, aliases).or_raise()
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_advisory_void(builtin cstring) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn advisory_void(builtin: &CStr) {
    call(builtin, None);
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_advisory_void(builtin cstring, key bigint) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn advisory_void_single(builtin: &CStr, key: i64) {
    call(builtin, Some(Key::Single(key)));
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_advisory_void(builtin cstring, key1 int, key2 int) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn advisory_void_pair(builtin: &CStr, key1: i32, key2: i32) {
    call(builtin, Some(Key::Pair(key1, key2)));
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_advisory_bool(builtin cstring, key bigint) RETURNS boolean
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn advisory_bool_single(builtin: &CStr, key: i64) -> bool {
    call(builtin, Some(Key::Single(key)))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_advisory_bool(builtin cstring, key1 int, key2 int) RETURNS boolean
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn advisory_bool_pair(builtin: &CStr, key1: i32, key2: i32) -> bool {
    call(builtin, Some(Key::Pair(key1, key2)))
}
