//! Resolves the names of relations and of their columns, constraints and statistics objects. Nothing is locked.

use crate::LockMode;
use crate::catalog::lookup;
use crate::node::{NodeList, Ref, c_string};
use crate::pg_sys::{self, List, Oid, RangeVar};
use std::ffi::CStr;
use std::ptr::null_mut;

/// Panics unless the list is a qualified name.
fn checked(name: NodeList) -> *mut List {
    assert!(!name.is_empty(), "expected a qualified name");
    name.raw_of::<pg_sys::String>()
}

/// `None` for an empty list. Raises an error if the name has too many parts.
pub fn relation_name(name: NodeList) -> Option<Ref<RangeVar>> {
    // SAFETY: the list is checked to hold strings, and the result is a new node.
    (!name.is_empty()).then(|| unsafe { Ref::of(pg_sys::makeRangeVarFromNameList(checked(name))) })
}

/// The table in the qualified name of a column, constraint, policy or trigger; `None` if the name has only one part.
pub fn table_of_member(name: NodeList) -> Option<Ref<RangeVar>> {
    relation_name(NodeList::of(name.iter().take(name.len().saturating_sub(1))))
}

/// The table of a statistics object; `None` if there is no such object.
pub fn table_of_statistics(name: NodeList) -> Option<Ref<RangeVar>> {
    // SAFETY: the list is checked to hold strings, and both lookups accept a missing object.
    super::range_var(unsafe {
        pg_sys::StatisticsGetRelation(pg_sys::get_statistics_object_oid(checked(name), true), true)
    })
}

/// The schema where CREATE would put an object of this name.
pub fn creation_schema(name: NodeList) -> Oid {
    // SAFETY: the list is checked to hold strings, and the output pointer refers to a temporary.
    unsafe { pg_sys::QualifiedNameGetCreationNamespace(checked(name), &mut null_mut()) }
}

impl Ref<RangeVar> {
    /// Unqualified. Lives as long as the parse tree.
    pub fn name(&self) -> &CStr {
        c_string!(self.relname).unwrap_or_default()
    }

    /// Raises PostgreSQL's error if there is no such relation.
    pub fn resolve(self) -> Oid {
        // SAFETY: only reads the handle's names, and gets no callback.
        unsafe { pg_sys::RangeVarGetRelidExtended(self.raw(), LockMode::NoLock.raw(), 0, None, null_mut()) }
    }

    /// The schema where CREATE would put the relation.
    pub fn creation_schema(self) -> Oid {
        // SAFETY: only reads the handle's names.
        unsafe { pg_sys::RangeVarGetCreationNamespace(self.raw()) }
    }

    /// Whether CREATE would put the relation into `pg_temp`.
    pub fn creates_temporary(self) -> bool {
        lookup::is_own_temporary_schema(self.creation_schema())
    }
}
