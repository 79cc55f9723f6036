//! The objects under a prefix. Each is read once, and all its ranges come from the version that was listed.
//!
//! Keys after the last known one are listed at every interval. The whole prefix is listed less often the more pages it
//! has, so an idle pipeline sends a constant number of requests. A bucket that does not sort gets only full listings.

use super::cursor::{self, Cursor, MAX_BATCH_TIME, MAX_FILES_PER_BATCH, committed_position};
use super::{Batch, Checkpoint, Checkpoints, Context, Polled, Seek, Source, Trouble};
use crate::datasets::object::Version;
use crate::datasets::s3::{Dataset, Problem};
use crate::objects::fault::Fault;
use crate::objects::settings;
use crate::pipelines::out_of_memory::Backoff;
use orochi_formats::blob::Content;
use orochi_formats::reader::Progress;
use orochi_objects::Object;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

const LIST_INTERVAL: Duration = Duration::from_secs(2);
/// Looking for a table's log takes many requests.
const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A mark is the ETag, followed by one of these if positions are not offsets in the object.
const PARTIAL: &str = ";partial";
const FINISHED: &str = ";finished";

pub struct Bucket {
    context: Context,
    dataset: Dataset,
    /// When files were last found to belong to no table format.
    verified: Option<Instant>,
    listing: Option<Listing>,
    last_key: Option<String>,
    next_listing: Instant,
    next_full_listing: Instant,
    queue: VecDeque<Object>,
    current: Option<(Cursor, Arc<Version>)>,
    /// What the last batch has read.
    delivered: Vec<Delivered>,
    blocked: BTreeMap<String, Blocked>,
    /// Why the object store is unusable. Reported until the next listing is due.
    outage: Option<Trouble>,
    ends: HashMap<String, i64>,
}

struct Listing {
    after: Option<String>,
    is_full: bool,
    pages: u32,
}

struct Delivered {
    object: Object,
    position: i64,
    is_finished: bool,
}

struct Blocked {
    /// The version that cannot be read, or `None` if a retry may succeed.
    etag: Option<String>,
    /// When to retry that version after all.
    backoff: Option<Backoff>,
    trouble: Trouble,
    is_listed: bool,
}

impl Bucket {
    pub fn new(context: Context) -> Result<Self, Trouble> {
        let default = settings::place().ok_or_else(|| explain(&Fault::NotSet))?.bucket;
        let bucket = context.options.text("bucket").unwrap_or(&default);
        let (prefix, pattern) = (context.options.text("prefix").unwrap_or_default(), context.options.text("pattern"));
        Ok(Self {
            dataset: Dataset::new(bucket, prefix, pattern, context.ignores_table_log()),
            verified: None,
            context,
            listing: None,
            last_key: None,
            next_listing: Instant::now(),
            next_full_listing: Instant::now(),
            queue: VecDeque::new(),
            current: None,
            delivered: Vec::new(),
            blocked: BTreeMap::new(),
            outage: None,
            ends: HashMap::new(),
        })
    }

    fn name(&self, object: &Object) -> String {
        format!("{}{}", self.dataset.url, object.key)
    }

    /// Queues again what was not committed, and returns the checkpoints that mark objects as finished.
    fn settle(&mut self, checkpoints: &Checkpoints) -> Checkpoints {
        let mut updates = Checkpoints::new();
        for Delivered { object, position, is_finished } in std::mem::take(&mut self.delivered).into_iter().rev() {
            let name = self.name(&object);
            if committed_position(checkpoints, &name) != position {
                self.current.take_if(|(cursor, _)| cursor.name == name);
                self.queue.push_front(object);
            } else if is_finished && !checkpoints.get(&name).is_some_and(|known| covers(known, &object)) {
                updates.insert(name, Checkpoint { position, mark: Some(object.etag + FINISHED) });
            }
        }
        updates
    }

