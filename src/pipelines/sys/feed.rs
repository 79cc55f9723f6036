//! Rows in memory as the input of a COPY.

use super::row_feed::{Cell, RowBuffer};
use crate::pg::copy::row_source::{RowSource, prepare_default};
use crate::pg::copy::{Blame, Load, Router, Statement};
use crate::pg::{Rel, compat, pg_sys};
use std::ops::Range;

/// Whether COPY does to a table what INSERT would, and the current user may insert into all its columns.
pub fn can_replace_insert(table: Rel) -> bool {
    // SAFETY: the table is open, and the rest is a catalog lookup.
    let (relation, form, privilege) = unsafe {
        let privilege =
            pg_sys::pg_class_aclcheck(table.oid(), pg_sys::GetUserId(), pg_sys::ACL_INSERT as pg_sys::AclMode);
        (&*table.raw(), &*(*table.raw()).rd_rel, privilege)
    };
    (form.relkind as u8 == pg_sys::RELKIND_RELATION || table.is_partitioned())
        && !form.relispartition
        && !table.is_temporary()
        && !table.has_policies()
        && relation.rd_rules.is_null()
        && privilege == pg_sys::AclResult::ACLCHECK_OK
}

/// A range of rows. Their indexes serve as line numbers.
pub struct Feed<'a> {
    table: Rel<'a>,
    buffer: &'a RowBuffer<'a>,
    next: std::cell::Cell<usize>,
    end: usize,
    /// For each column of the buffer; null where no default is needed.
    defaults: Vec<*mut pg_sys::ExprState>,
    has_volatile_defaults: bool,
}

impl<'a> Feed<'a> {
    /// `buffer` must have the table's insertable columns, and the table must be locked for writing.
    pub fn new(table: Rel<'a>, buffer: &'a RowBuffer<'a>, rows: Range<usize>) -> Self {
        let (mut defaults, mut has_volatile_defaults) = (Vec::new(), false);
        buffer.blame.set(Blame::Default);
        for (index, column) in buffer.columns().iter().enumerate() {
            assert!(table.column_type(column.number) == column.kind.oid, "row type does not match the COPY target");
            let needed = column.default.filter(|_| rows.clone().any(|row| buffer.cells(row)[index] == Cell::Missing));
            // SAFETY: prepares a default expression as BeginCopyFrom does.
            defaults.push(needed.map_or(std::ptr::null_mut(), |default| unsafe {
                prepare_default(default, table, &mut has_volatile_defaults)
            }));
        }
        buffer.blame.set(Blame::Unknown);
        Self { table, buffer, next: rows.start.into(), end: rows.end, defaults, has_volatile_defaults }
    }

    /// Copies the rows. `delegate` may execute the statement and return true; otherwise `router` routes the rows of a partitioned table.
    pub fn copy(&self, delegate: impl FnOnce(&Statement) -> bool, router: fn(&Load) -> Box<dyn Router>) {
        let (table, name) = (self.table, self.table.c_name());
        let given = self.buffer.columns().iter().zip(&self.defaults).filter(|(_, default)| default.is_null());
        // SAFETY: the table is open, and the statement, its parse state, the input and the load all end within this call.
        unsafe {
            let names =
                given.map(|(column, _)| pg_sys::makeString(pg_sys::get_attname(table.oid(), column.number, false)));
            let mut raw = pg_sys::CopyStmt {
                type_: pg_sys::NodeTag::T_CopyStmt,
                relation: pg_sys::makeRangeVar(
                    pg_sys::get_namespace_name(table.schema()),
                    name.as_ptr().cast_mut(),
                    -1,
                ),
                attlist: compat::list(names),
                is_from: true,
                ..Default::default()
            };
            let source: &dyn RowSource = self;
            let statement = Statement::new(&raw mut raw, c"".as_ptr(), std::ptr::null_mut()).with_feed(&source);
            if !delegate(&statement) {
                statement.load(table, router);
            }
        }
    }
}

impl RowSource for Feed<'_> {
    fn has_volatile_defaults(&self) -> bool {
        self.has_volatile_defaults
    }

    fn table(&self) -> Rel<'_> {
        self.table
    }

    fn position(&self) -> (u64, usize) {
        match self.buffer.blame.get() {
            Blame::Row(row) => (row as u64, self.buffer.row_bytes(row)),
            _ => (0, 0),
        }
    }

    fn blame(&self, blame: Blame) -> Blame {
        self.buffer.blame.replace(blame)
    }

    unsafe fn next(&self, context: *mut pg_sys::ExprContext, slot: *mut pg_sys::TupleTableSlot) -> bool {
        let row = self.next.get();
        if row == self.end {
            self.blame(Blame::Unknown);
            return false;
        }
        self.next.set(row + 1);
        // SAFETY: a slot has one value and one flag for each attribute.
        let (values, nulls) = unsafe {
            let count = (*(*slot).tts_tupleDescriptor).natts as usize;
            (
                std::slice::from_raw_parts_mut((*slot).tts_values, count),
                std::slice::from_raw_parts_mut((*slot).tts_isnull, count),
            )
        };
        nulls.fill(true);
        let cells = self.buffer.cells(row).iter().zip(self.buffer.datums(row));
        for ((column, default), (cell, datum)) in self.buffer.columns().iter().zip(&self.defaults).zip(cells) {
            let index = column.number as usize - 1;
            if *cell == Cell::Missing && !default.is_null() {
                self.blame(if column.is_default_null { Blame::Row(row) } else { Blame::Default });
                // SAFETY: `new` has initialized the expression, which reads no columns.
                values[index] = unsafe { pg_sys::ExecEvalExprSwitchContext(*default, context, &mut nulls[index]) };
            } else {
                (values[index], nulls[index]) = (*datum, *cell != Cell::Value);
            }
        }
        self.blame(Blame::Row(row));
        true
    }
}
