//! Evaluates the keys of a B-tree scan on entries that are stored outside the tree.
//!
//! Every kind of key is a range of *ranks*. Among the sorted arguments `{10, 20}`, the values 5, 10, 15, 20 and 25 have
//! the ranks 0 to 4, so `= ANY` accepts the odd ranks from 1 to 3. Ranks are negated for DESC, and so ascend in index order.

use crate::pg::error::OrochiError;
use crate::pg::ffi::headers;
use crate::pg::index::btree::{Btree, Entry, call};
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, Datum, FmgrInfo, Oid, ScanKeyData};
use std::cmp::Ordering;

/// Beyond the rank of any value.
const NULL_RANK: i64 = 1 << 40;

/// A comparison of one column.
struct Test {
    column: usize,
    function: *mut FmgrInfo,
    collation: Oid,
    /// Ascending.
    arguments: Vec<Datum>,
    /// -1 for a descending column, otherwise 1.
    sign: i64,
    null_rank: i64,
    /// The lowest and highest accepted rank.
    bounds: (i64, i64),
    is_equality: bool,
}

impl Test {
    /// # Safety
    /// As for [`Conditions::new`]. The key must not be a row header.
    unsafe fn new(index: Btree, key: &ScanKeyData) -> Self {
        let has = |flag: u32| key.sk_flags as u32 & flag != 0;
        let (column, collation) = (key.sk_attno as usize - 1, key.sk_collation);
        let own = index.key_column(column);
        let argument_type = if key.sk_subtype == Oid::INVALID { own.input_type } else { key.sk_subtype };
        let comparison = |left| match argument_type == own.input_type {
            true => index.comparison(column),
            false => lookup_comparison(index, own.family, left, argument_type),
        };
        let strategy = u32::from(key.sk_strategy);
        // The B-tree has commuted the strategy in place.
        let strategy = if has(headers::SK_BT_DESC) { pg_sys::BTMaxStrategyNumber + 1 - strategy } else { strategy };
        let arguments = if has(pg_sys::SK_ISNULL) {
            Vec::new()
        } else if has(pg_sys::SK_SEARCHARRAY) {
            // SAFETY: the argument of such a key is an array of its subtype.
            let sorted = unsafe { sorted_elements(key.sk_argument, comparison(argument_type), collation) };
            match strategy.cmp(&pg_sys::BTEqualStrategyNumber) {
                Ordering::Less => Vec::from_iter(sorted.last().copied()),
                Ordering::Equal => sorted,
                Ordering::Greater => Vec::from_iter(sorted.first().copied()),
            }
        } else {
            vec![key.sk_argument]
        };
        let sign = if own.is_descending { -1 } else { 1 };
        let null_rank = if own.nulls_first { -NULL_RANK } else { NULL_RANK };
        let ranks = |low: i64, high: i64| if own.is_descending { (-high, -low) } else { (low, high) };
        let (bounds, is_equality) = match strategy {
            _ if has(pg_sys::SK_SEARCHNULL) => ((null_rank, null_rank), true),
            _ if has(pg_sys::SK_SEARCHNOTNULL) => ((0, 0), false),
            _ if arguments.is_empty() => ((i64::MAX, i64::MIN), false),
            pg_sys::BTLessStrategyNumber => (ranks(0, 0), false),
            pg_sys::BTLessEqualStrategyNumber => (ranks(0, 1), false),
            pg_sys::BTEqualStrategyNumber => (ranks(1, 2 * arguments.len() as i64 - 1), true),
            pg_sys::BTGreaterEqualStrategyNumber => (ranks(1, 2), false),
            pg_sys::BTGreaterStrategyNumber => (ranks(2, 2), false),
            _ => OrochiError::Internal(format!("unrecognized B-tree strategy number: {strategy}")).raise(),
        };
        Self {
            column,
            function: comparison(own.input_type),
            collation,
            arguments,
            sign,
            null_rank,
            bounds,
            is_equality,
        }
    }

    fn rank(&self, entry: &impl Entry) -> i64 {
        let Some(value) = entry(self.column) else { return self.null_rank };
        // SAFETY: the function compares the column's type, which the entry has by the invariant of `Btree`, with the arguments'.
        let order = |argument: &Datum| unsafe { call(self.function, self.collation, value, *argument) }.reverse();
        self.sign * self.arguments.binary_search_by(order).map_or_else(|gap| 2 * gap, |equal| 2 * equal + 1) as i64
    }

    fn accepts(&self, rank: i64) -> bool {
        (self.bounds.0..=self.bounds.1).contains(&rank) && (!self.is_equality || is_tie(rank) || rank == self.null_rank)
    }
}

/// Whether the value equals an argument.
fn is_tie(rank: i64) -> bool {
    rank % 2 != 0
}

