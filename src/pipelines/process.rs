//! The process of a pipeline: connects as its owner, and writes what comes until it is stopped.

use super::columns::Columns;
use super::load::{self, Loader};
use super::options::{Format, Options, SourceType};
use super::record::{Checkpoint, Checkpoints, Trouble};
use super::source::{self, Found, Source};
use super::{as_keeper, done};
use crate::pg::server::{self, worker};
use pgrx::bgworkers::BackgroundWorker;
use pgrx::prelude::*;
use std::ffi::CStr;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// What `pg_stat_activity` calls the process.
pub const KIND: &str = "orochi pipeline";
/// How often the process asks whether it is still wanted; whoever stops it ends it at once, unless it has just been started.
const QUESTION: Duration = Duration::from_secs(1);
/// How long it waits after trouble, at first and at last.
const PATIENCE: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(10)];
/// How long it stays when it could not begin. `orochi.health()` takes a process that is silent for longer to be stuck.
const REST: Duration = Duration::from_secs(4);
/// What the process shows while it does something that may last. Between these it gives a sign of life each second, by which `orochi.health()` judges it.
pub const READING: &CStr = c"reading its source";
pub const WRITING: &CStr = c"writing rows";

/// Starts the process of a pipeline in this database. False if `max_worker_processes` leaves no room.
pub fn start(pipeline: i64, owner: pg_sys::Oid) -> bool {
    let database = u64::from(server::database::current().to_u32());
    let argument = database << 32 | u64::from(owner.to_u32());
    let spec = worker::WorkerSpec { kind: KIND, function: "orochi_pipeline_main", argument };
    spec.start_now_with(&pipeline.to_string())
}

/// Entry function of the process.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_pipeline_main(argument: pg_sys::Datum) {
    let packed = argument.value() as u64;
    let (database, owner) = (pg_sys::Oid::from((packed >> 32) as u32), pg_sys::Oid::from(packed as u32));
    let Ok(pipeline) = BackgroundWorker::get_extra().parse::<i64>() else { return };
    server::process::leave_threads_at_exit();
    worker::begin_as(database, owner);
    let memory = worker::WorkMemory::new();
    // Someone else runs it, or its owner has thought better of it.
    let Ok(Some(run)) = memory.guarded(|| server::transaction(|| Run::begin(pipeline, owner))) else { return };
    let Ok(run) = run.inspect_err(|trouble| note(pipeline, Some(trouble))) else {
        // The supervisor tries again; this one need not come back at once.
        return server::process::wait_or_exit(REST, 0);
    };
    let order = match run.options.text("dates") {
        Some("dmy") => c"DMY",
        Some("ymd") => c"YMD",
        Some(_) => c"MDY",
        None => return run.go(&memory),
    };
    worker::set(&[(c"datestyle", order)]);
    run.go(&memory);
}

/// A pipeline that this process runs.
struct Run {
    loader: Loader,
    source_type: SourceType,
    name: String,
    format: Format,
    options: Options,
}

impl Run {
    /// Takes the pipeline over. `None` if it is not to run, or has a process.
    fn begin(pipeline: i64, owner: pg_sys::Oid) -> Option<Result<Self, Trouble>> {
        let query =
            "SELECT name, source_type, target::oid, format, options FROM orochi_internal.begin_pipeline($1, $2)";
        let found = done(as_keeper(|| {
            Spi::connect_mut(|client| {
                let found = client.update(query, Some(1), &[pipeline.into(), owner.into()])?;
                if found.is_empty() {
                    return Ok::<_, spi::Error>(None);
                }
                let found = found.first();
                let (name, source, target) =
                    (found.get::<String>(1)?, found.get::<String>(2)?, found.get::<pg_sys::Oid>(3)?);
                Ok(name.zip(source).zip(target).zip(found.get::<String>(4)?.zip(found.get::<pgrx::JsonB>(5)?)))
            })
        }));
        let (((name, source), target), (format, options)) = found?;
        let (Some(source_type), Some(format)) = (SourceType::named(&source), Format::named(&format)) else {
            return Some(Err(Trouble::failing(format!(
                "this version of Orochi has no pipelines from {source} as {format}"
            ))));
        };
        let options = Options::checked(options.0);
        if !may_read(&options, source_type) {
            return Some(Err(Trouble::failing(
                "the owner lacks the privileges of role pg_read_server_files, which files on the server and its object store need",
            )));
        }
        let knows_encoding = options.text("encoding").is_some();
        // That of the server is what its makers or its installer have chosen.
        let chosen = "SELECT source IN ('user', 'database', 'database user') FROM pg_settings WHERE name = 'DateStyle'";
        let knows_dates = options.text("dates").is_some() || done(as_keeper(|| Spi::get_one(chosen))) == Some(true);
        let loader = Loader { pipeline, target, knows_encoding, knows_dates, checkpoints: checkpoints(pipeline) };
        Some(Ok(Self { loader, source_type, name, format, options }))
    }

