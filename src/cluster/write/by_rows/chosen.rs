//! Finding the rows that a statement concerns, and what they are to become: by a SELECT of the same tables and conditions.

use super::fetched::{self, Fetched};
use super::places::Places;
use crate::cluster::map::NodeId;
use crate::cluster::write::checks::refused;
use crate::cluster::write::subquery;
use crate::cluster::write::target::Target;
use crate::pg::Rel;
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::row_queue::RowQueue;
use crate::pg::values::{attributes, fetch_columns, pointed_bytes};
use pgrx::pg_sys::{self, CmdType, List, Node, NodeTag, Oid, ParamListInfo, Query, TargetEntry, TupleTableSlot, Var};
use std::collections::HashSet;
use std::ffi::c_void;

/// What is computed for each row.
pub struct Columns {
    /// What names a row among those of its node, as columns of the first table, and the operators that compare them.
    pub identity: Vec<(*mut Var, Oid)>,
    /// The statement sets such a column.
    pub sets_identity: bool,
    /// Expressions of the statement: these columns, the new values, and what it returns of other tables.
    pub values: Vec<*mut Node>,
    /// What it returns, of the first table and of the values as a second one.
    pub returned: *mut List,
}

impl Columns {
    /// # Safety
    /// `statement` must be an analysed UPDATE or DELETE of the table.
    pub unsafe fn of(statement: *mut Query, table: Rel, target: &Target) -> Result<Self, OrochiError> {
        // SAFETY: the caller's promise; the table is open, and types of keys have an equality.
        unsafe {
            let names = if target.is_reference() { primary_key(table)? } else { fetched::PLACE.to_vec() };
            let column = |relation, (number, kind): (i16, Oid)| {
                let own = usize::try_from(number - 1).ok().map(|place| &attributes(table.desc())[place]);
                let (modifier, collation) =
                    own.map_or((-1, pg_sys::InvalidOid), |own| (own.atttypmod, own.attcollation));
                pg_sys::makeVar(relation, number, kind, modifier, collation, 0)
            };
            let equals = |kind| (*pg_sys::lookup_type_cache(kind, pg_sys::TYPECACHE_EQ_OPR as i32)).eq_opr;
            let set = pointers::<TargetEntry>((*statement).targetList).into_iter().filter(|entry| !(**entry).resjunk);
            let set: Vec<_> = set.collect();
            let own = names.iter().map(|name| column((*statement).resultRelation, *name).cast());
            let mut values: Vec<*mut Node> = own.chain(set.iter().map(|entry| (**entry).expr.cast())).collect();
            let mut others = Others { table: (*statement).resultRelation, depth: 0, values: &mut values };
            Ok(Self {
                returned: of_two_tables((*statement).returningList.cast(), (&raw mut others).cast()).cast(),
                identity: names.iter().map(|name| (column(1, *name), equals(name.1))).collect(),
                sets_identity: set.iter().any(|entry| names.iter().any(|(number, _)| *number == (**entry).resno)),
                values,
            })
        }
    }

    /// A value, as a column of the second table.
    ///
    /// # Safety
    /// Within the transaction of the statement, here and below.
    pub unsafe fn value(&self, place: usize) -> *mut Var {
        // SAFETY: the caller's promise.
        unsafe { column_like(self.values[place], place, 0) }
    }

    /// A row of the values' types.
    ///
    /// # Safety
    /// As above.
    pub unsafe fn nulls(&self) -> *mut List {
        // SAFETY: the caller's promise.
        unsafe {
            list(self.values.iter().map(|value| {
                pg_sys::makeNullConst(
                    pg_sys::exprType(*value),
                    pg_sys::exprTypmod(*value),
                    pg_sys::exprCollation(*value),
                )
            }))
        }
    }
}

unsafe fn column_like(value: *mut Node, place: usize, depth: u32) -> *mut Var {
    // SAFETY: `value` is an expression.
    unsafe {
        let (kind, modifier) = (pg_sys::exprType(value), pg_sys::exprTypmod(value));
        pg_sys::makeVar(2, place as i16 + 1, kind, modifier, pg_sys::exprCollation(value), depth)
    }
}

/// Numbers and types of the columns by which nodes know a row of a reference table: it lies in another place on each.
fn primary_key(table: Rel) -> Result<Vec<(i16, Oid)>, OrochiError> {
    let key = table.primary_key();
    if key.is_empty() {
        let what = "is a reference table without a primary key, which such a statement cannot change";
        return Err(refused(table.oid(), what, "Add a primary key, or compute the values first."));
    }
    Ok(key.into_iter().map(|number| (number, table.column_type(number))).collect())
}

/// Which table is written to, and where columns of others go.
struct Others<'a> {
    table: i32,
    depth: u32,
    values: &'a mut Vec<*mut Node>,
}

