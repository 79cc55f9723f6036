//! Runs the query of a COPY TO. A table is read by a query too, which applies privileges, policies and distribution.

use super::Statement;
use super::whole_numbers::is_whole;
use crate::error::OrochiError;
use crate::executor::receiver::Receiver;
use crate::executor::values::{attributes, fetch_columns};
use crate::node::Ref;
use crate::pg_sys::{self, Datum, NodeTag, Oid};
use crate::types::encoding;
use crate::{Rel, compat};
use std::ptr::null_mut;

/// A column of a result, or a field of a composite type.
pub struct OutputColumn {
    /// In UTF-8.
    pub name: String,
    pub kind: Oid,
    pub typmod: i32,
    /// As declared for an array, or 0.
    pub dimensions: usize,
    /// Whether the query proves that it is an integer of at most 38 digits.
    pub is_whole: bool,
}

impl OutputColumn {
    pub fn of(attribute: &pg_sys::FormData_pg_attribute) -> Self {
        Self {
            name: encoding::utf8_name(attribute),
            kind: attribute.atttypid,
            typmod: attribute.atttypmod,
            dimensions: attribute.attndims as usize,
            is_whole: false,
        }
    }
}

/// A started query, whose privileges have been checked.
pub struct Query {
    pub table: Option<Oid>,
    pub columns: Vec<OutputColumn>,
    raw: *mut pg_sys::QueryDesc,
}

impl Query {
    /// `planned` contains the statement, which is a COPY TO.
    pub fn start(statement: &Statement, planned: &pg_sys::PlannedStmt) -> Result<Self, OrochiError> {
        let (given, text) = (statement.get().query, statement.text().as_ptr());
        let table = given.is_null().then(|| statement.open_to_read().unwrap_or_else(|| statement.raise_refusal()));
        // SAFETY: the steps of `BeginCopyTo`, on a copy of the raw query. The result has a column for each visible target entry.
        unsafe {
            let stmt = table
                .as_ref()
                .map_or_else(|| pg_sys::copyObjectImpl(given.cast()).cast(), |open| select_from(statement, open.rel()));
            let mut raw = pg_sys::RawStmt {
                type_: NodeTag::T_RawStmt,
                stmt,
                stmt_location: planned.stmt_location,
                stmt_len: planned.stmt_len,
            };
            let rewritten = pg_sys::pg_analyze_and_rewrite_fixedparams(&mut raw, text, std::ptr::null(), 0, null_mut());
            let unsupported = |what: &str| Err(OrochiError::Unsupported { what: what.into(), hint: None });
            let [query] = compat::pointers::<pg_sys::Query>(rewritten)[..] else {
                return unsupported("rules that add or remove statements are not supported for COPY");
            };
            let targets = match (*query).commandType {
                pg_sys::CmdType::CMD_SELECT => (*query).targetList,
                pg_sys::CmdType::CMD_UTILITY => {
                    return unsupported("COPY query must not be SELECT INTO or a utility command");
                }
                _ if (*query).returningList.is_null() => return unsupported("COPY query must have a RETURNING clause"),
                _ => (*query).returningList,
            };
            let origins: Vec<_> = compat::pointers(targets)
                .into_iter()
                .map(|entry| (declared_dimensions(&*entry), is_whole(Ref::of(entry).node(), &[Ref::of(query)])))
                .collect();
            let plan = pg_sys::pg_plan_query(query, text, pg_sys::CURSOR_OPT_PARALLEL_OK as i32, null_mut());
            let table = table.map(|open| open.rel().oid());

            pg_sys::PushCopiedSnapshot(pg_sys::GetActiveSnapshot());
            pg_sys::UpdateActiveSnapshotCommandId();
            let (snapshot, nowhere) = (pg_sys::GetActiveSnapshot(), pg_sys::None_Receiver);
            let raw = pg_sys::CreateQueryDesc(plan, text, snapshot, null_mut(), nowhere, null_mut(), null_mut(), 0);
            pg_sys::ExecutorStart(raw, 0);
            let columns = attributes((*raw).tupDesc).iter().zip(origins);
            let columns = columns.map(|(attribute, (dimensions, is_whole))| OutputColumn {
                dimensions,
                is_whole,
                ..OutputColumn::of(attribute)
            });
            Ok(Self { table, columns: columns.collect(), raw })
        }
    }

    /// Passes the values and NULL flags of each row to `each`.
    pub fn run(self, mut each: impl FnMut(&[Datum], &[bool])) {
        let count = self.columns.len();
        // SAFETY: the executor passes slots with the result's columns, and the receiver outlives the query.
        unsafe {
            let mut receive = |slot: *mut pg_sys::TupleTableSlot| {
                fetch_columns(slot, count);
                each(
                    std::slice::from_raw_parts((*slot).tts_values, count),
                    std::slice::from_raw_parts((*slot).tts_isnull, count),
                );
            };
            let mut receiver = Receiver::new(&mut receive);
            (*self.raw).dest = (&raw mut receiver).cast();
            compat::run_executor(self.raw);
            pg_sys::ExecutorFinish(self.raw);
            pg_sys::ExecutorEnd(self.raw);
            pg_sys::FreeQueryDesc(self.raw);
            pg_sys::PopActiveSnapshot();
        }
    }
}

/// As in PostgreSQL's COPY, inheritance children and generated columns are left out.
fn select_from(statement: &Statement, table: Rel) -> *mut pg_sys::Node {
    // SAFETY: builds a raw parse tree from names that the open table has.
    unsafe {
        let targets = statement.columns(table).into_iter().map(|number| {
            let fields = compat::list([pg_sys::makeString(pg_sys::get_attname(table.oid(), number, false))]);
            let val = Ref::alloc(pg_sys::ColumnRef { type_: NodeTag::T_ColumnRef, fields, location: -1 }).raw().cast();
            Ref::alloc(pg_sys::ResTarget { type_: NodeTag::T_ResTarget, val, location: -1, ..Default::default() }).raw()
        });
        let from =
            pg_sys::makeRangeVar(pg_sys::get_namespace_name(table.schema()), pg_sys::get_rel_name(table.oid()), -1);
        (*from).inh = table.is_partitioned();
        let select = pg_sys::SelectStmt {
            type_: NodeTag::T_SelectStmt,
            targetList: compat::list(targets),
            fromClause: compat::list([from]),
            ..Default::default()
        };
        Ref::alloc(select).raw().cast()
    }
}

fn declared_dimensions(entry: &pg_sys::TargetEntry) -> usize {
    // SAFETY: the tuple is a row of pg_attribute, and is read before it is released.
    unsafe {
        let tuple = pg_sys::SearchSysCacheAttNum(entry.resorigtbl, entry.resorigcol);
        if tuple.is_null() {
            return 0;
        }
        let dimensions = (*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_attribute>(tuple)).attndims;
        pg_sys::ReleaseSysCache(tuple);
        dimensions as usize
    }
}
