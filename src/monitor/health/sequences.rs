//! The health check `sequence`. Each node checks its own copy of a shared sequence, which runs out independently of the others.

use super::{HealthRow, Status, rows};
use crate::pg::access::row_scan;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, server, spi};

/// Whether a sequence has its counter on another node, which checks it.
pub static IS_REMOTE: std::sync::OnceLock<fn(Oid) -> bool> = std::sync::OnceLock::new();

const WARN_PERCENT: i128 = 90;
const MAX_ROWS: usize = 100;

/// A row of `sequence_limits.sql`.
struct Sequence {
    oid: Oid,
    name: String,
    increment: i128,
    origin: i128,
    limit: i128,
    limited_by: String,
    hint: String,
}

pub fn check(found: &mut Vec<HealthRow>) {
    // A standby sees only the values that its primary has logged ahead.
    if !server::in_recovery() {
        found.extend(
            rows(include_str!("sequence_limits.sql"), Sequence::parse)
                .into_iter()
                .filter(|sequence| IS_REMOTE.get().is_none_or(|is_remote| !is_remote(sequence.oid)))
                .filter_map(Sequence::finding)
                .take(MAX_ROWS),
        );
    }
}

impl Sequence {
    fn parse(row: &spi::Row) -> Option<Self> {
        let number = |column| i128::from(row.value::<i64>(column));
        Some(Self {
            oid: row.get(1)?,
            name: row.value(2),
            increment: number(3),
            origin: number(4),
            limit: number(5),
            limited_by: row.value(6),
            hint: row.value(7),
        })
    }

    /// `None` if the sequence is locked or dropped. `pg_sequence_last_value` would wait for locks, and is NULL after a RESTART.
    fn next_value(&self) -> Option<i128> {
        let (open, mut next) = (OpenRel::try_table(self.oid, LockMode::AccessShare)?, None);
        let scanned = row_scan::for_each_row(open.rel(), Snap::any(), None, |values, _| {
            let [last_value, _log_count, is_called] = values else { return Err(()) };
            next =
                Some(i128::from(last_value.value() as i64) + if is_called.value() != 0 { self.increment } else { 0 });
            Ok(())
        });
        scanned.ok().and(next)
    }

    fn finding(self) -> Option<HealthRow> {
        let next = subtransaction::probe(|| self.next_value()).ok()??;
        let Self { name, increment, origin, limit, limited_by, hint, .. } = self;
        // Any role sees the row, so it has no exact position.
        let (status, state) = if (next - limit) * increment.signum() > 0 {
            (Status::Fail, "is exhausted".into())
        } else {
            let percent =
                ((next - origin) * 100).checked_div(limit - origin).filter(|percent| *percent >= WARN_PERCENT)?;
            (Status::Warn, format!("has used {percent}% of its range"))
        };
        let detail =
            format!("The sequence {state}. It advances by {increment}, and {limited_by} limits it to {limit}.");
        Some(HealthRow::new("sequence", status, detail).object(format!("sequence {name}")).hint(hint))
    }
}
