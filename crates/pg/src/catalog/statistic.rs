//! In-memory `pg_statistic` tuples, and the privilege checks for using them.

use crate::ffi::unguarded;
use crate::node::{NodeRef, Planner};
use crate::pg_sys;
use crate::pg_sys::{Datum, Oid};

/// What PostgreSQL assumes without statistics (`DEFAULT_NUM_DISTINCT`).
pub(crate) const DEFAULT_DISTINCT_VALUES: f64 = 200.0;

/// A column's statistics as a row of pg_statistic.
#[derive(Debug)]
pub struct Summary {
    tuple: Vec<u64>,
    len: usize,
}

/// What goes into one slot of the row.
pub struct Slot {
    /// One of core's kinds.
    pub kind: u32,
    /// Operator that the values are compared by.
    pub operator: Oid,
    /// Numbers, if it has any.
    pub numbers: Vec<f64>,
    /// Values, if it has any.
    pub values: Vec<Datum>,
}

/// The column that a row is about, as it is now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Subject {
    /// The table.
    pub relation: Oid,
    /// Number of the column.
    pub attribute: i16,
    /// Its type.
    pub type_oid: Oid,
    /// Its collation.
    pub collation: Oid,
}

/// The scalar columns of the row.
pub struct Scalars {
    /// Fraction of NULLs.
    pub null_fraction: f64,
    /// Average bytes of a value.
    pub width: i32,
    /// Distinct values, negative as a share of the rows.
    pub distinct: f64,
}

/// True if ANALYZE has left a row about the column.
pub fn is_analyzed(relation: Oid, attribute: i16) -> bool {
    // SAFETY: the cache of pg_statistic has these three keys.
    unsafe {
        pg_sys::SearchSysCacheExists(
            pg_sys::SysCacheIdentifier::STATRELATTINH as i32,
            Datum::from(relation),
            Datum::from(attribute),
            Datum::from(false),
            Datum::from(0usize),
        )
    }
}

/// How evenly the rows are spread over the values of a column.
pub struct Skew {
    pub distinct: f64,
    /// The share of the rows that are not NULL.
    pub present: f64,
    /// The rows of a rare value, as a share of those of an average one.
    pub rare_share: f64,
    /// With the physical row order, from -1 to 1.
    pub correlation: f64,
}

/// `None` if the column has not been analyzed. Its table has `rows` rows.
pub fn skew(relation: Oid, attribute: i16, rows: f64) -> Option<Skew> {
    let cache = pg_sys::SysCacheIdentifier::STATRELATTINH as i32;
    // SAFETY: the cache has these three keys, and the row is copied from before it is released.
    let (form, common, correlation) = unsafe {
        let tuple = pg_sys::SearchSysCache3(cache, relation.into(), attribute.into(), false.into());
        if tuple.is_null() {
            return None;
        }
        let form = pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_statistic>().read();
        let common = slot(tuple, pg_sys::STATISTIC_KIND_MCV, |_, frequencies| frequencies.to_vec());
        let correlation = correlation_of(tuple);
        pg_sys::ReleaseSysCache(tuple);
        (form, common.unwrap_or_default(), correlation)
    };
    let stored = f64::from(form.stadistinct);
    let distinct = if stored < 0.0 { -stored * rows } else { stored }.max(1.0);
    let present = 1.0 - f64::from(form.stanullfrac);
    let others = distinct - common.len() as f64;
    let rare = match common.last() {
        Some(rarest) if others < 1.0 => f64::from(*rarest),
        _ => (present - f64::from(common.iter().sum::<f32>())) / others,
    };
    let rare_share = (rare * distinct / present).clamp(0.0, 1.0);
    (present > 0.0).then_some(Skew { distinct, present, rare_share, correlation })
}

