//! The distribution key value that a query is confined to.
//!
//! The router finds it. If it does so while planning, the plan carries the expression ([`PlannedKey`]). If it evaluates the expression
//! when the query starts, it passes the value on ([`KeyValues::assign`]). No expression that could have an effect is evaluated again.

use super::settings;
use super::store::MAX_LABEL_BYTES;
use crate::cluster::metadata::shard_pruning::KeyFilter;
use crate::pg::catalog::types::{self, TypeLayout};
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::executor::substatement::with_value;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{NodeList, NodeRef, Ref, View, child, field, nodes, set};
use crate::pg::pg_sys::{Datum, Oid, PlannedStmt, QueryDesc, RangeTblEntry};
use crate::pg::session_state::CatalogCache;
use crate::pg::types::{text_io, varlena};
use crate::pg::{server, statement};
use pgrx::pg_guard;
use std::cell::Cell;
use xxhash_rust::xxh3::xxh3_64;

const ELLIPSIS: &str = "...";

/// A copy of a value, or of its beginning.
#[derive(Clone, Copy)]
pub struct Key {
    /// Of the whole value. Integers of all sizes have the same.
    pub hash: u64,
    value_type: Oid,
    layout: TypeLayout,
    length: usize,
    /// The datum if it is passed by value, else its bytes without a header.
    image: [u64; MAX_LABEL_BYTES / size_of::<u64>()],
}

impl Key {
    /// # Safety
    /// `value` must have this type.
    pub unsafe fn new(value_type: Oid, value: Datum) -> Self {
        let (value_type, layout) = base_type(value_type);
        let integer = match BuiltinType::of(value_type) {
            Some(BuiltinType::Int2) => Some(i64::from(value.value() as i16)),
            Some(BuiltinType::Int4) => Some(i64::from(value.value() as i32)),
            _ => None,
        };
        if let Some(integer) = integer {
            return Self::from_bytes(BuiltinType::Int8.oid(), layout, &integer.to_ne_bytes());
        }
        if layout.by_value {
            return Self::from_bytes(value_type, layout, &value.value().to_ne_bytes());
        }
        // SAFETY: the layout is that of the value's type. No hashable type is a C string, so a negative length means a varlena.
        unsafe {
            if let Ok(length) = usize::try_from(layout.len) {
                return Self::from_bytes(value_type, layout, std::slice::from_raw_parts(value.cast_mut_ptr(), length));
            }
            if varlena::needs_detoasting(value) {
                let _scratch = ScratchContext::enter();
                return Self::from_bytes(value_type, layout, varlena::bytes(value));
            }
            Self::from_bytes(value_type, layout, pgrx::varlena_to_byte_slice(value.cast_mut_ptr()))
        }
    }

    fn from_bytes(value_type: Oid, layout: TypeLayout, bytes: &[u8]) -> Self {
        let mut key = Self { hash: xxh3_64(bytes), value_type, layout, length: bytes.len(), image: Default::default() };
        let kept = &bytes[..bytes.len().min(MAX_LABEL_BYTES)];
        bytemuck::cast_slice_mut(&mut key.image)[..kept.len()].copy_from_slice(kept);
        key
    }

    /// Its text, of at most [`MAX_LABEL_BYTES`].
    pub fn label(&self) -> String {
        let _scratch = ScratchContext::enter();
        let bytes: &[u8] = bytemuck::cast_slice(&self.image);
        if self.length > MAX_LABEL_BYTES {
            let is_string = BuiltinType::Bpchar.is(self.value_type)
                || types::is_binary_coercible(self.value_type, BuiltinType::Text.oid());
            if is_string {
                return shorten(&String::from_utf8_lossy(bytes));
            }
            return format!("({} bytes)", self.length);
        }
        let value = if self.layout.by_value {
            Datum::from(self.image[0])
        } else if self.layout.len < 0 {
            varlena::value(&[&bytes[..self.length]])
        } else {
            Datum::from(self.image.as_ptr())
        };
        // SAFETY: the image is complete and aligned, and was taken from a value of this type during the running statement.
        let text = server::with_portable_text(|| unsafe { text_io::output(self.value_type, value) });
        if text.len() > MAX_LABEL_BYTES { shorten(&text) } else { text }
    }
}

fn shorten(text: &str) -> String {
    let end = text.floor_char_boundary(MAX_LABEL_BYTES - ELLIPSIS.len());
    format!("{}{ELLIPSIS}", &text[..end])
}

fn base_type(value_type: Oid) -> (Oid, TypeLayout) {
    thread_local! {
        /// The answer for a type never changes.
        static TYPES: CatalogCache<(Oid, TypeLayout)> = const { CatalogCache::for_relations() };
    }
    CatalogCache::get(&TYPES, value_type, || (catalog::base_type(value_type), TypeLayout::of(value_type)))
}

/// The key values that have been seen for a query. It has a tenant if they are all equal.
#[derive(Clone, Copy, Default)]
pub enum KeyValues {
    #[default]
    Empty,
    One(Key),
    Several,
}

impl KeyValues {
    /// Adds the value of a filter.
    ///
    /// # Safety
    /// `value` must be the result of the filter's expression.
    pub unsafe fn add_result(&mut self, filter: KeyFilter, value: Datum) {
        let value = (!filter.is_array && settings::is_tracking()).then_some(value);
        // SAFETY: the result of an expression has its type.
        unsafe { self.add(filter.value.result_type(), value) };
    }

