//! Rows of `pg_statistic` and `pg_statistic_ext_data`, in forms that another server can store.

use crate::pg_sys::{self, Datum, Oid, SysCacheIdentifier};
use crate::types::text_io::{input, output};
use crate::types::varlena;
use crate::{LockMode, OpenRel, compat};
use serde::{Deserialize, Serialize};
use std::ffi::CString;

/// A catalog row, identified by its leading columns. Invariant: they are the cache's keys.
struct Row {
    catalog: Oid,
    cache: SysCacheIdentifier::Type,
    key: Vec<Datum>,
}

impl Row {
    fn of_column(relation: Oid, column: i16, is_inherited: bool) -> Self {
        let key = vec![relation.into(), column.into(), is_inherited.into()];
        Self { catalog: pg_sys::StatisticRelationId, cache: SysCacheIdentifier::STATRELATTINH, key }
    }

    fn of_object(object: Oid, is_inherited: bool) -> Self {
        const PG_STATISTIC_EXT_DATA: Oid = Oid::from_u32(3429);
        let key = vec![object.into(), is_inherited.into()];
        Self { catalog: PG_STATISTIC_EXT_DATA, cache: SysCacheIdentifier::STATEXTDATASTXOID, key }
    }

    /// Null if the row does not exist.
    fn copy(&self) -> pg_sys::HeapTuple {
        let key = |index: usize| self.key.get(index).copied().unwrap_or(Datum::null());
        // SAFETY: the keys are the cache's.
        unsafe { pg_sys::SearchSysCacheCopy(self.cache as i32, key(0), key(1), key(2), key(3)) }
    }

    /// The columns after the key.
    fn fields(&self) -> Vec<pg_sys::FormData_pg_attribute> {
        let catalog = OpenRel::table(self.catalog, LockMode::AccessShare);
        // SAFETY: the catalog is open while its descriptor is copied.
        unsafe { compat::attributes(catalog.rel().desc())[self.key.len()..].to_vec() }
    }

    fn read(&self) -> Option<Vec<Option<Datum>>> {
        let tuple = Some(self.copy()).filter(|tuple| !tuple.is_null())?;
        let value = |field: pg_sys::FormData_pg_attribute| {
            let mut is_null = false;
            // SAFETY: the tuple and the column belong to the cache's catalog.
            let value = unsafe { pg_sys::SysCacheGetAttr(self.cache as i32, tuple, field.attnum, &mut is_null) };
            (!is_null).then_some(value)
        };
        Some(self.fields().into_iter().map(value).collect())
    }

    // PRIVATE: [catalog] Stores another node's statistics.
    // Check: `update_attstats`, `statext_store`.
    /// Inserts, replaces or deletes the row.
    ///
    /// # Safety
    /// The values must have the types of [`Self::fields`].
    unsafe fn write(&self, fields: Option<Vec<Option<Datum>>>) {
        let catalog = OpenRel::table(self.catalog, LockMode::RowExclusive);
        let new = fields.filter(|fields| fields.len() == self.fields().len()).map(|fields| {
            let all = self.key.iter().copied().map(Some).chain(fields);
            let (mut values, mut nulls): (Vec<_>, Vec<_>) =
                all.map(|it| (it.unwrap_or(Datum::null()), it.is_none())).unzip();
            // SAFETY: there is one value of the right type for each column.
            unsafe { pg_sys::heap_form_tuple(catalog.rel().desc(), values.as_mut_ptr(), nulls.as_mut_ptr()) }
        });
        // SAFETY: both tuples are private copies for this open catalog.
        unsafe {
            match (self.copy().as_mut(), new) {
                (Some(old), Some(new)) => pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &mut old.t_self, new),
                (Some(old), None) => pg_sys::CatalogTupleDelete(catalog.rel().raw(), &mut old.t_self),
                (None, Some(new)) => pg_sys::CatalogTupleInsert(catalog.rel().raw(), new),
                (None, None) => {}
            }
        }
    }
}

/// The statistics of a column as text, with names instead of OIDs.
#[derive(Serialize, Deserialize)]
pub struct ColumnStatistics(Vec<Option<Field>>);

#[derive(Serialize, Deserialize)]
struct Field {
    text: String,
    /// For `anyarray`.
    element_type: Option<String>,
}

impl ColumnStatistics {
    pub fn read(relation: Oid, column: i16, is_inherited: bool) -> Option<Self> {
        let row = Row::of_column(relation, column, is_inherited);
        // SAFETY: each value has its field's type, or is an OID under an alias type.
        let encode = |field, value: Datum| unsafe {
            let kind = portable_type(&field);
            let element_type = (kind == pg_sys::ANYARRAYOID).then(|| {
                let array = pg_sys::pg_detoast_datum(value.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
                output(pg_sys::REGTYPEOID, (*array).elemtype.into())
            });
            Field { text: output(kind, value), element_type }
        };
        Some(Self(
            row.read()?.into_iter().zip(row.fields()).map(|(value, field)| Some(encode(field, value?))).collect(),
        ))
    }

    /// Runs input functions, and so the checks of domains.
    ///
    /// # Safety
    /// The statistics must have been read from a column of the same type, because the planner trusts their values.
    pub unsafe fn write(statistics: Option<&Self>, relation: Oid, column: i16, is_inherited: bool) {
        let row = Row::of_column(relation, column, is_inherited);
        let decode = |field, value: &Field| match &value.element_type {
            Some(name) => {
                let element = Oid::from(input(pg_sys::REGTYPEOID, name).value() as u32);
                let text = CString::new(value.text.as_str()).unwrap_or_default();
                // SAFETY: `array_in` takes any element type, even an array.
                unsafe {
                    pg_sys::OidInputFunctionCall(pg_sys::F_ARRAY_IN.into(), text.as_ptr().cast_mut(), element, -1)
                }
            }
            None => input(portable_type(&field), &value.text),
        };
        let fields = statistics.map(|it| {
            it.0.iter().zip(row.fields()).map(|(value, field)| Some(decode(field, value.as_ref()?))).collect()
        });
        // SAFETY: each value comes from the input function of its field.
        unsafe { row.write(fields) };
    }
}

fn portable_type(field: &pg_sys::FormData_pg_attribute) -> Oid {
    match field.atttypid {
        pg_sys::OIDOID if (field.attnum as u32) < pg_sys::Anum_pg_statistic_stacoll1 => pg_sys::REGOPERATOROID,
        pg_sys::OIDOID => pg_sys::REGCOLLATIONOID,
        kind => kind,
    }
}

/// The data of a statistics object. Its types have no input functions, so it is binary.
#[derive(Serialize, Deserialize)]
pub struct ExtendedStatistics(Vec<Option<Vec<u8>>>);

impl ExtendedStatistics {
    pub fn read(object: Oid, is_inherited: bool) -> Option<Self> {
        let values = Row::of_object(object, is_inherited).read()?.into_iter();
        // SAFETY: all fields are varlenas.
        Some(Self(values.map(|value| value.map(|value| unsafe { varlena::bytes(value) }.to_vec())).collect()))
    }

    /// # Safety
    /// The statistics must come from the same build of PostgreSQL, and an object with the same column numbers and built-in types.
    pub unsafe fn write(statistics: Option<&Self>, object: Oid, is_inherited: bool) {
        let fields = statistics.map(|it| it.0.iter().map(|bytes| Some(varlena::value(&[bytes.as_deref()?]))).collect());
        // SAFETY: the fields are varlenas in a format that depends only on the build, the column numbers and the built-in types.
        unsafe { Row::of_object(object, is_inherited).write(fields) };
    }
}