/// A copy of an expression in which the written table is the first, and columns of others are those of the second.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn of_two_tables(node: *mut Node, context: *mut c_void) -> *mut Node {
    if node.is_null() {
        return node;
    }
    // SAFETY: the mutators pass valid nodes, and the context that they were given.
    unsafe {
        let others = &mut *context.cast::<Others>();
        match (*node).type_ {
            NodeTag::T_Query => {
                others.depth += 1;
                let query = compat::mutate_query(node.cast(), of_two_tables, context);
                (*context.cast::<Others>()).depth -= 1;
                query.cast()
            }
            NodeTag::T_Var if (*node.cast::<Var>()).varlevelsup == others.depth => {
                let column = pg_sys::copyObjectImpl(node.cast()).cast::<Var>();
                if (*column).varno == others.table {
                    ((*column).varno, (*column).varnosyn, (*column).varattnosyn) = (1, 1, (*column).varattno);
                    return column.cast();
                }
                (*column).varlevelsup = 0;
                others.values.push(column.cast());
                column_like(node, others.values.len() - 1, others.depth).cast()
            }
            _ => compat::mutate_expression(node, of_two_tables, context),
        }
    }
}

/// The rows that a statement concerns, each once, with their values.
#[derive(Default)]
pub struct Chosen {
    rows: Option<RowQueue>,
    /// Of the rows of a distributed table, in their order.
    pub places: Places,
    given: usize,
}

impl Chosen {
    /// Looks for them as things are now.
    ///
    /// # Safety
    /// `statement` must be what the columns are of, with its constants filled in.
    pub unsafe fn find(
        statement: *mut Query,
        table: Rel,
        target: &Target,
        columns: &Columns,
        parameters: ParamListInfo,
    ) -> Result<Self, OrochiError> {
        // SAFETY: the caller's promise; the snapshot is there until the query has ended.
        unsafe {
            let mut query = select(statement, columns);
            let mut fetched = None;
            if !target.is_reference() {
                let rows = fetched.insert(Fetched::from_nodes(statement, query, table, target)?);
                query = rows.put_into(query, (*statement).resultRelation, table);
            }
            let environment = fetched.as_ref().map_or(std::ptr::null_mut(), |rows| rows.environment());
            let (mut chosen, mut keys, memory) = (Self::default(), HashSet::new(), pg_sys::CurrentMemoryContext);
            // The statement's own is older than the locks that it has waited for.
            pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
            subquery::each_row(query, parameters, environment, |slot| {
                fetch_columns(slot, (*(*slot).tts_tupleDescriptor).natts as usize);
                let value = |place: usize| *(*slot).tts_values.add(place);
                let is_new = match target.is_reference() {
                    true => keys.insert(key_of(slot, columns.identity.len())),
                    false => chosen.places.add(value(columns.values.len()), value(0), value(1)),
                };
                if is_new {
                    chosen.rows.get_or_insert_with(|| RowQueue::new(slot, memory)).push(slot);
                }
            });
            pg_sys::PopActiveSnapshot();
            fetched.into_iter().for_each(Fetched::end);
            Ok(chosen)
        }
    }

    /// The next row, and its node unless all have it.
    pub fn next(&mut self) -> Option<(*mut TupleTableSlot, Option<NodeId>)> {
        let slot = self.rows.as_mut()?.pop()?;
        self.given += 1;
        Some((slot, self.places.node(self.given - 1)))
    }

    pub fn end(self) {
        self.rows.into_iter().for_each(RowQueue::end);
    }
}

/// The bytes of a row's first columns, which are not null.
unsafe fn key_of(slot: *mut TupleTableSlot, columns: usize) -> Vec<Vec<u8>> {
    // SAFETY: the slot has these values.
    unsafe {
        let first = attributes((*slot).tts_tupleDescriptor).iter().take(columns).enumerate();
        let bytes = first.map(|(place, column)| match *(*slot).tts_values.add(place) {
            value if column.attbyval => value.value().to_ne_bytes().to_vec(),
            value => pointed_bytes(value, column.attlen).to_vec(),
        });
        bytes.collect()
    }
}

/// The SELECT of the values, behind which a distributed table has each row's node.
unsafe fn select(statement: *mut Query, columns: &Columns) -> *mut Query {
    // SAFETY: `statement` is analysed; the result is a copy.
    unsafe {
        let is_spread = (*columns.identity[0].0).varattno < 0;
        let node = is_spread.then(|| fetched::node_of((*statement).resultRelation).cast());
        // Subqueries that give several columns at once.
        let more = pointers::<TargetEntry>((*statement).targetList).into_iter().filter(|entry| (**entry).resjunk);
        let values = columns.values.iter().copied().chain(node).map(|value| (value.cast(), false));
        let all = values.chain(more.map(|entry| ((*entry).expr, true))).zip(1..);
        let name = c"value".as_ptr().cast_mut();
        let query = Query {
            commandType: CmdType::CMD_SELECT,
            resultRelation: 0,
            targetList: list(all.map(|((value, is_junk), place)| pg_sys::makeTargetEntry(value, place, name, is_junk))),
            returningList: std::ptr::null_mut(),
            withCheckOptions: std::ptr::null_mut(),
            hasModifyingCTE: false,
            ..*statement
        };
        pg_sys::copyObjectImpl((&raw const query).cast()).cast()
    }
}
