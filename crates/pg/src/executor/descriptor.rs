//! Tuple descriptors. New ones are allocated in the current memory context.

use crate::ffi::externs;
use crate::node::{NodeRef, Ref, list_of};
use crate::pg_sys::{self, Datum, FormData_pg_attribute, Oid, TargetEntry};
use crate::{Rel, compat};
use std::ffi::CStr;
use std::marker::PhantomData;

/// A complete tuple descriptor. That of a relation has the relation's lifetime; a `'static` one lasts as long as its memory context.
#[derive(Clone, Copy, PartialEq)]
pub struct Descriptor<'a>(Ref<pg_sys::TupleDescData>, PhantomData<&'a ()>);

impl std::ops::Deref for Descriptor<'_> {
    type Target = Ref<pg_sys::TupleDescData>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl From<Ref<pg_sys::TupleDescData>> for Descriptor<'static> {
    fn from(node: Ref<pg_sys::TupleDescData>) -> Self {
        Self(node, PhantomData)
    }
}

impl<'a> Descriptor<'a> {
    /// # Safety
    /// `pointer` must be a complete tuple descriptor that outlives the handle and the attributes borrowed from it.
    #[inline]
    pub unsafe fn of(pointer: pg_sys::TupleDesc) -> Self {
        // SAFETY: the invariant of this type includes that of `Ref`.
        Self(unsafe { Ref::of(pointer) }, PhantomData)
    }

    /// From the name and type of each column.
    pub fn of_columns(columns: &[(&CStr, Oid)]) -> Self {
        Self::build(None, columns)
    }

    /// The first `count` columns, followed by new ones.
    pub fn extended(self, count: usize, columns: &[(&CStr, Oid)]) -> Self {
        assert!(count <= self.len());
        Self::build(Some((self, count as i16)), columns)
    }

    fn build(prefix: Option<(Self, i16)>, columns: &[(&CStr, Oid)]) -> Self {
        let (source, count) = prefix.map_or((std::ptr::null_mut(), 0), |(source, count)| (source.raw(), count));
        assert!(count as usize + columns.len() < i16::MAX as usize);
        // SAFETY: the source has at least `count` columns, and every entry of the template is initialized.
        unsafe {
            let result = pg_sys::CreateTemplateTupleDesc(i32::from(count) + columns.len() as i32);
            (1..=count).for_each(|number| pg_sys::TupleDescCopyEntry(result, number, source, number));
            for ((name, kind), number) in columns.iter().zip(count + 1..) {
                pg_sys::TupleDescInitEntry(result, number, name.as_ptr(), *kind, -1, 0);
            }
            Self::of(result)
        }
    }

    pub fn of_expressions(expressions: impl IntoIterator<Item = NodeRef>) -> Self {
        // SAFETY: the list holds well-formed nodes; one that is no expression raises an error.
        unsafe { Self::of(pg_sys::ExecTypeFromExprList(list_of(expressions))) }
    }

    /// Includes junk columns.
    pub fn of_targets(targets: impl IntoIterator<Item = Ref<TargetEntry>>) -> Self {
        // SAFETY: the list holds well-formed target entries.
        unsafe { Self::of(pg_sys::ExecTypeFromTL(list_of(targets.into_iter().map(Ref::node)))) }
    }

    /// Includes dropped columns.
    #[inline]
    pub fn len(self) -> usize {
        self.natts as usize
    }

    /// Includes dropped columns.
    #[inline]
    pub fn attributes(self) -> &'a [FormData_pg_attribute] {
        // SAFETY: by the type's invariant, the descriptor outlives the slice.
        unsafe { compat::attributes(self.raw()) }
    }

    /// The columns that are not dropped.
    pub fn live_attributes(self) -> impl Iterator<Item = &'a FormData_pg_attribute> {
        self.attributes().iter().filter(|attribute| !attribute.attisdropped)
    }

    /// In the server encoding.
    pub fn name(self, index: usize) -> &'a CStr {
        // SAFETY: a `name` is terminated.
        unsafe { CStr::from_ptr(self.attributes()[index].attname.data.as_ptr()) }
    }

    /// The value of a column in rows that were written before it was added.
    pub fn missing_value(self, index: usize) -> Option<Datum> {
        assert!(index < self.len());
        let mut null = true;
        // SAFETY: the descriptor is valid, and has this column.
        let datum = unsafe { pg_sys::getmissingattr(self.raw(), index as i32 + 1, &mut null) };
        (!null).then_some(datum)
    }

    /// Whether two partitions of a table have their columns in the same positions, with the same constraints and missing values.
    pub fn has_layout_of(self, other: Self) -> bool {
        let shape = |column: &FormData_pg_attribute| {
            (column.attname.data, column.attlen, column.attalign, column.attnotnull, column.atthasmissing)
        };
        let has_same_missing_value = |index, column: &FormData_pg_attribute| {
            match (self.missing_value(index), other.missing_value(index)) {
                // SAFETY: columns of the same name have the same type in all partitions.
                (Some(a), Some(b)) => unsafe { externs::datum_image_eq(a, b, column.attbyval, column.attlen.into()) },
                (a, b) => a.is_none() && b.is_none(),
            }
        };
        let mut pairs = self.attributes().iter().zip(other.attributes()).enumerate();
        self.len() == other.len()
            && pairs
                .all(|(index, (a, b))| shape(a) == shape(b) && (!a.atthasmissing || has_same_missing_value(index, a)))
    }

    /// Whether it has CHECK constraints, validated or not.
    pub fn has_checks(self) -> bool {
        // SAFETY: the constraints are null or belong to the descriptor.
        unsafe { self.constr.as_ref() }.is_some_and(|all| all.num_check > 0)
    }

    /// The number of validated CHECK constraints.
    pub fn valid_checks(self) -> usize {
        // SAFETY: the constraints are null or belong to the descriptor, and their array has `num_check` elements.
        unsafe {
            let Some(all) = self.constr.as_ref() else { return 0 };
            (0..usize::from(all.num_check)).filter(|index| (*all.check.add(*index)).ccvalid).count()
        }
    }

    /// Without constraints and defaults.
    pub fn copy(self) -> Descriptor<'static> {
        // SAFETY: only reads the descriptor.
        unsafe { Descriptor::of(pg_sys::CreateTupleDescCopy(self.raw())) }
    }

    /// Registers an anonymous row type, so that composite values can refer to it.
    pub fn bless(self) -> Self {
        // SAFETY: sets the type modifier of a complete descriptor, and returns its argument.
        unsafe { Self::of(pg_sys::BlessTupleDesc(self.raw())) }
    }
}

impl<'r> Rel<'r> {
    #[inline]
    pub fn descriptor(self) -> Descriptor<'r> {
        // SAFETY: an open relation has a descriptor.
        unsafe { Descriptor::of(self.desc()) }
    }
}
