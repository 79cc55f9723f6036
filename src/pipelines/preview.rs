//! `orochi.preview_pipeline()`: reads and transforms the next messages in the caller's session, and writes nothing.

use super::catalog::{self, Definition};
use super::coverage::Coverage;
use super::message::Input;
use super::source::{Batch, Checkpoints, Polled, Source, Trouble};
use super::transform::{self, Mapping, Transformed};
use super::{remote, sql, write};
use crate::cluster::session::hosted::forward;
use crate::pg::error::OrochiError;
use crate::pg::memory::exhaustion::ExitOnExhaustion;
use crate::pg::transaction::subtransaction;
use crate::pg::{check_for_interrupts, server};
use orochi_formats::options::SourceType;
use pgrx::prelude::*;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const MAX_ROWS: usize = 10_000;
/// No further message is read once the result has this size.
const MAX_BYTES: usize = 64 << 20;
/// How long to wait for Kafka's first message, and then for each further batch.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);
const NEXT_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A result row. `json` has the representation of `text`.
type Line = (String, i64, String, Option<String>, Option<String>);

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.preview_pipeline(pipeline_id bigint, max_rows int DEFAULT 10)
    RETURNS TABLE (source text, "position" bigint, action text, data json, error text)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.preview_pipeline(bigint, int) IS 'shows the rows that a pipeline would write next';
"#)]
#[allow(clippy::type_complexity)]
fn preview_pipeline(
    pipeline_id: i64,
    max_rows: i32,
) -> TableIterator<
    'static,
    (
        name!(source, String),
        name!(position, i64),
        name!(action, String),
        name!(data, Option<String>),
        name!(error, Option<String>),
    ),
> {
    let Some(limit) = usize::try_from(max_rows).ok().filter(|limit| *limit <= MAX_ROWS) else {
        OrochiError::InvalidOption {
            what: format!("max_rows {max_rows} is out of range"),
            hint: format!("Use 0 to {MAX_ROWS}."),
        }
        .raise()
    };
    if let Some(node) = remote::host(pipeline_id) {
        let line = "pg_catalog.json_build_array(r.source, r.position, r.action, r.data::pg_catalog.text, r.error)";
        let lines: Vec<Line> = forward::query(node, line, "preview_pipeline", &[pipeline_id.into(), max_rows.into()]);
        return TableIterator::new(lines);
    }
    let what = || format!("could not preview pipeline {pipeline_id}");
    let fail = |sqlstate, detail| OrochiError::OperationFailed { what: what(), sqlstate, detail, hint: None };
    let unready = |detail| fail(PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail);
    let definition = sql::find(pipeline_id).definition;
    let missing = definition.options.missing(definition.source, definition.format);
    if !missing.is_empty() {
        unready(format!("Required options are missing: {}.", missing.join(", "))).raise();
    }
    let _protection = ExitOnExhaustion::enter(None);
    let checkpoints = catalog::checkpoints(pipeline_id);
    TableIterator::new(definition.inspect(|mapping| {
        if let Err(trouble) = definition.check_privileges() {
            fail(PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE, trouble.what).raise();
        }
        let preview =
            Preview { mapping, checkpoints, limit, lines: Vec::new(), bytes: 0, coverage: Coverage::default() };
        // The subtransaction is always rolled back, with whatever expressions have written.
        let lines = subtransaction::probe(|| server::with_setting(c"lock_timeout", None, || preview.run(&definition)));
        lines.unwrap_or_else(|failure| failure.raise_as(what())).unwrap_or_else(|trouble| unready(trouble.what).raise())
    }))
}

struct Preview<'a> {
    mapping: &'a Mapping<'a>,
    checkpoints: Checkpoints,
    limit: usize,
    lines: Vec<Line>,
    bytes: usize,
    coverage: Coverage,
}

