//! Files on the server, including new files and appended lines.
//!
//! A scan lists the files once and queues those that have changed. The next scan starts when the queue is empty, so the
//! cost per file does not depend on the number of files.

mod listing;
mod local;
mod mark;
mod reading;
mod rotation;
mod writers;

use super::cursor::{MAX_BATCH_TIME, MAX_FILES_PER_BATCH, committed_position};
use super::{Batch, Checkpoints, Context, Polled, Source, Trouble};
use crate::pipelines::out_of_memory::Backoff;
use local::{Entry, SETTLE_TIME, Stat};
use mark::Mark;
use orochi_formats::reader::Progress;
use reading::{Opened, Reading};
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use writers::{LastLine, Writers};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A listing is followed by a pause of so many times its duration, which bounds the CPU share of large directories.
const LISTING_BACKOFF: u32 = 10;
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// After this long, the status reports a last line that is held back although no writer is known.
const HELD_LINE_REPORT_TIME: Duration = Duration::from_secs(60);

/// When to look again at a file whose metadata has not changed.
#[derive(Clone, Copy)]
enum Retry {
    Never,
    WhenComplete,
    WhenSettled,
    After(Backoff),
}

struct Delivered {
    name: String,
    position: i64,
    /// The file's fingerprint, if its checkpoint is to be marked as finished.
    finished: Option<u64>,
}

pub struct Files {
    context: Context,
    writers: Writers,
    next_scan: Instant,
    queue: VecDeque<Entry>,
    current: Option<Reading>,
    /// Still set at the next poll if a cancel request has interrupted reading.
    is_reading: bool,
    /// What the last batch has read.
    delivered: Vec<Delivered>,
    seen: HashMap<String, (Stat, Retry)>,
    /// Rotated logs that `path` does not match. `None` until collected from the checkpoints.
    outside: Option<Vec<String>>,
    /// What the previous scan found replaced.
    replaced: HashSet<String>,
    listing_errors: Vec<Trouble>,
    troubles: BTreeMap<String, Trouble>,
    ends: HashMap<String, i64>,
}

impl Files {
    pub fn new(context: Context) -> Self {
        Self {
            context,
            writers: Writers::new(),
            next_scan: Instant::now(),
            queue: VecDeque::new(),
            current: None,
            is_reading: false,
            delivered: Vec::new(),
            seen: HashMap::new(),
            outside: None,
            replaced: HashSet::new(),
            listing_errors: Vec::new(),
            troubles: BTreeMap::new(),
            ends: HashMap::new(),
        }
    }

    /// Forgets what was not committed, and returns the checkpoints that mark files as finished.
    fn settle(&mut self, checkpoints: &Checkpoints) -> Checkpoints {
        let mut updates = Checkpoints::new();
        for Delivered { name, position, finished } in std::mem::take(&mut self.delivered) {
            if committed_position(checkpoints, &name) != position {
                self.seen.remove(&name);
                // Scanning again preserves the order of files.
                self.abandon_current();
                self.queue.clear();
            } else if finished.is_some() {
                let mark = Mark { fingerprint: finished, is_finished: true, ..Mark::of(checkpoints.get(&name)) };
                updates.insert(name, mark.at(position));
            }
        }
        updates
    }

    fn abandon_current(&mut self) {
        if let Some(reading) = self.current.take() {
            self.seen.remove(&reading.cursor.name);
            self.next_scan = Instant::now();
        }
    }

    fn list(&mut self, checkpoints: &Checkpoints) -> Vec<Entry> {
        let (path, started) = (self.context.options.text("path").unwrap_or_default(), Instant::now());
        // Also before there are files, to see their first write.
        Path::new(path).ancestors().take(2).find(|path| path.is_dir()).inspect(|path| self.writers.watch(path));
        let (mut entries, errors) = listing::list(path, self.context.ignores_table_log());
        let outside = self.outside.get_or_insert_with(|| {
            let rotated = checkpoints.iter().filter(|(_, known)| Mark::of(Some(known)).is_outside);
            rotated.map(|(name, _)| name.clone()).collect()
        });
        let outside = outside.iter().filter_map(|name| Entry::of(Path::new(name)).ok()?);
        entries.extend(outside.map(|entry| Entry { is_outside: true, ..entry }));
        rotation::deduplicate(&mut entries, checkpoints);
        self.listing_errors = errors;
        self.next_scan = Instant::now() + MAX_SCAN_INTERVAL.min(started.elapsed() * LISTING_BACKOFF);
        self.writers.update();
        entries
    }

