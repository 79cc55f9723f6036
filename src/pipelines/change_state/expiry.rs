//! Bounds the state: an entry is deleted once its key has not changed for `order_window`.

use super::{Entries, Entry, KeyState, StreamState, decode, pairs};
use crate::pg::server;
use crate::pipelines::catalog;
use crate::pipelines::source::Checkpoints;
use orochi_formats::change::Version;
use orochi_formats::options::{OptionError, Options};
use std::time::{Duration, Instant};

const DEFAULT_WINDOW: &str = "7 days";
const WINDOW_SECONDS: std::ops::RangeInclusive<f64> = 1.0..=100.0 * 366.0 * 86_400.0;
/// The longest pause between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// The entries that one step examines.
const STEP_ROWS: i32 = 50_000;

/// Option `order_window`. Needs a transaction.
pub fn window(options: &Options) -> Duration {
    let text = options.text("order_window").unwrap_or(DEFAULT_WINDOW);
    let seconds = catalog::query("SELECT date_part('epoch', $1::interval)", &[text.into()], |row| row.get(1)).pop();
    Duration::from_secs_f64(seconds.flatten().filter(|seconds| WINDOW_SECONDS.contains(seconds)).unwrap_or_else(|| {
        let what = "invalid value for option \"order_window\"".into();
        catalog::invalid(OptionError { what, hint: "Use an interval between 1 second and 100 years.".into() })
    }))
}

/// Sweeps a pipeline's entries in short transactions.
pub struct Expiry {
    /// The end of the last sweep or outage. A partition that has fallen behind gets one interval to catch up.
    paused_at: Instant,
    cursor: Vec<u8>,
}

impl Expiry {
    pub fn new() -> Self {
        Self { paused_at: Instant::now(), cursor: Vec::new() }
    }

    pub fn postpone(&mut self) {
        self.paused_at = Instant::now();
    }

    /// Needs a transaction.
    pub fn step(&mut self, pipeline: i64, options: &Options) {
        let window = window(options);
        if self.paused_at.elapsed() < window.min(SWEEP_INTERVAL) || !catalog::has_change_state() {
            return;
        }
        server::begin_writing();
        let next = "SELECT key, NULL::bytea FROM orochi_internal.pipeline_change_state WHERE pipeline_id = $1 AND key >= $2 ORDER BY key OFFSET $3 LIMIT 1";
        let end = pairs(next, &[pipeline.into(), self.cursor.clone().into(), STEP_ROWS.into()]).pop().map(|row| row.0);
        let delete = "DELETE FROM orochi_internal.pipeline_change_state
            WHERE pipeline_id = $1 AND key >= $2 AND key < $3 AND updated_at < now() - make_interval(secs => $4) RETURNING key, CASE WHEN key > $5 THEN value END";
        let limit = end.clone().unwrap_or(vec![StreamState::PREFIX]);
        let expired = pairs(
            delete,
            &[
                pipeline.into(),
                self.cursor.clone().into(),
                limit.into(),
                window.as_secs_f64().into(),
                vec![KeyState::PREFIX].into(),
            ],
        );
        let versions =
            expired.iter().filter(|row| !row.1.is_empty()).filter_map(|row| decode::<KeyState>(&row.1).versions.latest);
        let mut stream = Entries::<StreamState>::new(Some(pipeline));
        let horizon = &mut stream.get(&[]).horizon;
        *horizon = versions.chain(horizon.take()).max_by_key(|version: &Version| (version.sort_key(), version.offset));
        stream.store();
        catalog::advance(pipeline, &Checkpoints::new(), &[]);
        if end.is_none() {
            self.postpone();
        }
        self.cursor = end.unwrap_or_default();
    }
}
