//! Writes transformed rows to the target, and isolates the messages that it rejects.

mod arrival;
mod ordered;
mod schedule;
mod statements;
mod target;

pub use arrival::ArrivalOrder;
pub use ordered::{Event, OnAmbiguousNull, OnTruncate, Op, Policy};
pub use statements::to_json;
pub use target::Target;

use super::message::{INSUFFICIENT_PRIVILEGE, LoadError, Outcome, Scope};
use super::sys::feed;
use super::sys::row_feed::{self, Cell, RowBuffer};
use crate::pg::copy::Blame;
use ordered::Report;
use std::ops::Range;

/// COPY's blame can be wrong. With this many splits pending, the search bisects instead.
const MAX_GUIDED_SPLITS: usize = 6;

/// Rows to insert, upsert or delete, in the order of their messages.
pub struct Changes<'a> {
    target: &'a Target,
    pub rows: RowBuffer<'a>,
    deletes: Vec<bool>,
    /// One for each row, in upsert mode.
    pub events: Vec<Event>,
}

impl<'a> Changes<'a> {
    pub fn new(target: &'a Target) -> Self {
        Self { target, rows: RowBuffer::new(&target.columns), deletes: Vec::new(), events: Vec::new() }
    }

    /// Appends an empty row, and returns its index.
    #[inline]
    pub fn push(&mut self, is_delete: bool) -> usize {
        self.deletes.push(is_delete);
        self.rows.resize(self.deletes.len());
        self.deletes.len() - 1
    }

    pub fn truncate(&mut self, rows: usize) {
        self.deletes.truncate(rows);
        self.events.truncate(rows);
        self.rows.resize(self.deletes.len());
    }

    pub fn is_delete(&self, row: usize) -> bool {
        self.deletes[row]
    }

    pub fn is_truncate(&self, row: usize) -> bool {
        self.events.get(row).is_some_and(|event| event.op == Op::Truncate)
    }

    /// The columns for which a row has a value or an explicit NULL.
    fn present(&self, row: usize) -> Vec<usize> {
        let cells = self.rows.cells(row);
        (0..cells.len()).filter(|column| cells[*column] != Cell::Missing).collect()
    }
}

/// Writes the rows of all successful outcomes, and replaces those that the target rejects with their error.
///
/// Each attempt is a subtransaction. A failed one is split around the row that COPY blames, or else in half, and a message is
/// rejected only after it has failed alone. Attempts then shrink to the distance between errors, which keeps the total work linear.
/// Returns the positions of dead letters whose missing rows have arrived. After an `Err`, the transaction must be rolled back.
pub fn write(changes: &Changes, outcomes: &mut [Outcome], policy: Policy) -> Result<Vec<i64>, Box<LoadError>> {
    let with_rows =
        outcomes.iter().enumerate().filter_map(|(index, outcome)| Some((index, outcome.as_ref().ok()?.clone())));
    let messages: Vec<_> = with_rows.filter(|(_, rows)| !rows.is_empty()).collect();
    let (writer, mut unblocked) = (Writer::new(changes, policy), Vec::new());
    let (mut start, mut window, mut clean_since) = (0, messages.len(), 0);
    // The ends of the next attempts, the nearest last.
    let mut splits = Vec::new();
    while start < messages.len() {
        let split = splits.pop();
        let end = split.unwrap_or(messages.len().min(start + window));
        let rows = messages[start].1.start..messages[end - 1].1.end;
        let error = match writer.attempt(rows.clone(), split.is_some() && end - start == 1) {
            Ok(report) => {
                for (row, error) in report.rejected {
                    outcomes[messages[messages.partition_point(|(_, rows)| rows.end <= row)].0] = Err(error);
                }
                unblocked.extend(report.unblocked);
                window = window.max(2 * (end - start));
                start = end;
                continue;
            }
            Err(error) => error,
        };
        if error.scope != Scope::Message {
            return Err(error);
        }
        if end - start == 1 {
            outcomes[messages[start].0] = Err(error);
            window = (start - clean_since) * 3 / 2 + 1;
            (start, clean_since) = (end, end);
            splits.clear();
            continue;
        }
        let inner = match changes.rows.blame.get() {
            Blame::Row(row) if rows.contains(&row) && splits.len() < MAX_GUIDED_SPLITS => {
                let suspect = messages.partition_point(|(_, rows)| rows.end <= row);
                vec![suspect + 1, suspect]
            }
            _ => vec![start.midpoint(end)],
        };
        splits.push(end);
        splits.extend(inner.into_iter().filter(|split| start < *split && *split < end));
    }
    Ok(unblocked)
}

struct Writer<'a> {
    changes: &'a Changes<'a>,
    /// The number of each row's key; empty in insert mode, and with a policy.
    keys: Vec<usize>,
    /// Set if events must be ordered or completed first.
    policy: Option<Policy>,
    can_copy: bool,
    can_reorder: bool,
}

impl<'a> Writer<'a> {
    fn new(changes: &'a Changes<'a>, policy: Policy) -> Self {
        let target = changes.target;
        let is_special = |event: &Event| event.op == Op::Truncate || event.may_be_partial();
        let policy = (policy.is_ordered || changes.events.iter().any(is_special)).then_some(policy);
        let keys =
            if target.key.is_empty() || policy.is_some() { Vec::new() } else { changes.rows.key_numbers(&target.key) };
        let can_copy = target.key.is_empty() && feed::can_replace_insert(target.table());
        Self { changes, policy, can_copy, can_reorder: changes.events.len() > 1 && !target.is_order_sensitive(), keys }
    }

    fn attempt(&self, rows: Range<usize>, is_suspect: bool) -> Result<Report, Box<LoadError>> {
        let (changes, target) = (self.changes, self.changes.target);
        // The errors of INSERT name the user's table and constraint instead of a chunk's or a shard's.
        let copies = self.can_copy && !(is_suspect && target.table().is_partitioned());
        let mut current = rows.start;
        changes.rows.blame.take();
        let result = row_feed::isolated(|| {
            if copies {
                statements::copy(changes, rows);
                return Report::default();
            }
            let schedule = if self.can_reorder { schedule::by_key } else { schedule::in_order };
            if let Some(policy) = self.policy {
                return ordered::apply(changes, rows, policy, &|changes| {
                    let keys = changes.rows.key_numbers(&target.key);
                    schedule(changes, &keys, 0..keys.len()).iter().for_each(|rows| statements::execute(changes, rows));
                });
            }
            for statement in schedule(changes, &self.keys, rows) {
                current = statement[0];
                statements::execute(changes, &statement);
            }
            Report::default()
        });
        let error = match result {
            Ok(report) => return Ok(report),
            Err(failure) => Box::<LoadError>::from(failure),
        };
        let is_policy_violation = || target.is_denied_by_policy(&changes.present(current), changes.is_delete(current));
        let scope = match error.scope {
            Scope::Message if changes.rows.blame.get() == Blame::Default => Scope::Pipeline,
            _ if error.sqlstate == INSUFFICIENT_PRIVILEGE && is_policy_violation() => Scope::Message,
            scope => scope,
        };
        Err(error.with_scope(scope))
    }
}