    fn last_line(&self, entry: &Entry, checkpoints: &Checkpoints) -> LastLine {
        self.writers.last_line(entry, &Mark::of(checkpoints.get(&entry.name)), self.context.options.text("last_line"))
    }

    fn is_due(&mut self, entry: &Entry, checkpoints: &Checkpoints) -> bool {
        match self.seen.get(&entry.name).filter(|(stat, _)| *stat == entry.stat) {
            None => true,
            Some((_, Retry::Never)) => false,
            Some((_, Retry::After(backoff))) => backoff.is_over(),
            Some((_, Retry::WhenSettled)) => entry.stat.idle_time() >= SETTLE_TIME,
            Some((_, Retry::WhenComplete)) => {
                let state = self.last_line(entry, checkpoints);
                if state != LastLine::WriterActive && entry.stat.idle_time() >= HELD_LINE_REPORT_TIME {
                    let what = format!(
                        "file {}: the last line is unterminated and may be incomplete. Append a newline, or set option \"last_line\"",
                        entry.name
                    );
                    self.troubles.insert(entry.name.clone(), Trouble::waiting(what));
                }
                state == LastLine::Complete
            }
        }
    }

    /// Fills the queue, or returns checkpoints that must change first.
    fn scan(&mut self, checkpoints: &Checkpoints) -> Checkpoints {
        let entries = self.list(checkpoints);
        let listed: HashMap<_, _> = entries.iter().map(|entry| (entry.name.as_str(), entry)).collect();
        self.seen.retain(|name, _| listed.contains_key(name.as_str()));
        for (name, _) in self.troubles.extract_if(.., |name, _| !listed.contains_key(name.as_str())) {
            self.ends.insert(name.clone(), committed_position(checkpoints, &name));
        }
        let mut due: Vec<_> = entries.iter().filter(|entry| self.is_due(entry, checkpoints)).collect();
        let seek = |entry: &&Entry| {
            Some((entry.name.clone(), reading::resolve_seek(&self.context, entry, checkpoints.get(&entry.name)?)?))
        };
        let seeks: Checkpoints = due.iter().filter_map(seek).collect();
        if !seeks.is_empty() {
            return seeks;
        }
        let Some(mut plan) = rotation::plan(&listed, &due, checkpoints, self.context.restarts_on_replace()) else {
            return Checkpoints::new();
        };
        // A listing is not atomic: only the one after a replacement is certain to include the rotated file.
        let confirmed = std::mem::replace(&mut self.replaced, plan.replaced);
        if confirmed.is_empty() && !self.replaced.is_empty() {
            return Checkpoints::new();
        }
        if !plan.moves.is_empty() {
            self.replaced.clear();
            return plan.moves;
        }
        for name in self.replaced.difference(&plan.deferred) {
            let position = committed_position(checkpoints, name);
            let what = format!(
                "file {name} was truncated or replaced after it had been read up to position {position}. Set option \"on_replace\" to \"restart\" to read it from the start"
            );
            self.troubles.insert(name.clone(), Trouble::failing(what));
            self.seen.insert(name.clone(), (listed[name.as_str()].stat, Retry::Never));
        }
        plan.deferred.extend(self.replaced.drain());
        due.retain(|entry| !plan.deferred.contains(&entry.name));
        // The rest of a rotated log comes before its successor.
        due.sort_by_cached_key(|&entry| {
            (committed_position(checkpoints, &entry.name) == 0, rotation::reading_order(entry, &listed))
        });
        self.queue = due.into_iter().cloned().collect();
        Checkpoints::new()
    }

