//! INCLUDE columns as a fixed-size payload, and the evaluation of a scan's quals on it.
//!
//! Each column has a status byte followed by its value. A value that does not fit is omitted, and its row is filtered after
//! the table fetch instead.

use super::scan_node::{Expression, ScanNode, is_repeatable};
use crate::pg::Rel;
use crate::pg::executor::values;
use crate::pg::index::build_scan::Row;
use crate::pg::node::{NodeRef, children};
use crate::pg::pg_sys::{self, Datum};

/// Space for a variable-length value with its 4-byte header; enough for a UUID as text.
const VARLENA_BYTES: usize = 43;
/// Size of the largest fixed-length value that is stored.
const MAX_BYTES: usize = 64;

const OMITTED: u8 = 0;
const NULL: u8 = 1;
const PRESENT: u8 = 2;

#[derive(Clone, Copy)]
struct Column {
    /// Attribute number in the table.
    number: i16,
    /// Position of the status byte in the payload.
    offset: usize,
    width: usize,
    type_length: i16,
    is_by_value: bool,
}

/// The payload format of an index with one key column.
pub struct Include<'r> {
    index: Rel<'r>,
    columns: Vec<Column>,
}

impl<'r> Include<'r> {
    pub fn of(index: Rel<'r>) -> Self {
        // SAFETY: an open index has a descriptor, and an entry in `indkey` for each of its attributes.
        let (attributes, numbers) = unsafe {
            let attributes = values::attributes(index.desc());
            (attributes, (*(*index.raw()).rd_index).indkey.values.as_slice(attributes.len()))
        };
        let mut end = 0;
        let columns = attributes.iter().zip(numbers).skip(1).map(|(attribute, &number)| {
            let width =
                usize::try_from(attribute.attlen).map_or(VARLENA_BYTES, |len| if len > MAX_BYTES { 0 } else { len });
            let offset = end;
            end += 1 + width;
            Column { number, offset, width, type_length: attribute.attlen, is_by_value: attribute.attbyval }
        });
        Self { index, columns: columns.collect() }
    }

    /// Size of a payload, a multiple of 4.
    pub fn bytes(&self) -> usize {
        self.columns.last().map_or(0, |last| (last.offset + 1 + last.width).next_multiple_of(4))
    }

    /// Writes a row's payload to the first [`Self::bytes`] bytes of `out`.
    pub fn encode(&self, row: &Row, out: &mut [u8]) {
        assert!(row.index.raw() == self.index.raw(), "the row belongs to another index");
        out[..self.bytes()].fill(0);
        for (column, (&datum, &is_null)) in self.columns.iter().zip(row.values.iter().zip(row.nulls).skip(1)) {
            if is_null {
                out[column.offset] = NULL;
                continue;
            }
            let word = datum.value().to_le_bytes();
            // SAFETY: the datum is not null and has the column's type, which determines how it is passed.
            let value = unsafe {
                match column.type_length {
                    _ if column.is_by_value => &word[..column.width],
                    -1 if pg_sys::toast_raw_datum_size(datum) > column.width => continue,
                    length => values::pointed_bytes(values::plain(datum, length), length),
                }
            };
            if value.len() <= column.width {
                out[column.offset] = PRESENT;
                out[column.offset + 1..][..value.len()].copy_from_slice(value);
            }
        }
    }
}

/// The quals of a scan that can be evaluated on a payload.
#[derive(Default)]
pub struct Filter(Option<ActiveFilter>);

struct ActiveFilter {
    node: ScanNode,
    quals: Vec<Expression>,
    /// The columns that the quals refer to, each with aligned space for its value.
    columns: Vec<(Column, [i64; MAX_BYTES / 8])>,
    /// A virtual row of the table, in which all other columns are null.
    slot: *mut pg_sys::TupleTableSlot,
    /// The results for short payloads. Filter columns usually have few distinct values.
    verdicts: hashbrown::HashMap<u128, bool>,
}

const MAX_CACHED_VERDICTS: usize = 1024;

