//! Records an operation from its start to its result.

use super::backend::Xid;
use super::event::{Event, Outcome, now, truncated};
use super::spool::{self, Entry, Spool, SpoolFile};
use super::table;
use crate::pg::catalog::relations;
use crate::pg::error::{Failure, capture};
use crate::pg::pg_sys::Oid;
use crate::pg::server::identity::{Identity, role_name};
use crate::pg::server::{self, database, process};
use crate::pg::server::{random, session_settings};
use crate::pg::transaction::callbacks;
use crate::workers;
use serde_json::Value;
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Once;

/// When an operation that returns without an error takes effect.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// It has changed nothing, and leaves no event.
    #[default]
    None,
    /// A rollback does not undo it.
    Immediate,
    AtCommit,
}

/// A running operation. If it is dropped, or the process dies, it counts as interrupted.
pub struct Operation {
    event: Event,
    file: Option<SpoolFile>,
    pub effect: Effect,
    /// Records only the SQLSTATE of an error, because its message may quote a secret.
    pub hides_message: bool,
}

/// Audits an operation that commits or rolls back with the current transaction.
pub fn transactional<R>(action: &str, body: impl FnOnce(&mut Operation) -> R) -> R {
    run(action, Effect::AtCommit, body)
}

/// Audits an operation that a rollback does not undo. Works on standbys and fenced servers, too.
pub fn immediate<R>(action: &str, body: impl FnOnce(&mut Operation) -> R) -> R {
    run(action, Effect::Immediate, body)
}

fn run<R>(action: &str, effect: Effect, body: impl FnOnce(&mut Operation) -> R) -> R {
    if !server::in_recovery() {
        workers::ask();
    }
    let (identity, database) = (Identity::get(), database::current());
    let event = Event {
        action: action.into(),
        database: database::name(database).unwrap_or_default(),
        user_name: role_name(identity.session_user),
        role_name: role_name(identity.current.role),
        application_name: Some(session_settings::get(c"application_name")).filter(|name| !name.is_empty()),
        ..Event::default()
    };
    let mut operation = Operation { effect, ..Operation::begin(event, database, identity.session_user) };
    let outcome = capture::catch(|| {
        let result = body(&mut operation);
        operation.succeed();
        result
    });
    outcome.unwrap_or_else(|caught| {
        operation.fail(&caught.failure());
        caught.rethrow()
    })
}

impl Operation {
    /// Starts an operation with immediate effect. Needs no transaction and no database connection.
    pub fn begin(mut event: Event, database: Oid, user: Oid) -> Self {
        (event.event_id, event.started_at) = (format!("{:016x}", random::number()), now());
        event.backend_type =
            process::background_worker_kind(server::my_pid()).unwrap_or_else(|| "client backend".into());
        let file = Spool::of(database).create(user);
        let mut operation = Self { event, file, effect: Effect::Immediate, hides_message: false };
        operation.save(None);
        operation
    }

    pub fn object(&mut self, name: &str) -> &mut Self {
        self.event.object = Some(truncated(name));
        self.save(None)
    }

    /// Names a relation as the object, unless it has been dropped.
    pub fn relation(&mut self, relation: Oid) -> &mut Self {
        self.event.object = relations::class(relation).map(|_| relations::sql_name(relation));
        self.save(None)
    }

    /// Names a server as the object, unless `host` looks like a connection string, which may contain a password.
    pub fn address(&mut self, host: &str, port: i32) -> &mut Self {
        self.hides_message = !host.chars().all(|character| character.is_alphanumeric() || ".-_:%".contains(character));
        if self.hides_message { self } else { self.object(&format!("{host}:{port}")) }
    }

    /// Adds the members of a JSON object. They must contain no secrets.
    pub fn details(&mut self, details: Value) -> &mut Self {
        self.event.add_details(details);
        self.save(None)
    }

    pub fn succeed(&mut self) {
        match self.effect {
            Effect::None => self.file.take().iter().for_each(|file| spool::remove(&file.path)),
            Effect::Immediate => self.finish(Outcome::Succeeded),
            Effect::AtCommit => self.await_commit(),
        }
    }

    fn fail(&mut self, failure: &Failure) {
        self.event.set_error(failure.code(), (!self.hides_message).then_some(&failure.message));
        self.finish(Outcome::Failed);
    }

    fn save(&mut self, xid: Option<Xid>) -> &mut Self {
        if let Some(file) = &mut self.file {
            file.append(&[Entry { event: self.event.clone(), xid, is_logged: false }]);
        }
        self
    }

    fn finish(&mut self, result: Outcome) {
        publish(Event { result, finished_at: Some(now()), ..self.event.clone() }, self.file.take());
    }

    fn await_commit(&mut self) {
        self.event.finished_at = Some(now());
        let xid = Xid::current();
        let has_row = table::exists() && table::try_insert(&Event { result: Outcome::Succeeded, ..self.event.clone() });
        if has_row {
            // A committed row overrides this.
            self.event.result = Outcome::RolledBack;
        }
        let path = self.save(Some(xid)).file.take().map(|file| file.path);
        UNCOMMITTED.with_borrow_mut(|list| list.push(Uncommitted { event: self.event.clone(), xid, path, has_row }));
        static REGISTERED: Once = Once::new();
        REGISTERED.call_once(|| callbacks::register(at_transaction_event));
    }
}

thread_local! {
    static UNCOMMITTED: RefCell<Vec<Uncommitted>> = const { RefCell::new(Vec::new()) };
}

#[pgrx::pg_guard]
extern "C-unwind" fn at_transaction_event(event: callbacks::Event) {
    match event {
        callbacks::Event::Commit | callbacks::Event::Abort => {
            for operation in UNCOMMITTED.take() {
                // Its subtransaction may have been rolled back.
                let has_committed = event == callbacks::Event::Commit && operation.xid.has_committed();
                operation.resolve(has_committed);
            }
        }
        // The job resolves these.
        callbacks::Event::Prepare => UNCOMMITTED.set(Vec::new()),
        _ => {}
    }
}

/// An operation that has returned, and whose transaction is still open.
struct Uncommitted {
    xid: Xid,
    event: Event,
    path: Option<PathBuf>,
    has_row: bool,
}

impl Uncommitted {
    fn resolve(mut self, has_committed: bool) {
        self.event.result = if has_committed { Outcome::Succeeded } else { Outcome::RolledBack };
        match self.path.map(SpoolFile::reopen) {
            // The job has imported and logged it.
            Some(None) => {}
            Some(Some(file)) if has_committed && self.has_row => {
                self.event.log();
                spool::remove(&file.path);
            }
            file => publish(self.event, file.flatten()),
        }
    }
}

/// Writes a final result to the server log and the spool.
fn publish(event: Event, file: Option<SpoolFile>) {
    event.log();
    if let Some(mut file) = file {
        file.append(&[Entry::logged(event)]);
        file.sync();
    }
}