impl Summary {
    /// Forms the row.
    ///
    /// # Safety
    /// Values must be of the subject's type.
    pub unsafe fn form(subject: Subject, scalars: &Scalars, slots: &[Slot]) -> Self {
        const COLUMNS: usize = pg_sys::Natts_pg_statistic as usize;
        let mut values = [Datum::from(0usize); COLUMNS];
        let mut nulls = [false; COLUMNS];
        let mut set = |column: u32, value: Datum| {
            if let Some(field) = values.get_mut(column as usize - 1) {
                *field = value;
            }
        };
        set(pg_sys::Anum_pg_statistic_starelid, Datum::from(subject.relation));
        set(pg_sys::Anum_pg_statistic_staattnum, Datum::from(subject.attribute));
        set(pg_sys::Anum_pg_statistic_stanullfrac, float(scalars.null_fraction));
        set(pg_sys::Anum_pg_statistic_stawidth, Datum::from(scalars.width));
        set(pg_sys::Anum_pg_statistic_stadistinct, float(scalars.distinct));
        for index in 0..pg_sys::STATISTIC_NUM_SLOTS {
            let slot = slots.get(index as usize);
            let numbers = slot.map(|slot| slot.numbers.as_slice()).unwrap_or_default();
            let members = slot.map(|slot| slot.values.as_slice()).unwrap_or_default();
            set(pg_sys::Anum_pg_statistic_stakind1 + index, Datum::from(slot.map_or(0, |slot| slot.kind as i16)));
            set(
                pg_sys::Anum_pg_statistic_staop1 + index,
                Datum::from(slot.map_or(pg_sys::InvalidOid, |slot| slot.operator)),
            );
            let collation = slot.map_or(pg_sys::InvalidOid, |_| subject.collation);
            set(pg_sys::Anum_pg_statistic_stacoll1 + index, Datum::from(collation));
            let columns = [
                (pg_sys::Anum_pg_statistic_stanumbers1 + index, numbers.is_empty()),
                (pg_sys::Anum_pg_statistic_stavalues1 + index, members.is_empty()),
            ];
            for (column, empty) in columns {
                if let Some(null) = nulls.get_mut(column as usize - 1) {
                    *null = empty;
                }
            }
            // SAFETY: numbers are of float4, values of the subject's type.
            unsafe {
                if !numbers.is_empty() {
                    let numbers: Vec<Datum> = numbers.iter().map(|number| float(*number)).collect();
                    set(pg_sys::Anum_pg_statistic_stanumbers1 + index, array(&numbers, pg_sys::FLOAT4OID));
                }
                if !members.is_empty() {
                    set(pg_sys::Anum_pg_statistic_stavalues1 + index, array(members, subject.type_oid));
                }
            }
        }
        // SAFETY: there is a value and a flag for each column of pg_statistic; the tuple is copied before it is freed.
        unsafe {
            let catalog = pg_sys::table_open(pg_sys::StatisticRelationId, pg_sys::AccessShareLock as pg_sys::LOCKMODE);
            let tuple = pg_sys::heap_form_tuple((*catalog).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
            pg_sys::table_close(catalog, pg_sys::AccessShareLock as pg_sys::LOCKMODE);
            let len = (*tuple).t_len as usize;
            let mut image = vec![0u64; len.div_ceil(8)];
            std::ptr::copy_nonoverlapping((*tuple).t_data.cast::<u8>(), image.as_mut_ptr().cast::<u8>(), len);
            pg_sys::heap_freetuple(tuple);
            Self { tuple: image, len }
        }
    }

    /// A copy of the row in the current memory context.
    pub fn copy(&self) -> pg_sys::HeapTuple {
        let mut tuple = pg_sys::HeapTupleData {
            t_len: self.len as u32,
            t_self: Default::default(),
            t_tableOid: pg_sys::StatisticRelationId,
            t_data: self.tuple.as_ptr().cast_mut().cast(),
        };
        // SAFETY: the image is that of a tuple, at an aligned address, and is only read.
        unsafe { pg_sys::heap_copytuple(&mut tuple) }
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.tuple.capacity() * 8
    }
}

fn float(value: f64) -> Datum {
    Datum::from((value as f32).to_bits() as i32)
}

/// # Safety
/// `values` must be of type `element`.
unsafe fn array(values: &[Datum], element: Oid) -> Datum {
    // SAFETY: the values have the element type, whose layout is looked up here, and are only read.
    unsafe {
        let (mut len, mut by_value, mut align) = (0, false, 0);
        pg_sys::get_typlenbyvalalign(element, &mut len, &mut by_value, &mut align);
        let count = values.len() as i32;
        let values = values.as_ptr().cast_mut();
        Datum::from(pg_sys::construct_array(values, count, element, len.into(), by_value, align))
    }
}

/// Frees a tuple that [`Summary::copy`] made, for core, which calls it without a guard.
///
/// # Safety
/// The tuple must come from there, and not be used again.
pub unsafe extern "C-unwind" fn free(tuple: pg_sys::HeapTuple) {
    // SAFETY: `Summary::copy` allocated the tuple as one chunk, and the planner frees it once.
    unsafe { unguarded::pfree(tuple.cast()) }
}

/// Whether the user may see all values of a column: statistics then need no leakproof functions. As in core, the privileges are those on the
/// table that the query names, of which this one may be a partition, and no row may be hidden.
///
/// # Safety
/// `root` and `entry` must be as core passes them to `get_relation_stats_hook`.
pub unsafe fn may_see_values(
    root: *mut pg_sys::PlannerInfo,
    entry: *mut pg_sys::RangeTblEntry,
    mut attribute: i16,
) -> bool {
    // SAFETY: `root` is being planned. Its arrays are checked for null, and every index is found in them or is a parent's.
    unsafe {
        let entries = (*root).simple_rte_array;
        if entries.is_null() {
            return false;
        }
        let Some(mut index) = (1..(*root).simple_rel_array_size as usize).find(|index| *entries.add(*index) == entry)
        else {
            return false;
        };
        let relation = *(*root).simple_rel_array.add(index);
        if relation.is_null() {
            return false;
        }
        let user = if (*relation).userid == pg_sys::InvalidOid { pg_sys::GetUserId() } else { (*relation).userid };
        while !(*root).append_rel_array.is_null() {
            let parent = *(*root).append_rel_array.add(index);
            if parent.is_null()
                || (**entries.add((*parent).parent_relid as usize)).rtekind != pg_sys::RTEKind::RTE_RELATION
            {
                break;
            }
            // Rows may be hidden by the policies of a table on the way.
            if !(**entries.add(index)).securityQuals.is_null() {
                return false;
            }
            let known = (1..=(*parent).num_child_cols).contains(&i32::from(attribute));
            attribute = if known { *(*parent).parent_colnos.add(attribute as usize - 1) } else { 0 };
            if attribute == 0 {
                return false;
            }
            index = (*parent).parent_relid as usize;
        }
        let named = *entries.add(index);
        if !(*named).securityQuals.is_null() {
            return false;
        }
        let select = pg_sys::AclMode::from(pg_sys::ACL_SELECT);
        let allowed = pg_sys::AclResult::ACLCHECK_OK;
        pg_sys::pg_class_aclcheck((*named).relid, user, select) == allowed
            || pg_sys::pg_attribute_aclcheck((*named).relid, attribute, user, select) == allowed
    }
}

/// The less-than and the equality operator of a type's default btree order, `InvalidOid` where there is none.
pub fn operators(type_oid: Oid) -> (Oid, Oid) {
    let (mut less_than, mut equal) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
    // SAFETY: the output pointers refer to locals or are null, which the function accepts.
    unsafe {
        let null = std::ptr::null_mut();
        pg_sys::get_sort_group_operators(type_oid, false, false, false, &mut less_than, &mut equal, null, null.cast());
    }
    (less_than, equal)
}

/// The distribution of the values of a column.
#[derive(Debug, Default)]
pub struct ValueDistribution {
    /// The most common values with their frequencies. Only pass-by-value datums outlive the statistics.
    pub common: Vec<(Datum, f64)>,
    /// The bounds of an equi-depth histogram of the other values.
    pub histogram: Vec<Datum>,
    /// The correlation of the values with the physical row order, from -1 to 1; 0 if unknown.
    pub correlation: f64,
}

/// The distribution of a column whose type is passed by value; `None` without statistics.
///
/// # Safety
/// `column` must be an expression of the query that is being planned.
pub unsafe fn distribution(root: *mut pg_sys::PlannerInfo, column: *mut pg_sys::Node) -> Option<ValueDistribution> {
    // SAFETY: `column` belongs to `root`, and `examine` passes a pinned row of pg_statistic.
    unsafe {
        examine(root, column, |tuple| {
            let common = slot(tuple, pg_sys::STATISTIC_KIND_MCV, |values, numbers| {
                values.iter().copied().zip(numbers.iter().map(|number| f64::from(*number))).collect()
            });
            ValueDistribution {
                common: common.unwrap_or_default(),
                histogram: slot(tuple, pg_sys::STATISTIC_KIND_HISTOGRAM, |values, _| values.to_vec())
                    .unwrap_or_default(),
                correlation: correlation_of(tuple),
            }
        })
    }
}

/// The correlation of a column with the physical row order, from -1 to 1; 0 if unknown.
///
/// # Safety
/// `column` must be an expression of the query that is being planned.
pub unsafe fn correlation(root: *mut pg_sys::PlannerInfo, column: *mut pg_sys::Node) -> f64 {
    // SAFETY: `column` belongs to `root`, and `examine` passes a pinned row of pg_statistic.
    unsafe { examine(root, column, |tuple| correlation_of(tuple)).unwrap_or(0.0) }
}

/// # Safety
/// `tuple` must be a row of pg_statistic.
unsafe fn correlation_of(tuple: pg_sys::HeapTuple) -> f64 {
    // SAFETY: `tuple` is a row of pg_statistic, and the number is copied out of its slot.
    let found = unsafe { slot(tuple, pg_sys::STATISTIC_KIND_CORRELATION, |_, numbers| numbers.first().copied()) };
    found.flatten().map_or(0.0, f64::from)
}

/// The number of distinct values of an expression, and whether it comes from statistics rather than a default.
///
/// # Safety
/// `expression` must be one of the query that is being planned.
pub unsafe fn distinct_values(root: *mut pg_sys::PlannerInfo, expression: *mut pg_sys::Node) -> (f64, bool) {
    // SAFETY: `expression` belongs to `root`, and `variable` is released after its last use.
    unsafe {
        let Some(mut variable) = look_up(root, expression) else { return (DEFAULT_DISTINCT_VALUES, false) };
        let mut is_default = false;
        let count = pg_sys::get_variable_numdistinct(&mut variable, &mut is_default);
        release(&variable);
        (count.max(1.0), !is_default)
    }
}

/// Whether a column has statistics, or an expression has its own from CREATE STATISTICS or an index.
pub fn exist_for(root: Planner, expression: NodeRef) -> bool {
    // SAFETY: reads the trees of two handles, and raises an error for a column that the query does not have.
    unsafe { examine(root.raw(), expression.raw(), |_| ()) }.is_some()
}

/// Passes a column's row of pg_statistic to `inspect`, if there is one.
///
/// # Safety
/// `column` must be an expression of the query that is being planned.
unsafe fn examine<T>(
    root: *mut pg_sys::PlannerInfo,
    column: *mut pg_sys::Node,
    inspect: impl FnOnce(pg_sys::HeapTuple) -> T,
) -> Option<T> {
    // SAFETY: `column` belongs to `root`, and the row is released only after `inspect` has returned.
    unsafe {
        let variable = look_up(root, column)?;
        let found = (!variable.statsTuple.is_null()).then(|| inspect(variable.statsTuple));
        release(&variable);
        found
    }
}

/// `None` above a set operation. The result must be released.
///
/// # Safety
/// `expression` must be one of the query that is being planned.
unsafe fn look_up(root: *mut pg_sys::PlannerInfo, expression: *mut pg_sys::Node) -> Option<pg_sys::VariableStatData> {
    // SAFETY: `expression` is well-formed and belongs to `root`.
    unsafe {
        if NodeRef::new(expression)?.has_set_operation_columns() {
            return None;
        }
        let mut variable = pg_sys::VariableStatData::default();
        pg_sys::examine_variable(root, expression, 0, &mut variable);
        Some(variable)
    }
}

/// Releases the row that `examine_variable` has found.
///
/// # Safety
/// It must not be used afterwards.
unsafe fn release(variable: &pg_sys::VariableStatData) {
    if let Some(free) = variable.freefunc.filter(|_| !variable.statsTuple.is_null()) {
        // SAFETY: `examine_variable` paired this function with the row, which is not null and is not used again.
        unsafe { free(variable.statsTuple) }
    }
}

/// Passes the values and numbers of a slot to `inspect`, if the row has it.
///
/// # Safety
/// `tuple` must be a row of pg_statistic.
unsafe fn slot<T>(tuple: pg_sys::HeapTuple, kind: u32, inspect: impl FnOnce(&[Datum], &[f32]) -> T) -> Option<T> {
    // SAFETY: `tuple` is a row of pg_statistic. The slot has the lengths of its arrays, and is freed after `inspect` has returned.
    unsafe {
        let mut slot = pg_sys::AttStatsSlot::default();
        let both = (pg_sys::ATTSTATSSLOT_VALUES | pg_sys::ATTSTATSSLOT_NUMBERS) as i32;
        // Correlations have no values, histograms no numbers.
        let wanted = match kind {
            pg_sys::STATISTIC_KIND_HISTOGRAM => pg_sys::ATTSTATSSLOT_VALUES as i32,
            pg_sys::STATISTIC_KIND_CORRELATION => pg_sys::ATTSTATSSLOT_NUMBERS as i32,
            _ => both,
        };
        if !pg_sys::get_attstatsslot(&mut slot, tuple, kind as i32, pg_sys::InvalidOid, wanted) {
            return None;
        }
        let found = inspect(all(slot.values, slot.nvalues), all(slot.numbers, slot.nnumbers));
        pg_sys::free_attstatsslot(&mut slot);
        Some(found)
    }
}

/// A C array, which may be null.
///
/// # Safety
/// `first` must be null or point to `count` elements.
unsafe fn all<'a, T>(first: *const T, count: i32) -> &'a [T] {
    // SAFETY: `first` is not null here, and points to `count` elements.
    if first.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(first, count.max(0) as usize) } }
}