impl Filter {
    pub fn new(node: ScanNode) -> Self {
        let mut columns = Include::of(node.index()).columns;
        if columns.is_empty() {
            return Self(None);
        }
        let refers_to = |qual: &NodeRef, test: &dyn Fn(i16) -> bool| {
            qual.contains(&mut |part| part.cast::<pg_sys::Var>().is_some_and(|var| test(var.varattno)))
        };
        let mut quals = node.quals();
        quals.retain(|qual| {
            let is_covered = !refers_to(qual, &|number| columns.iter().all(|column| column.number != number));
            is_covered && is_repeatable(*qual) && is_leakproof(*qual)
        });
        columns.retain(|column| quals.iter().any(|qual| refers_to(qual, &|number| number == column.number)));
        Self((!columns.is_empty()).then(|| ActiveFilter {
            node,
            verdicts: Default::default(),
            quals: quals.into_iter().map(|qual| node.compile(qual)).collect(),
            columns: columns.into_iter().map(|column| (column, Default::default())).collect(),
            // SAFETY: the slot is allocated in the running query's memory and tuple table, which release it.
            slot: unsafe {
                let (query, table) = (node.scan().ps.state, node.scan().ss_currentRelation);
                pgrx::PgMemoryContexts::For((*query).es_query_cxt).switch_to(|_| {
                    pg_sys::ExecInitNullTupleSlot(query, (*table).rd_att, &raw const pg_sys::TTSOpsVirtual)
                })
            },
        }))
    }

    pub fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// To be called when parameters may have changed.
    pub fn rescan(&mut self) {
        self.0.iter_mut().for_each(|filter| filter.verdicts.clear());
    }

    /// False if the row certainly fails the quals. May run an InitPlan, so no buffer lock may be held.
    pub fn passes(&mut self, payload: &[u8]) -> bool {
        let Some(filter) = &mut self.0 else { return true };
        let key = (payload.len() <= size_of::<u128>())
            .then(|| payload.iter().fold(0, |key, byte| key << 8 | u128::from(*byte)));
        let passes = key.and_then(|key| filter.verdicts.get(&key).copied()).unwrap_or_else(|| {
            let passes = filter.evaluate(payload);
            if let Some(key) = key.filter(|_| filter.verdicts.len() < MAX_CACHED_VERDICTS) {
                filter.verdicts.insert(key, passes);
            }
            passes
        });
        if !passes {
            filter.node.count_filtered();
        }
        passes
    }
}

impl ActiveFilter {
    fn evaluate(&mut self, payload: &[u8]) -> bool {
        let Self { quals, columns, slot, .. } = self;
        for (column, space) in columns {
            let status = payload[column.offset];
            if status == OMITTED {
                return true;
            }
            bytemuck::bytes_of_mut(space)[..column.width]
                .copy_from_slice(&payload[column.offset + 1..][..column.width]);
            let datum = if column.is_by_value {
                // Sign-extended, as by `fetch_att`.
                let unused = 64 - 8 * column.width;
                Datum::from(i64::from_le(space[0]) << unused >> unused)
            } else {
                Datum::from(space.as_ptr())
            };
            // SAFETY: an INCLUDE column is a user column of the table, for which the slot has an entry.
            unsafe {
                *(**slot).tts_values.add(column.number as usize - 1) = datum;
                *(**slot).tts_isnull.add(column.number as usize - 1) = status == NULL;
            }
        }
        // SAFETY: the loop has filled in every column that the quals refer to.
        quals.iter().all(|qual| unsafe { qual.holds(*slot) })
    }
}

/// Whether a qual can neither fail on a value nor reveal it. The index also holds rows that the query must not see.
fn is_leakproof(qual: NodeRef) -> bool {
    // These are not marked LEAKPROOF, but raise no error for any stored value.
    const COMPARISONS: [u32; 8] = [
        pg_sys::F_NUMERIC_EQ,
        pg_sys::F_NUMERIC_NE,
        pg_sys::F_NUMERIC_LT,
        pg_sys::F_NUMERIC_LE,
        pg_sys::F_NUMERIC_GT,
        pg_sys::F_NUMERIC_GE,
        pg_sys::F_ENUM_EQ,
        pg_sys::F_ENUM_NE,
    ];
    let operator = qual.cast::<pg_sys::OpExpr>().map(|call| (call.opfuncid, children!(call.args)));
    let list = || qual.cast::<pg_sys::ScalarArrayOpExpr>().map(|call| (call.opfuncid, children!(call.args)));
    let is_comparison = operator.or_else(list).is_some_and(|(function, arguments)| {
        COMPARISONS.contains(&function.to_u32())
            && arguments.iter().all(|argument| argument.as_var().is_some() || !argument.has_columns())
    });
    is_comparison || !qual.leaks_columns()
}
