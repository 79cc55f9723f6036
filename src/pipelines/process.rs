//! The background worker of a pipeline. It connects as the owner and runs until the pipeline is stopped.

use super::catalog::{self, Definition};
use super::change_state::Expiry;
use super::load::Loader;
use super::message::LoadError;
use super::out_of_memory::{self, Backoff};
use super::replay::replay;
use super::source::Trouble;
use super::stream::{READING, Stream, WRITING};
use crate::cluster::metadata::removal;
use crate::pg::memory::exhaustion::ExitOnExhaustion;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::{self, worker};
use pgrx::bgworkers::BackgroundWorker;
use pgrx::prelude::*;
use std::ffi::CString;
use std::time::{Duration, Instant};

/// Its `backend_type` in `pg_stat_activity`.
pub const KIND: &str = "orochi pipeline";
/// How often the worker checks that it should still run, stores lag and looks for letters to replay. Also its longest sleep.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a worker that cannot start stays, to delay the next attempt. `orochi.health()` reports longer silences.
const RESTART_DELAY: Duration = Duration::from_secs(4);

/// Starts the worker of a pipeline in this database. False if `max_worker_processes` is exhausted.
pub fn start(pipeline: i64, owner: Oid) -> bool {
    let database = u64::from(server::database::current().to_u32());
    let argument = database << 32 | u64::from(owner.to_u32());
    let spec = worker::WorkerSpec { kind: KIND, function: "orochi_pipeline_main", argument };
    spec.start_now_with(&pipeline.to_string())
}

/// The worker's entry point.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_pipeline_main(argument: Datum) {
    let packed = argument.value() as u64;
    let (database, owner) = (Oid::from((packed >> 32) as u32), Oid::from(packed as u32));
    let Ok(pipeline) = BackgroundWorker::get_extra().parse::<i64>() else { return };
    crate::pg::server::threads::skip_destructors_at_exit();
    retain_batch_memory();
    worker::begin_as(database, owner);
    worker::mark_as_own();
    let backoff = Backoff::inherit(database, pipeline);
    let _protection = ExitOnExhaustion::enter(Some(out_of_memory::leave_marker));
    let memory = worker::WorkMemory::new();
    let Ok(Some(loader)) = memory.guarded(|| server::transaction(|| claim(pipeline, owner))) else { return };
    let Ok(loader) = loader.inspect_err(|trouble| report(pipeline, Some(trouble))) else {
        return server::process::wait_or_exit(RESTART_DELAY, 0);
    };
    if let Some(order) = loader.definition.options.text("dates") {
        worker::set(&[(c"datestyle", &CString::new(order).unwrap_or_default())]);
    }
    Worker { loader, stream: None, has_replays: true, backoff, expiry: Expiry::new() }.run(&memory);
}