    /// Queues the unread objects of the next page, and returns checkpoints that must change first.
    fn list(&mut self, checkpoints: &Checkpoints) -> Result<Checkpoints, Problem> {
        let is_full = Instant::now() >= self.next_full_listing;
        let after = self.last_key.clone().filter(|_| !is_full);
        let listing = self.listing.get_or_insert(Listing { after, is_full, pages: 0 });
        let page = self.dataset.page(listing.after.as_deref())?;
        let is_unread = |file: &Object| !checkpoints.contains_key(&format!("{}{}", self.dataset.url, file.key));
        if self.verified.is_none_or(|time| time.elapsed() >= TABLE_CHECK_INTERVAL) && page.files.iter().any(is_unread) {
            // Later on, the regular listings find the logs below the prefix.
            self.verified.map_or_else(|| self.dataset.scan(drop), |_| self.dataset.reject_enclosing_table())?;
            self.verified = Some(Instant::now());
        }
        if let Some(pages) = page.unsorted_requests {
            *listing = Listing { after: None, is_full: true, pages };
        }
        if page.last_key.is_some() {
            listing.after = page.last_key;
            listing.pages += 1;
        } else if let Some(listing) = self.listing.take() {
            let now = Instant::now();
            (self.last_key, self.next_listing) =
                (listing.after, now + LIST_INTERVAL * page.unsorted_requests.unwrap_or(1));
            if listing.is_full {
                self.next_full_listing = now + LIST_INTERVAL * listing.pages;
                self.blocked.retain(|_, blocked| std::mem::take(&mut blocked.is_listed));
            }
        }
        Ok(page.files.into_iter().filter_map(|object| self.enqueue(object, checkpoints)).collect())
    }

    fn enqueue(&mut self, object: Object, checkpoints: &Checkpoints) -> Option<(String, Checkpoint)> {
        let name = self.name(&object);
        let known = checkpoints.get(&name).cloned().unwrap_or_default();
        let etag = known.state().map(|state| state.trim_end_matches(PARTIAL).trim_end_matches(FINISHED));
        let update = match known.request() {
            Some(Seek::Position(position)) => Some(Checkpoint::at(position)),
            Some(Seek::Earliest) => Some(Checkpoint::at(0)),
            Some(Seek::Latest) => {
                self.ends.insert(name.clone(), known.position);
                Some(Checkpoint { position: known.position, mark: Some(format!("{}{FINISHED}", object.etag)) })
            }
            _ if etag.is_none_or(|etag| etag == object.etag) => None,
            _ if self.context.restarts_on_replace() || known.position == 0 => Some(Checkpoint::at(0)),
            _ => {
                let what = format!(
                    "object {name} was replaced after it had been read. Set option \"on_replace\" to \"restart\" to read it again"
                );
                self.blocked.insert(
                    name,
                    Blocked { etag: None, backoff: None, trouble: Trouble::failing(what), is_listed: true },
                );
                return None;
            }
        };
        if !covers(update.as_ref().unwrap_or(&known), &object) {
            self.queue.push_back(object);
        }
        update.map(|update| (name, update))
    }

    fn open(&self, version: &Arc<Version>, checkpoints: &Checkpoints) -> io::Result<Cursor> {
        let (name, content) = (self.name(&version.object), Content::new(version.clone())?);
        let suffix = if cursor::is_plain_text(&self.context, &content) { "" } else { PARTIAL };
        let mark = format!("{}{suffix}", version.object.etag);
        let from = checkpoints.get(&name).cloned().unwrap_or_default();
        Cursor::open(&self.context, &name, &content, &from, true, Rc::new(move |_, _| mark.clone()))
    }

    /// Reads from the current or the next object. False if there is none.
    fn read_next(&mut self, batch: &mut Batch, checkpoints: &Checkpoints) -> bool {
        let (cursor, version) = if let Some((cursor, version)) = self.current.take() {
            (Ok(cursor), version)
        } else {
            let Some(object) = self.queue.pop_front() else { return false };
            let name = self.name(&object);
            if let Some(blocked) =
                self.blocked.remove(&name).filter(|blocked| blocked.etag.as_ref() == Some(&object.etag))
                && !blocked.backoff.is_some_and(Backoff::is_over)
            {
                self.blocked.insert(name, Blocked { is_listed: true, ..blocked });
                return true;
            }
            self.ends.insert(name, object.bytes as i64);
            let version = Arc::new(Version::new(self.dataset.objects.clone(), object, self.context.format));
            (self.open(&version, checkpoints), version)
        };
        let result = cursor.and_then(|mut cursor| {
            let progress = cursor.read(batch);
            self.ends.insert(cursor.name.clone(), cursor.end(&progress));
            // A decoder may take a failed request for the end of its input.
            let is_finished = matches!(progress, Ok(Progress::Finished)) && version.fault.get().is_none();
            self.delivered.push(Delivered { object: version.object.clone(), position: cursor.position, is_finished });
            self.current = (progress? == Progress::More).then(|| (cursor, Arc::clone(&version)));
            Ok(())
        });
        if let Err(error) = result {
            self.fail(&version, &error);
        }
        true
    }

