//! Rows in memory as the input of a COPY.

use super::{CopyInput, Load, Router, Statement};
use crate::pg::executor::row_feed::{Blame, Cell, RowBuffer};
use crate::pg::{Rel, check_for_interrupts, compat, pg_sys};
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
    table: Rel,
    buffer: &'a RowBuffer<'a>,
    next: std::cell::Cell<usize>,
    end: usize,
    /// For each column of the buffer; null where no default is needed.
    defaults: Vec<*mut pg_sys::ExprState>,
    pub(super) has_volatile_defaults: bool,
}

impl<'a> Feed<'a> {
    /// `buffer` must have the table's insertable columns, and the table must be locked for writing.
    pub fn new(table: Rel, buffer: &'a RowBuffer<'a>, rows: Range<usize>) -> Self {
        let (mut defaults, mut has_volatile_defaults) = (Vec::new(), false);
        buffer.blame.set(Blame::Default);
        for (index, column) in buffer.columns().iter().enumerate() {
            assert!(table.column_type(column.number) == column.kind.oid, "row type does not match the COPY target");
            let needed = column.default.filter(|_| rows.clone().any(|row| buffer.cells(row)[index] == Cell::Missing));
            // SAFETY: prepares a default expression as BeginCopyFrom does.
            defaults.push(needed.map_or(std::ptr::null_mut(), |default| unsafe {
                let planned = pg_sys::expression_planner(default.raw());
                has_volatile_defaults |= pg_sys::contain_volatile_functions_not_nextval(planned.cast());
                pg_sys::ExecInitExpr(super::defaults::rewritten(planned).unwrap_or(planned), std::ptr::null_mut())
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
            let statement = Statement::with_feed(&raw mut raw, self);
            if delegate(&statement) {
                return;
            }
            let columns = statement.columns(table);
            let parse = statement.parse_state(table, &columns);
            let mut input = CopyInput::begin(&statement, table, &parse, columns.len());
            let mut load = Load::begin(table, &parse, statement.command(), !self.has_volatile_defaults);
            let mut router = table.is_partitioned().then(|| router(&load));
            while load.read(&mut input) {
                check_for_interrupts();
                match &mut router {
                    Some(router) => router.store(&mut load, &mut input),
                    None => load.store_unrouted(&mut input),
                }
            }
            load.forget_batches(&mut input);
            load.end(router.map(Router::end));
            input.end();
        }
    }

    pub(super) fn table(&self) -> Rel {
        self.table
    }

    /// The index and size of the current row.
    pub(super) fn position(&self) -> (u64, usize) {
        match self.buffer.blame.get() {
            Blame::Row(row) => (row as u64, self.buffer.row_bytes(row)),
            _ => (0, 0),
        }
    }

    pub(super) fn blame(&self, blame: Blame) -> Blame {
        self.buffer.blame.replace(blame)
    }

    /// Fills in the values of the next row; false at the end.
    ///
    /// # Safety
    /// `slot` must be an empty slot of the table, and `context` an expression context.
    #[inline]
    pub(super) unsafe fn next(&self, context: *mut pg_sys::ExprContext, slot: *mut pg_sys::TupleTableSlot) -> bool {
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