    /// A null belongs to no tenant.
    ///
    /// # Safety
    /// `value` must have this type.
    pub(super) unsafe fn add(&mut self, value_type: Oid, value: Option<Datum>) {
        if matches!(self, Self::Several) {
            return;
        }
        // SAFETY: the type is passed on with its value.
        let new = value.map(|value| unsafe { Key::new(value_type, value) });
        match (&*self, new) {
            (Self::Empty, Some(new)) => *self = Self::One(new),
            (Self::One(known), Some(new)) if known.hash == new.hash => {}
            _ => *self = Self::Several,
        }
    }

    pub(super) fn only(self) -> Option<Key> {
        if let Self::One(key) = self { Some(key) } else { None }
    }

    /// Makes them the values of a query that is about to start, for this distributed table.
    pub fn assign(self, query: Ref<QueryDesc>, table: Oid) {
        if let Some(key) = self.only() {
            ASSIGNED_KEY.set(Some((table, key)));
            ASSIGNED_TO.set(query.raw());
        }
    }
}

thread_local! {
    /// The query that [`ASSIGNED_KEY`] is for. Only its address is used. It loses its key if another one gets one before it runs.
    static ASSIGNED_TO: Cell<*mut QueryDesc> = const { Cell::new(std::ptr::null_mut()) };
    static ASSIGNED_KEY: Cell<Option<(Oid, Key)>> = const { Cell::new(None) };
}

/// Before any query starts, which may have the address of an earlier one. Raises nothing.
#[inline]
pub fn forget(query: *mut QueryDesc) {
    if ASSIGNED_TO.get() == query {
        ASSIGNED_TO.set(std::ptr::null_mut());
    }
}

/// The table and the key that the router has assigned. Raises nothing.
#[inline]
pub(super) fn assigned(query: Ref<QueryDesc>) -> Option<(Oid, Key)> {
    if ASSIGNED_TO.get() == query.raw() { ASSIGNED_KEY.get() } else { None }
}

/// Gives a query back what [`assigned`] has returned for it. Raises nothing.
#[inline]
pub(super) fn reassign(query: Ref<QueryDesc>, assigned: &(Oid, Key)) {
    if ASSIGNED_TO.replace(query.raw()) != query.raw() {
        ASSIGNED_KEY.set(Some(*assigned));
    }
}

/// The key expressions of a statement that is being planned. They are constants and parameters, which the planner does not modify.
#[derive(Clone, Copy)]
pub struct PlannedKey {
    table: Oid,
    values: NodeList,
}

impl PlannedKey {
    pub const NONE: Self = Self { table: Oid::INVALID, values: NodeList::EMPTY };

    /// `location` is the statement's `stmt_location`.
    pub fn new(table: Oid, filters: impl Iterator<Item = KeyFilter> + Clone, location: i32) -> Self {
        let is_usable = |filter: KeyFilter| !filter.is_array && is_repeatable(filter.value, location);
        if !settings::is_tracking() || !filters.clone().all(is_usable) {
            return Self::NONE;
        }
        Self { table, values: NodeList::of(filters.map(|filter| filter.value.without_relabeling())) }
    }

    #[inline]
    pub fn is_known(&self) -> bool {
        !self.values.is_empty()
    }
}

/// Whether an expression can be evaluated once more without effects or errors.
fn is_repeatable(value: NodeRef, location: i32) -> bool {
    let is_parameter = |node: NodeRef| node.as_param().is_some_and(|it| it.is_external());
    let value = value.without_relabeling();
    match value.view() {
        View::Const(_) => true,
        // A coordinator passes the values of its own fragments as text, which it has printed from this type.
        View::CoerceViaIO(cast) => statement::is_deparsed(location) && child!(cast.arg).is_some_and(is_parameter),
        _ => is_parameter(value),
    }
}

// PRIVATE: [planner] Carries the key expressions of a plan in the `values_lists` of a table's range table entry.
// Check: Only `copyObject` reads that field of an `RTE_RELATION`.
/// Adds the key to the finished plan of its statement.
#[pg_guard]
pub extern "C-unwind" fn attach(plan: Ref<PlannedStmt>, key: &PlannedKey) {
    if let Some(entry) = plan.entries().find(|entry| entry.relation() == Some(key.table)) {
        set!(entry, values_lists = key.values);
    }
}

/// The entry that has the key expressions of a query's plan. Raises nothing.
pub(super) fn carrier(query: Ref<QueryDesc>) -> Option<Ref<RangeTblEntry>> {
    field!(query.plannedstmt)?.entries().find(|entry| entry.is_relation() && !entry.values_lists.is_null())
}

/// The table and the key that the plan of a running query carries.
pub(super) fn planned(query: Ref<QueryDesc>) -> Option<(Oid, Key)> {
    let entry = carrier(query)?;
    let mut values = KeyValues::Empty;
    for expression in nodes!(entry.values_lists).iter() {
        // SAFETY: `is_repeatable` accepts only constants and the statement's parameters. The value is copied before it is freed.
        unsafe { with_value(expression, query, |value| values.add(expression.result_type(), value)) };
    }
    Some((entry.relid, values.only()?))
}