/// Keeps glibc from returning each batch's memory to the kernel, which would have to fault it in again for the next one.
fn retain_batch_memory() {
    #[cfg(target_env = "gnu")]
    for (parameter, bytes) in [(libc::M_TRIM_THRESHOLD, 48 << 20), (libc::M_MMAP_THRESHOLD, 16 << 20)] {
        // SAFETY: sets a parameter of the allocator, before this process has other threads.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}

/// Registers this process as the pipeline's worker. `None` if the pipeline should not run, or already has one.
fn claim(pipeline: i64, owner: Oid) -> Option<Result<Loader, Trouble>> {
    server::begin_writing();
    let query = format!("SELECT {} FROM orochi_internal.begin_pipeline($1, $2)", Definition::COLUMNS);
    let definition = catalog::query(&query, &[pipeline.into(), owner.into()], Definition::read).pop()?;
    Some(definition.map_err(|error| Trouble::failing(error.what)).and_then(|definition| {
        check_can_run(&definition)?;
        Ok(Loader::new(pipeline, definition))
    }))
}

fn check_can_run(definition: &Definition) -> Result<(), Trouble> {
    removal::check_table(definition.target).map_err(|error| Trouble::failing(error.to_string()))?;
    definition.check_privileges()
}

struct Worker {
    loader: Loader,
    stream: Option<Stream>,
    has_replays: bool,
    backoff: Option<Backoff>,
    expiry: Expiry,
}

impl Worker {
    fn run(mut self, memory: &worker::WorkMemory) {
        let (mut reported, mut checked) = (None::<Option<Trouble>>, Instant::now());
        loop {
            server::process::wait_or_exit(Duration::ZERO, 0);
            worker::reload_settings();
            let is_check_due = checked.elapsed() >= CHECK_INTERVAL;
            if is_check_due {
                checked = Instant::now();
                worker::report_statistics();
                if !memory.guarded(|| server::transaction(|| self.should_run())).unwrap_or(false) {
                    return;
                }
            }
            let turn = memory.guarded(|| {
                if is_check_due {
                    self.check(matches!(reported, Some(Some(Trouble { waiting: false, .. }))));
                }
                self.turn()
            });
            let (pause, trouble) = match turn {
                Ok(Ok(pause)) => (pause, self.stream.as_ref().and_then(Stream::trouble)),
                Ok(Err(trouble)) => (CHECK_INTERVAL, Some(trouble)),
                Err(failure) => (CHECK_INTERVAL, Some(Trouble::failing(Box::<LoadError>::from(failure).to_string()))),
            };
            if trouble.is_some() {
                self.expiry.postpone();
            }
            let publish = || {
                // Seek and skip must know the source that the status names.
                self.stream.iter_mut().for_each(|stream| stream.store_ends(self.loader.pipeline));
                report(self.loader.pipeline, trouble.as_ref());
            };
            if reported.as_ref() != Some(&trouble) && memory.guarded(publish).is_ok() {
                reported = Some(trouble);
            }
            if !pause.is_zero() {
                worker::report_activity(None);
                server::process::wait_or_exit(pause.min(CHECK_INTERVAL), 0);
            }
        }
    }

    fn should_run(&self) -> bool {
        let query = "SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = $1 AND p.pid = pg_backend_pid() AND p.state = 'running'
            AND pg_table_is_visible(p.target) IS NOT NULL AND p.owner = $2";
        let arguments = [self.loader.pipeline.into(), server::current_user().into()];
        !catalog::query(query, &arguments, |_| ()).is_empty() && check_can_run(&self.loader.definition).is_ok()
    }

    fn check(&mut self, is_failing: bool) {
        self.has_replays = true;
        let options = &self.loader.definition.options;
        if self.loader.definition.is_debezium() {
            server::transaction(|| self.expiry.step(self.loader.pipeline, options));
        }
        if let Some(stream) = &mut self.stream {
            stream.store_ends(self.loader.pipeline);
            // A file may have been refused for a column that has been added since.
            if is_failing {
                stream.check_columns(&self.loader);
            }
        }
    }

    /// Loads one batch, and returns how long to sleep. Replays come first, because they are older than anything in the source.
    fn turn(&mut self) -> Result<Duration, Trouble> {
        self.backoff.take_if(|backoff| backoff.is_over());
        if self.backoff.is_some() {
            return Err(out_of_memory::trouble());
        }
        if self.has_replays {
            worker::report_activity(Some(WRITING));
            self.has_replays = replay(&mut self.loader)?;
            if self.has_replays {
                return Ok(Duration::ZERO);
            }
        }
        worker::report_activity(Some(READING));
        let stream = match self.stream.take().filter(|stream| !stream.is_stale) {
            Some(stream) => stream,
            None => Stream::open(&self.loader)?,
        };
        self.stream.insert(stream).advance(&mut self.loader)
    }
}

/// Publishes what keeps the pipeline from making progress, or that nothing does.
fn report(pipeline: i64, trouble: Option<&Trouble>) {
    let (what, waiting) =
        (trouble.map(|trouble| trouble.what.as_str()), trouble.is_some_and(|trouble| trouble.waiting));
    let statement = "SELECT orochi_internal.trouble_pipeline($1, $2, $3)";
    server::transaction(|| catalog::execute(statement, &[pipeline.into(), what.into(), waiting.into()]));
}
