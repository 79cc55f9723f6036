//! The retention horizon of a mirror's target: the end of its last dropped chunk. The mirror ignores older rows.
//!
//! It is a label of the time column, so that dumps and other nodes have it.

use super::definition::TimeColumn;
use super::key::Kind;
use crate::cluster::ddl::call_propagation;
use crate::pg::Rel;
use crate::pg::catalog::label;
use crate::pg::pg_sys::Oid;
use crate::pg::types::text_io;

pub struct Horizon {
    pub column: String,
    column_type: Oid,
    kind: Kind,
    tick: i64,
}

impl Horizon {
    pub fn of(table: Rel) -> Option<Self> {
        let TimeColumn { number, kind, .. } = TimeColumn::of(table)?;
        let tick = label::get(table.oid(), number.into(), label::MIRROR)?.parse().ok()?;
        Some(Self { column: table.column_name(number), column_type: table.column_type(number), kind, tick })
    }

    /// The table must be locked exclusively.
    pub(super) fn advance(table: Rel, column: TimeColumn, tick: i64) {
        if Self::of(table).is_none_or(|horizon| horizon.tick < tick) {
            label::set(table.oid(), column.number.into(), label::MIRROR, Some(&tick.to_string()));
            call_propagation::share_labels(table.oid(), label::MIRROR);
        }
    }

    /// Removes it on this node.
    pub fn clear(table: Rel) {
        TimeColumn::of(table).into_iter().for_each(|it| label::set(table.oid(), it.number.into(), label::MIRROR, None));
    }

    pub fn literal(&self) -> String {
        self.kind.literal(self.tick)
    }

    /// Takes the text of a value of the time column.
    pub fn retains(&self, time: &str) -> bool {
        // SAFETY: the input function returns a value of the column's type.
        unsafe { self.kind.tick(text_io::input(self.column_type, time)) >= self.tick }
    }
}