    fn open(&mut self, entry: &Entry, checkpoints: &Checkpoints) {
        entry.path.parent().inspect(|directory| self.writers.watch(directory));
        let from = checkpoints.get(&entry.name).cloned().unwrap_or_default();
        self.troubles.remove(&entry.name);
        self.ends.insert(entry.name.clone(), entry.stat.size as i64);
        self.seen.insert(entry.name.clone(), (entry.stat, Retry::Never));
        match reading::open(&self.context, entry, &from, self.last_line(entry, checkpoints)) {
            Ok(Opened::Reading(reading)) => self.current = Some(reading),
            Ok(Opened::Finished) => drop(self.ends.insert(entry.name.clone(), from.position)),
            Ok(Opened::Changed) => drop(self.seen.remove(&entry.name)),
            Err(error) => self.fail(&entry.name, &error),
        }
    }

    fn read(&mut self, mut reading: Reading, batch: &mut Batch) {
        let progress = reading.cursor.read(batch);
        let (name, position) = (reading.cursor.name.clone(), reading.cursor.position);
        self.ends.insert(name.clone(), reading.cursor.end(&progress));
        let mut finished = None;
        match progress {
            Ok(Progress::More) => self.current = Some(reading),
            Ok(Progress::Incomplete) => self.set_retry(&name, Retry::WhenComplete),
            Ok(Progress::Finished) => finished = reading.final_fingerprint(),
            Err(error) => self.fail(&name, &error),
        }
        self.delivered.push(Delivered { name, position, finished });
    }

    fn set_retry(&mut self, name: &str, retry: Retry) {
        if let Some(seen) = self.seen.get_mut(name) {
            seen.1 = retry;
        }
    }

    fn fail(&mut self, name: &str, error: &io::Error) {
        let is_gone = error.kind() == io::ErrorKind::NotFound;
        if is_gone || error.raw_os_error().is_some() {
            self.seen.remove(name);
        }
        let is_unfit = error.kind() == io::ErrorKind::InvalidInput;
        let backoff = Backoff::after(error);
        if let Some(backoff) = backoff {
            self.set_retry(name, Retry::After(backoff));
        }
        if !is_unfit && backoff.is_none() && self.seen.get(name).is_some_and(|(stat, _)| stat.idle_time() < SETTLE_TIME)
        {
            // A compressed or Parquet file is invalid until its writer is done.
            self.set_retry(name, Retry::WhenSettled);
        } else if !is_gone {
            self.troubles.insert(name.into(), Trouble::failing(format!("could not read file {name}: {error}")));
        }
    }
}

impl Source for Files {
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Polled, Trouble> {
        if std::mem::take(&mut self.is_reading) {
            self.seen.clear();
            self.queue.clear();
        }
        let mut updates = self.settle(checkpoints);
        if self.current.as_ref().is_some_and(Reading::is_stale) {
            self.abandon_current();
        }
        if updates.is_empty() && self.current.is_none() && self.queue.is_empty() && Instant::now() >= self.next_scan {
            updates = self.scan(checkpoints);
            for (name, checkpoint) in &updates {
                self.seen.remove(name);
                self.ends.insert(name.clone(), checkpoint.position);
                (self.outside, self.next_scan) = (None, Instant::now());
            }
        }
        if !updates.is_empty() {
            return Ok(Polled::Checkpoints(updates));
        }
        let (mut batch, started) = (Batch::default(), Instant::now());
        self.is_reading = true;
        while !batch.is_full() && self.delivered.len() < MAX_FILES_PER_BATCH && started.elapsed() < MAX_BATCH_TIME {
            if self.current.is_none() {
                let Some(entry) = self.queue.pop_front() else { break };
                self.open(&entry, checkpoints);
            }
            if let Some(reading) = self.current.take() {
                self.read(reading, &mut batch);
            }
        }
        self.is_reading = false;
        Ok(match (batch.is_empty(), self.queue.is_empty()) {
            (false, _) => Polled::Batch(batch),
            (true, false) => Polled::Checkpoints(updates),
            (true, true) => Polled::Nothing,
        })
    }

    fn pause(&self) -> Duration {
        POLL_INTERVAL
    }

    fn block(&mut self, origin: &str, trouble: Trouble) {
        self.current.take_if(|reading| reading.cursor.name == origin);
        self.delivered.retain(|delivered| delivered.name != origin);
        self.set_retry(origin, Retry::Never);
        self.troubles.insert(origin.into(), trouble);
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::summarize(self.troubles.values().chain(&self.listing_errors))
    }

    fn take_ends(&mut self) -> Vec<(String, i64)> {
        self.ends.drain().collect()
    }
}