    /// Runs until the pipeline is stopped.
    fn go(mut self, memory: &worker::WorkMemory) {
        let pipeline = self.loader.pipeline;
        let mut source: Option<Box<dyn Source>> = None;
        let mut pending = Vec::new();
        let (mut noted, mut patience, mut asked) = (None, PATIENCE[0], Instant::now());
        loop {
            server::process::wait_or_exit(Duration::ZERO, 0);
            worker::reload_settings();
            if asked.elapsed() >= QUESTION {
                asked = Instant::now();
                worker::report_statistics();
                let goes_on = || is_wanted(pipeline) && may_read(&self.options, self.source_type);
                if !memory.guarded(|| server::transaction(goes_on)).is_ok_and(|goes_on| goes_on) {
                    return;
                }
            }
            worker::report_activity(Some(READING));
            let turn = memory.guarded(|| self.turn(&mut source, &mut pending));
            let turn = turn.unwrap_or_else(|failure| Err(Trouble::failing(load::describe(&failure))));
            let (pause, trouble) = match turn {
                Ok(pause) => {
                    patience = PATIENCE[0];
                    (pause, None)
                }
                Err(trouble) => {
                    // What the source knows of the table may have changed.
                    if !trouble.waiting && pending.is_empty() {
                        source = None;
                    }
                    let pause = patience;
                    patience = PATIENCE[1].min(patience * 2);
                    (pause, Some(trouble))
                }
            };
            if noted.as_ref() != Some(&trouble) {
                let _ = memory.guarded(|| note(pipeline, trouble.as_ref()));
                noted = Some(trouble);
            }
            if !pause.is_zero() {
                worker::report_activity(None);
                server::process::wait_or_exit(pause.min(QUESTION), 0);
            }
        }
    }

    /// Writes what is there, and says how long to wait before the next turn.
    fn turn(
        &mut self,
        source: &mut Option<Box<dyn Source>>,
        pending: &mut Vec<super::record::Record>,
    ) -> Result<Duration, Trouble> {
        if source.is_none() {
            *source = Some(self.open()?);
        }
        let Some(source) = source else { return Ok(QUESTION) };
        if pending.is_empty() {
            match source.poll(&self.loader.checkpoints)? {
                Found::Messages(messages) if messages.is_empty() => return Ok(source.pause()),
                Found::Messages(messages) => *pending = messages,
                Found::Starts(starts) => {
                    self.loader.start(starts);
                    return Ok(Duration::ZERO);
                }
            }
        }
        match self.loader.load(pending) {
            Ok(()) => pending.clear(),
            Err((done, trouble)) => {
                pending.drain(..done);
                return Err(trouble);
            }
        }
        source.committed(&self.loader.checkpoints);
        Ok(Duration::ZERO)
    }

    fn open(&self) -> Result<Box<dyn Source>, Trouble> {
        let (target, knows_dates) = (self.loader.target, self.loader.knows_dates);
        let columns = Rc::new(server::transaction(|| Columns::read(target, knows_dates)));
        let context =
            source::Context { name: self.name.clone(), format: self.format, options: self.options.clone(), columns };
        source::open(self.source_type, context)
    }
}

/// How far the pipeline is. Within a transaction.
fn checkpoints(pipeline: i64) -> Checkpoints {
    let query = "SELECT source, position, mark FROM orochi_internal.pipeline_checkpoint WHERE pipeline_id = $1";
    done(as_keeper(|| {
        Spi::connect(|client| {
            let found = client.select(query, None, &[pipeline.into()])?;
            let read = |row: spi::SpiHeapTupleData| -> Result<_, spi::Error> {
                let checkpoint =
                    Checkpoint { position: row.get::<i64>(2)?.unwrap_or_default(), mark: row.get::<String>(3)? };
                Ok((row.get::<String>(1)?.unwrap_or_default(), checkpoint))
            };
            found.map(read).collect()
        })
    }))
}

/// Whether the owner has the rights for its source. Within a transaction.
fn may_read(options: &Options, source_type: SourceType) -> bool {
    !options.need_server(source_type) || server::may_read_files()
}

fn is_wanted(pipeline: i64) -> bool {
    let query = "SELECT EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = $1 AND p.pid = pg_backend_pid() AND p.state = 'running'
        AND pg_table_is_visible(p.target) IS NOT NULL AND p.owner = $2)";
    let me = server::current_user();
    done(as_keeper(|| Spi::get_one_with_args::<bool>(query, &[pipeline.into(), me.into()]))) == Some(true)
}

/// Notes for others what keeps the pipeline from going on, if anything does.
fn note(pipeline: i64, trouble: Option<&Trouble>) {
    let (what, waiting) =
        (trouble.map(|trouble| trouble.what.as_str()), trouble.is_some_and(|trouble| trouble.waiting));
    let statement = "SELECT orochi_internal.trouble_pipeline($1, $2, $3)";
    let arguments = [pipeline.into(), what.into(), waiting.into()];
    server::transaction(|| done(as_keeper(|| Spi::run_with_args(statement, &arguments))));
}
