//! Recognizes unsharded tables: single-shard tables that store their rows themselves, and are empty on all nodes but one.
//!
//! Their distribution label says whether this server has the rows: `shards=1, rows=here, group=single_shard:1`. Any table may be one, so
//! each backend caches the answer until the table's relation cache entry is invalidated.

use super::invalidation::Listener;
use super::label;
use crate::pg_sys::{self, Oid, RTEKind, RangeTblEntry};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Where the rows of an unsharded table are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rows {
    Here,
    Elsewhere,
}

impl Rows {
    pub fn here_if(is_here: bool) -> Self {
        if is_here { Self::Here } else { Self::Elsewhere }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Here => "shards=1, rows=here, group=",
            Self::Elsewhere => "shards=1, rows=elsewhere, group=",
        }
    }

    pub fn label(self, group: &str) -> String {
        [self.prefix(), group].concat()
    }

    /// The inverse of [`Self::label`].
    pub fn parse(label: &str) -> Option<(Self, &str)> {
        [Self::Here, Self::Elsewhere].into_iter().find_map(|rows| Some((rows, label.strip_prefix(rows.prefix())?)))
    }
}

/// A direct-mapped cache of relations that are not unsharded. Every statement consults it, so it avoids thread-local storage.
static OTHERS: [AtomicU32; 256] = [const { AtomicU32::new(0) }; 256];
static INVALIDATIONS: Listener = Listener::new(invalidate);

thread_local! {
    static CACHE: RefCell<BTreeMap<u32, Option<Rows>>> = const { RefCell::new(BTreeMap::new()) };

}

fn slot(relation: Oid) -> &'static AtomicU32 {
    &OTHERS[relation.to_u32() as usize % OTHERS.len()]
}

fn invalidate(relation: Oid) {
    if relation == pg_sys::InvalidOid {
        OTHERS.iter().for_each(|slot| slot.store(0, Relaxed));
        CACHE.take();
    } else {
        slot(relation).store(0, Relaxed);
        CACHE.with_borrow_mut(|cache| cache.remove(&relation.to_u32()));
    }
}

#[inline]
fn is_known_other(relation: Oid) -> bool {
    relation.to_u32() < pg_sys::FirstNormalObjectId || slot(relation).load(Relaxed) == relation.to_u32()
}

/// False if [`rows_of`] is known to return `None`. Raises nothing.
#[inline]
pub fn may_be(entry: &RangeTblEntry) -> bool {
    !is_known_other(entry.relid) && entry.rtekind == RTEKind::RTE_RELATION
}

/// `None` for any other relation.
pub fn rows(relation: Oid) -> Option<Rows> {
    if is_known_other(relation) {
        return None;
    }
    let before = INVALIDATIONS.count();
    let load = || Some(Rows::parse(&label::get(relation, 0, label::DISTRIBUTED)?)?.0);
    let rows = CACHE.with_borrow(|cache| cache.get(&relation.to_u32()).copied()).unwrap_or_else(load);
    if INVALIDATIONS.count() == before {
        CACHE.with_borrow_mut(|cache| cache.insert(relation.to_u32(), rows));
        if rows.is_none() {
            slot(relation).store(relation.to_u32(), Relaxed);
        }
    }
    rows
}

/// The same for a range table entry. The `excluded` of ON CONFLICT has its table's OID, but no rows.
pub fn rows_of(entry: &RangeTblEntry) -> Option<Rows> {
    (may_be(entry) && entry.relkind as u8 != pg_sys::RELKIND_COMPOSITE_TYPE).then(|| rows(entry.relid))?
}

pub fn is(relation: Oid) -> bool {
    rows(relation).is_some()
}

/// Whether it is one whose rows are on another node.
pub fn is_remote(relation: Oid) -> bool {
    rows(relation) == Some(Rows::Elsewhere)
}
