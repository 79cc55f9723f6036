//! Requests from a procedure to the worker. The caller polls, which renews a lease: a request does not outlive its caller for long.

use super::catalog::{self, Mirror, State};
use super::{caller, errors, remote, supervisor, suspension};
use crate::audit;
use crate::cluster::participant;
use crate::pg::error::OrochiError;
use crate::pg::error::report::Report;
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server::{self, backend, watchdog};
use pgrx::datum::JsonB;
use pgrx::pg_extern;
use serde::Deserialize;
use serde_json::json;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Wait,
    Verify,
    Cutover,
    UnverifiedCutover,
    Rehearsal,
}

#[derive(Deserialize)]
pub struct Request {
    request_id: i64,
    pub kind: Kind,
    notices: Option<Vec<String>>,
    error: Option<Report>,
}

impl Request {
    fn read(mirror: &Mirror, condition: &str) -> Vec<Self> {
        let query = format!(
            "SELECT to_json(r) FROM orochi_internal.mirror_request r WHERE mirror_id = $1 AND {condition} ORDER BY request_id"
        );
        catalog::query(&query, &[mirror.mirror_id.into()])
    }

    pub fn pending(mirror: &Mirror) -> Vec<Self> {
        Self::read(mirror, "notices IS NULL AND error IS NULL AND expires_at > clock_timestamp()")
    }

    pub fn complete(&self, notices: &[String]) {
        let statement = "UPDATE orochi_internal.mirror_request SET notices = $2 WHERE request_id = $1";
        catalog::execute(statement, &[self.request_id.into(), notices.to_vec().into()]);
    }

    /// Runs `work`, which may lock the source, only while the caller waits. Otherwise the session ends.
    pub fn serve(&self, work: impl FnOnce()) {
        // The row lock waits for a withdrawal that is about to commit.
        let exists = "SELECT FROM orochi_internal.mirror_request WHERE request_id = $1 FOR KEY SHARE";
        let outcome = caller::while_present(self.request_id, || {
            if server::transaction(|| catalog::execute(exists, &[self.request_id.into()])) > 0 {
                caller::await_poll();
                work();
            }
        });
        let Err(error) = outcome else { return };
        // A request's short lock timeouts are no reason to suspend a table.
        suspension::take_culprit();
        if error.sqlstate != "57014" {
            error.raise();
        }
        // A caller that was only slow renews its lease.
        let expire = "UPDATE orochi_internal.mirror_request SET expires_at = now() WHERE request_id = $1";
        server::transaction(|| catalog::execute(expire, &[self.request_id.into()]));
        errors::abandoned().raise();
    }

    /// Runs `body`, and makes its error the answer. A transient one ends the session instead, and the next session tries again.
    pub fn attempt<R>(&self, body: impl FnOnce() -> R) -> Option<R> {
        let answer = |error: Box<Report>| {
            if errors::is_transient(&error) {
                error.raise();
            }
            let statement = "UPDATE orochi_internal.mirror_request SET error = $2 WHERE request_id = $1";
            server::transaction(|| catalog::execute(statement, &[self.request_id.into(), JsonB(json!(error)).into()]));
        };
        errors::attempt(body).map_err(answer).ok()
    }

    /// Fails unless somebody still waits for the answer, and keeps the request from being withdrawn.
    pub fn require_caller(&self) {
        caller::await_poll();
        let lock = "SELECT FROM orochi_internal.mirror_request WHERE request_id = $1 AND expires_at > clock_timestamp() FOR UPDATE";
        if catalog::execute(lock, &[self.request_id.into()]) == 0 {
            errors::not_ready("the request has expired", "The mirror keeps running.", "Repeat the call.").raise();
        }
    }
}

/// Raises what keeps the worker from answering, unless that will pass by itself.
fn require_progress(mirror: &Mirror) {
    let what = || format!("mirror \"{}\" is not running", mirror.name);
    match (mirror.state, &mirror.error) {
        (State::Paused, _) => errors::not_ready(what(), "It is paused.", "Call orochi.resume_mirror().").raise(),
        (State::CutOver, _) => {
            errors::not_ready(what(), "It was cut over.", "Remove it with orochi.drop_mirror().").raise()
        }
        (_, Some(error)) if !errors::is_transient(error) => error.raise(),
        _ => {}
    }
}

#[pg_extern(sql = false)]
fn submit_mirror_request(name: NotNull<&str>, kind: NotNull<&str>) -> i64 {
    server::forbid_if_read_only(c"a request to a mirror");
    if let Some(id) = remote::forward("orochi_internal.submit_mirror_request", name.0, [kind.0.into()]) {
        return id;
    }
    let mirror = Mirror::find(name.0);
    if mirror.state != State::Running {
        require_progress(&mirror);
    } else if mirror.error.as_ref().is_some_and(|error| !errors::is_transient(error)) {
        // The cause may have been repaired since the last attempt.
        supervisor::restart(&Mirror::lock(name.0));
    }
    if kind.0.ends_with("cutover") {
        audit::transactional("request_mirror_cutover", |operation| _ = operation.object(name.0));
    }
    catalog::execute("DELETE FROM orochi_internal.mirror_request WHERE expires_at < now() - interval '1 hour'", &[]);
    let insert =
        "INSERT INTO orochi_internal.mirror_request (mirror_id, kind) VALUES ($1, $2) RETURNING to_json(request_id)";
    catalog::query(insert, &[mirror.mirror_id.into(), kind.0.into()]).remove(0)
}

/// NULL until the request is answered, and then its notices. `withdraws` removes it in any case.
#[pg_extern(sql = false)]
fn poll_mirror_request(name: &str, id: i64, withdraws: bool) -> Option<Vec<String>> {
    server::forbid_if_read_only(c"a request to a mirror");
    let withdraws = withdraws || !participant::is_active() && backend::has_lost_client();
    if let Some(answer) = remote::forward("orochi_internal.poll_mirror_request", name, [id.into(), withdraws.into()]) {
        return answer;
    }
    let mirror = Mirror::find(name);
    let Some(request) = Request::read(&mirror, &format!("request_id = {id}")).pop() else {
        OrochiError::NoSuchObject { what: format!("mirror \"{name}\" has no request {id}"), hint: "Repeat the call." }
            .raise()
    };
    if let Some(pid) = caller::serving_worker(&mirror, id) {
        if withdraws { watchdog::cancel(pid) } else { watchdog::keep_alive(pid) }
    }
    let is_cleaning_up = mirror.state == State::CutOver && mirror.owns_slot && mirror.error.is_none();
    if withdraws || request.notices.is_some() && !is_cleaning_up {
        server::begin_writing();
        let delete = "DELETE FROM orochi_internal.mirror_request WHERE request_id = $1 RETURNING to_json(notices)";
        return catalog::query(delete, &[id.into()]).pop();
    } else if let Some(error) = request.error {
        error.raise();
    } else if request.notices.is_none() {
        require_progress(&mirror);
    }
    let renew = "UPDATE orochi_internal.mirror_request SET expires_at = DEFAULT WHERE request_id = $1";
    if !Request::read(&mirror, &format!("request_id = {id} AND expires_at < clock_timestamp() + interval '8 s'"))
        .is_empty()
    {
        catalog::execute(renew, &[id.into()]);
    }
    None
}