    fn fail(&mut self, version: &Version, error: &io::Error) {
        let name = self.name(&version.object);
        let (etag, trouble) = match version.fault.get() {
            Some(Fault::Replaced { .. } | Fault::Gone { .. }) => return self.next_full_listing = Instant::now(),
            Some(fault) if fault.is_transient() => {
                // Retried first, which preserves the order of objects.
                self.delivered.retain(|delivered| delivered.object.key != version.object.key);
                self.queue.push_front(version.object.clone());
                return self.suspend(fault);
            }
            Some(fault) => (None, explain(fault).what),
            None => (Some(version.object.etag.clone()), error.to_string()),
        };
        let trouble = Trouble::failing(format!("object {name}: {trouble}"));
        self.blocked.insert(name, Blocked { etag, backoff: Backoff::after(error), trouble, is_listed: true });
    }

    fn fail_listing(&mut self, problem: &Problem) {
        match problem {
            Problem::Store(fault) => self.suspend(fault),
            Problem::Managed(table) => {
                (self.outage, self.next_listing) =
                    (Some(Trouble::managed(table)), Instant::now() + TABLE_CHECK_INTERVAL);
            }
        }
    }

    fn suspend(&mut self, fault: &Fault) {
        (self.outage, self.next_listing) = (Some(explain(fault)), Instant::now() + LIST_INTERVAL);
    }
}

impl Source for Bucket {
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Polled, Trouble> {
        let (mut updates, mut batch, started) = (self.settle(checkpoints), Batch::default(), Instant::now());
        self.outage.take_if(|_| started >= self.next_listing);
        while updates.is_empty() && self.outage.is_none() && !batch.is_full() {
            if started.elapsed() >= MAX_BATCH_TIME || self.delivered.len() >= MAX_FILES_PER_BATCH {
                break;
            } else if self.read_next(&mut batch, checkpoints) {
                continue;
            } else if !self.delivered.is_empty() || started < self.next_listing {
                break;
            }
            updates = self.list(checkpoints).inspect_err(|problem| self.fail_listing(problem)).unwrap_or_default();
        }
        match &self.outage {
            _ if !batch.is_empty() => Ok(Polled::Batch(batch)),
            Some(trouble) if updates.is_empty() => Err(trouble.clone()),
            None if updates.is_empty() && self.listing.is_none() => Ok(Polled::Nothing),
            _ => Ok(Polled::Checkpoints(updates)),
        }
    }

    fn pause(&self) -> Duration {
        self.next_listing.saturating_duration_since(Instant::now())
    }

    fn block(&mut self, origin: &str, trouble: Trouble) {
        let object =
            self.delivered.iter().map(|delivered| &delivered.object).find(|object| self.name(object) == origin);
        let etag = object.map(|object| object.etag.clone());
        self.blocked.insert(origin.into(), Blocked { etag, backoff: None, trouble, is_listed: true });
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::summarize(self.blocked.values().map(|blocked| &blocked.trouble))
    }

    fn take_ends(&mut self) -> Vec<(String, i64)> {
        self.ends.drain().collect()
    }
}

/// Whether a checkpoint is at the end of this version of an object.
fn covers(checkpoint: &Checkpoint, object: &Object) -> bool {
    match checkpoint.state().and_then(|state| state.strip_prefix(object.etag.as_str())) {
        Some("") => checkpoint.position as u64 >= object.bytes,
        suffix => suffix == Some(FINISHED),
    }
}

fn explain(fault: &Fault) -> Trouble {
    Trouble { what: format!("{} {}", fault.detail(), fault.hint()), waiting: fault.is_transient() }
}