impl Preview<'_> {
    fn run(mut self, definition: &Definition) -> Result<Vec<Line>, Trouble> {
        let mut source = definition.open_source(self.mapping.fields.clone())?;
        let is_kafka = definition.source == SourceType::Kafka;
        let _threads = is_kafka.then(ClientThreads::guard);
        let mut deadline = Instant::now() + FIRST_TIMEOUT;
        while !self.is_full() {
            check_for_interrupts();
            let polled = source.poll(&self.checkpoints);
            let may_wait = (is_kafka || source.pause().is_zero()) && Instant::now() < deadline;
            match polled {
                Ok(Polled::Checkpoints(moved)) => self.checkpoints.extend(moved),
                Ok(Polled::Batch(batch)) => {
                    self.add(&batch, &mut *source);
                    deadline = Instant::now() + NEXT_TIMEOUT;
                }
                Ok(Polled::Nothing) | Err(Trouble { waiting: true, .. }) if may_wait => {
                    server::process::wait(RETRY_INTERVAL)
                }
                other => match other.err().or_else(|| source.trouble()) {
                    Some(trouble) if self.lines.is_empty() => return Err(trouble),
                    _ => break,
                },
            }
        }
        self.coverage.notify(self.mapping);
        Ok(self.lines)
    }

    fn is_full(&self) -> bool {
        self.lines.len() >= self.limit || self.bytes >= MAX_BYTES
    }

    fn add(&mut self, batch: &Batch, source: &mut dyn Source) {
        let mut blocked = Vec::new();
        for input in (0..batch.len()).map(|index| Input::new(batch, index)) {
            if self.is_full() || blocked.contains(&input.source) {
                continue;
            }
            let _scratch = crate::pg::memory::ScratchContext::enter();
            let Transformed { changes, outcomes, obstacle, unmatched, .. } =
                transform::transform(self.mapping, &[input]);
            self.coverage.add(unmatched, &changes, &outcomes);
            if let Some(error) = obstacle {
                self.push(&input, "stop", None, Some(error.to_string()));
                source.block(input.source, Trouble::failing(input.locate(&error)));
                blocked.push(input.source);
                continue;
            }
            match outcomes.into_iter().next() {
                Some(Err(error)) => self.push(&input, "reject", None, Some(error.to_string())),
                Some(Ok(rows)) if !rows.is_empty() => {
                    let mode = if self.mapping.config.is_upsert { "upsert" } else { "insert" };
                    for row in rows.take(self.limit - self.lines.len()) {
                        if changes.is_truncate(row) {
                            self.push(&input, "truncate", None, None);
                            continue;
                        }
                        self.push(
                            &input,
                            if changes.is_delete(row) { "delete" } else { mode },
                            write::to_json(&changes, row),
                            None,
                        );
                    }
                }
                _ => self.push(&input, "skip", None, None),
            }
            self.checkpoints.insert(input.source.into(), batch.checkpoint(input.index));
        }
    }

    fn push(&mut self, input: &Input, action: &'static str, data: Option<String>, error: Option<String>) {
        self.bytes += data.iter().chain(&error).map(String::len).sum::<usize>();
        self.lines.push((input.source.into(), input.position, action.into(), data, error));
    }
}

/// While it exists, a FATAL error skips the exit handlers of C libraries, which would free memory that Kafka's threads still use.
struct ClientThreads;

static HAS_CLIENT_THREADS: AtomicBool = AtomicBool::new(false);

impl ClientThreads {
    fn guard() -> Self {
        extern "C" fn exit_at_once() {
            if HAS_CLIENT_THREADS.load(Ordering::Relaxed) {
                // SAFETY: PostgreSQL has finished its own cleanup before it calls exit(). 1 is the status after FATAL.
                unsafe { libc::_exit(1) }
            }
        }
        static REGISTERED: Once = Once::new();
        // SAFETY: this library is never unloaded. The handler runs before those that the client has just registered.
        REGISTERED.call_once(|| _ = unsafe { libc::atexit(exit_at_once) });
        HAS_CLIENT_THREADS.store(true, Ordering::Relaxed);
        Self
    }
}

impl Drop for ClientThreads {
    fn drop(&mut self) {
        HAS_CLIENT_THREADS.store(false, Ordering::Relaxed);
    }
}