/// Looks up a function of an operator family, in the current memory context.
fn lookup_comparison(index: Btree, family: Oid, left: Oid, right: Oid) -> *mut FmgrInfo {
    // SAFETY: a catalog lookup by plain values, and `info` is a new allocation.
    unsafe {
        let function = pg_sys::get_opfamily_proc(family, left, right, headers::BTORDER_PROC as i16);
        if function == Oid::INVALID {
            let name = index.rel().name();
            OrochiError::Internal(format!("missing support function 1({left},{right}) for index \"{name}\"")).raise();
        }
        let info = Context::current().alloc(FmgrInfo::default());
        pg_sys::fmgr_info(function, info);
        info
    }
}

/// Omits NULLs.
///
/// # Safety
/// `array` must be an array whose elements `function` compares.
unsafe fn sorted_elements(array: Datum, function: *mut FmgrInfo, collation: Oid) -> Vec<Datum> {
    let (mut len, mut by_value, mut align) = (0, false, 0);
    let (mut datums, mut nulls, mut count) = (std::ptr::null_mut(), std::ptr::null_mut(), 0);
    // SAFETY: the detoasted array names its element type, and both outputs get `count` elements.
    unsafe {
        let array = pg_sys::pg_detoast_datum(array.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
        pg_sys::get_typlenbyvalalign((*array).elemtype, &mut len, &mut by_value, &mut align);
        pg_sys::deconstruct_array(
            array,
            (*array).elemtype,
            len.into(),
            by_value,
            align,
            &mut datums,
            &mut nulls,
            &mut count,
        );
        let mut elements: Vec<_> =
            (0..count as usize).filter(|at| !*nulls.add(*at)).map(|at| *datums.add(at)).collect();
        elements.sort_unstable_by(|a, b| call(function, collation, *a, *b));
        elements
    }
}

/// The keys of a scan.
pub struct Conditions<'r> {
    index: Btree<'r>,
    /// One test for each key, or one for each member of a row comparison.
    keys: Vec<Vec<Test>>,
}

/// Why an entry does not match. All entries with the same prefix and rank fail likewise, and they are adjacent.
pub struct Mismatch<'a> {
    index: Btree<'a>,
    prefix: usize,
    test: &'a Test,
    rank: i64,
}

impl Mismatch<'_> {
    /// The position of `other` relative to the entries that fail like `failed`.
    pub fn locate(&self, other: &impl Entry, failed: &impl Entry) -> Ordering {
        self.index.compare_prefix(other, failed, self.prefix).then_with(|| self.test.rank(other).cmp(&self.rank))
    }
}

impl<'r> Conditions<'r> {
    /// # Safety
    /// `scan` must be a scan of `index` whose keys are set. Their arguments and the current memory context must outlive the result's use.
    pub unsafe fn new(index: Btree<'r>, scan: pg_sys::IndexScanDesc) -> Self {
        // SAFETY: the scan has `numberOfKeys` keys. A row header points to its members, the last of which is flagged.
        unsafe {
            let tests = |number| {
                let key = &*(*scan).keyData.add(number);
                if key.sk_flags as u32 & pg_sys::SK_ROW_HEADER == 0 {
                    return vec![Test::new(index, key)];
                }
                let next = |member: &*mut ScanKeyData| {
                    ((**member).sk_flags as u32 & pg_sys::SK_ROW_END == 0).then(|| member.add(1))
                };
                std::iter::successors(Some(key.sk_argument.cast_mut_ptr()), next)
                    .map(|member| Test::new(index, &*member))
                    .collect()
            };
            Self { index, keys: (0..(*scan).numberOfKeys as usize).map(tests).collect() }
        }
    }

    /// `None` if the entry satisfies all keys.
    pub fn mismatch(&self, entry: &impl Entry) -> Option<Mismatch<'_>> {
        self.keys.iter().find_map(|tests| {
            let mut ranks = tests.iter().map(|test| test.rank(entry)).enumerate();
            let (deciding, rank) = ranks.find(|(member, rank)| !is_tie(*rank) || member + 1 == tests.len())?;
            let test = &tests[deciding];
            let prefix = tests[..deciding].iter().map(|tied| tied.column + 1).fold(test.column, usize::max);
            (!test.accepts(rank)).then_some(Mismatch { index: self.index, prefix, test, rank })
        })
    }

    /// Whether the leading keys rule out this entry and all beyond it in a direction.
    pub fn is_past_end(&self, entry: &impl Entry, forward: bool) -> bool {
        for column in 0..self.index.key_count() {
            let mut is_fixed = false;
            for tests in self.keys.iter().filter(|tests| tests[0].column == column) {
                let (rank, (low, high)) = (tests[0].rank(entry), tests[0].bounds);
                let is_decided = tests.len() == 1 || !is_tie(rank);
                if is_decided && if forward { rank > high } else { rank < low } {
                    return true;
                }
                is_fixed |= tests[0].is_equality && low == high && rank == low;
            }
            if !is_fixed {
                break;
            }
        }
        false
    }
}
