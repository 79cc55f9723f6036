//! One server's part in a change of settings.

use super::limits::Limits;
use super::protocol::{Changes, Description, Preview, Refusal, Reply, Request};
use super::rules;
use super::values::{self, MANAGED};
use crate::cluster::failover::fence::peers::Peers;
use crate::cluster::membership::changes::{self, refuse};
use crate::cluster::membership::directory::Directory;
use crate::cluster::membership::state::MemberId;
use crate::cluster::transport::credentials;
use crate::pg::LockMode;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::config_files::{self, ConfigFiles};
use crate::pg::server::{self, parameter};
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode::*;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::time::Duration;

const LOCK_CLASS: u16 = 67;
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// A change to one entry of `postgresql.auto.conf`.
struct Edit {
    name: String,
    old: Option<String>,
    new: Option<String>,
}

thread_local! {
    /// Both lists outlive transactions, until the next `Request::Prepare` replaces them.
    static PREPARED: RefCell<Vec<Edit>> = const { RefCell::new(Vec::new()) };
    static WRITTEN: RefCell<Vec<Edit>> = const { RefCell::new(Vec::new()) };
}

/// `is_remote` says that the session serves a coordinator, and ends with the change.
pub fn handle(request: Request, is_remote: bool) -> Reply {
    subtransaction::attempt(|| execute(request, is_remote).or_raise()).map_err(|failure| Refusal {
        sqlstate: failure.sqlstate as i32,
        detail: format!("{}. {}", failure.message, failure.detail.unwrap_or_default()).trim_end().into(),
    })
}

fn execute(request: Request, is_remote: bool) -> Result<Value, OrochiError> {
    match request {
        Request::Identify { cluster, member } => {
            if changes::own_identity(&Directory::default())?.member != member
                || credentials::cluster_fingerprint()? != cluster
            {
                return Err(not_ready("the server at this address is not the expected member"));
            }
        }
        Request::Describe(names) => {
            let files = ConfigFiles::read();
            return Ok(json!(Description { settings: values::describe(&files, names), limits: Limits::of(&files) }));
        }
        Request::Prepare { changes, last_member } => {
            lock(is_remote);
            return prepare(&changes, last_member).map(|preview| json!(preview));
        }
        Request::Write => server::holding_interrupts(|| {
            for edit in PREPARED.take() {
                parameter::alter_system(&edit.name, edit.new.as_deref());
                WRITTEN.with_borrow_mut(|written| written.push(edit));
            }
        }),
        Request::Undo => server::holding_interrupts(|| {
            WRITTEN.take().iter().rev().for_each(|edit| parameter::alter_system(&edit.name, edit.old.as_deref()));
        }),
        Request::Reload => server::holding_interrupts(|| {
            if !config_files::reload(RELOAD_TIMEOUT) {
                not_ready("the postmaster did not reload the configuration").raise();
            }
        }),
    }
    Ok(Value::Null)
}

fn not_ready(what: &str) -> OrochiError {
    refuse(what.into(), ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, "", None)
}

/// Excludes other changes until the end of the session or of the transaction. Works on a standby, too.
pub fn lock(for_session: bool) {
    let acquire = if for_session { Lock::acquire_for_session } else { Lock::acquire };
    server::with_setting(c"lock_timeout", Some(c"20s"), || acquire(Lock::advisory(LOCK_CLASS), LockMode::Exclusive));
}

fn prepare(changes: &Changes, last_member: Option<MemberId>) -> Result<Preview, OrochiError> {
    if Peers::read().map(|peers| peers.last_member) > last_member {
        return Err(not_ready("another server has joined the cluster in the meantime"));
    }
    let before = ConfigFiles::read();
    let (mut after, mut managed) = (before.clone(), values::managed(&before));
    for (name, value) in changes {
        rules::resolve(name)?;
        if let Some(value) = value {
            rules::check_value(name, value)?;
            after.auto.insert(name.clone(), value.clone());
            managed.insert(name.clone());
        } else {
            after.auto.remove(name);
            managed.remove(name);
        }
    }
    rules::check_files(&after)?;
    changes.keys().try_for_each(|name| rules::check_effect(&after, name, last_member.is_some()))?;

    let edit = |name: &str, new| Edit { name: name.into(), old: before.auto.get(name).cloned(), new };
    let mut edits = Vec::from_iter(changes.iter().map(|(name, value)| edit(name, value.clone())));
    let list = edit(MANAGED, (!managed.is_empty()).then(|| Vec::from_iter(managed).join(", ")));
    // A name is listed while its value changes, so that `health()` notices a crash in between.
    edits.insert(if changes.values().any(Option::is_some) { 0 } else { edits.len() }, list);
    edits.retain(|edit| edit.old != edit.new);
    PREPARED.set(edits);
    WRITTEN.set(Vec::new());
    let needs_restart = changes.keys().any(|name| values::is_pending(&after, name));
    Ok(Preview { before: Limits::of(&before), after: Limits::of(&after), needs_restart })
}
