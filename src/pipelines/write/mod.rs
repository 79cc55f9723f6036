//! Writes transformed rows to the target, and isolates the messages that it rejects.

mod schedule;
mod statements;
mod target;

pub use statements::to_json;
pub use target::Target;

use super::message::{INSUFFICIENT_PRIVILEGE, LoadError, Outcome, Scope};
use crate::pg::copy;
use crate::pg::executor::row_feed::{self, Blame, Cell, RowBuffer};
use std::ops::Range;

/// COPY's blame can be wrong. With this many splits pending, the search bisects instead.
const MAX_GUIDED_SPLITS: usize = 6;

/// Rows to insert, upsert or delete, in the order of their messages.
pub struct Changes<'a> {
    target: &'a Target,
    pub rows: RowBuffer<'a>,
    deletes: Vec<bool>,
}

impl<'a> Changes<'a> {
    pub fn new(target: &'a Target) -> Self {
        Self { target, rows: RowBuffer::new(&target.columns), deletes: Vec::new() }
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
        self.rows.resize(self.deletes.len());
    }

    pub fn is_delete(&self, row: usize) -> bool {
        self.deletes[row]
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
/// After an `Err`, the transaction must be rolled back.
pub fn write(changes: &Changes, outcomes: &mut [Outcome]) -> Result<(), Box<LoadError>> {
    let with_rows =
        outcomes.iter().enumerate().filter_map(|(index, outcome)| Some((index, outcome.as_ref().ok()?.clone())));
    let messages: Vec<_> = with_rows.filter(|(_, rows)| !rows.is_empty()).collect();
    let writer = Writer::new(changes);
    let (mut start, mut window, mut clean_since) = (0, messages.len(), 0);
    // The ends of the next attempts, the nearest last.
    let mut splits = Vec::new();
    while start < messages.len() {
        let split = splits.pop();
        let end = split.unwrap_or(messages.len().min(start + window));
        let rows = messages[start].1.start..messages[end - 1].1.end;
        let Err(error) = writer.attempt(rows.clone(), split.is_some() && end - start == 1) else {
            window = window.max(2 * (end - start));
            start = end;
            continue;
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
    Ok(())
}

struct Writer<'a> {
    changes: &'a Changes<'a>,
    /// The number of each row's key; empty in insert mode.
    keys: Vec<usize>,
    can_copy: bool,
    can_reorder: bool,
}

impl<'a> Writer<'a> {
    fn new(changes: &'a Changes<'a>) -> Self {
        let target = changes.target;
        let keys = if target.key.is_empty() { Vec::new() } else { changes.rows.key_numbers(&target.key) };
        let can_copy = target.key.is_empty() && copy::can_replace_insert(target.table());
        Self { changes, can_copy, can_reorder: keys.len() > 1 && !target.is_order_sensitive(), keys }
    }

    fn attempt(&self, rows: Range<usize>, is_suspect: bool) -> Result<(), Box<LoadError>> {
        let (changes, target) = (self.changes, self.changes.target);
        // The errors of INSERT name the user's table and constraint instead of a chunk's or a shard's.
        let copies = self.can_copy && !(is_suspect && target.table().is_partitioned());
        let mut current = rows.start;
        changes.rows.blame.take();
        let result = row_feed::isolated(|| {
            if copies {
                return statements::copy(changes, rows);
            }
            let schedule = if self.can_reorder { schedule::by_key } else { schedule::in_order };
            for statement in schedule(changes, &self.keys, rows) {
                current = statement[0];
                statements::execute(changes, &statement);
            }
        });
        let Err(error) = result.map_err(Box::<LoadError>::from) else { return Ok(()) };
        let is_policy_violation = || target.is_denied_by_policy(&changes.present(current), changes.is_delete(current));
        let scope = match error.scope {
            Scope::Message if changes.rows.blame.get() == Blame::Default => Scope::Pipeline,
            _ if error.sqlstate == INSUFFICIENT_PRIVILEGE && is_policy_violation() => Scope::Message,
            scope => scope,
        };
        Err(error.with_scope(scope))
    }
}
