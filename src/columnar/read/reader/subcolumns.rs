//! Reads parts of [shredded](orochi_encoding::json) `jsonb` documents in the reader's vector.

use super::RowReader;
use crate::columnar::store::Store;
use crate::pg::error::OrochiError;
use orochi_encoding::json::{self, KeyPath, Subcolumn, ValueKind};
use orochi_encoding::{Selection, Vector};
use std::rc::Rc;

/// How much of the value at a path is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Whole,
    /// A JSON null may become SQL's NULL.
    NonNull,
    /// Of an object, only the keys.
    Outline,
}

/// A part of a column's documents.
#[derive(Debug, Clone)]
pub struct JsonField {
    pub column: usize,
    pub path: KeyPath,
    pub detail: Detail,
}

impl JsonField {
    pub fn needs(&self, subcolumn: &Subcolumn) -> bool {
        usize::from(subcolumn.column) == self.column
            && if self.detail == Detail::Outline {
                subcolumn.path == self.path
            } else {
                subcolumn.path.starts_with(&self.path)
            }
    }
}

type TypedVectors = Vec<(ValueKind, Rc<Vector>)>;

impl RowReader {
    /// Restricts the documents in rows to some fields, in the columns that have any. Their other members are unspecified.
    pub fn with_fields(self, fields: Option<Rc<[JsonField]>>) -> Self {
        Self { fields, ..self }
    }

    pub(super) fn fields_of(&self, column: usize) -> Option<Rc<[JsonField]>> {
        self.fields.clone().filter(|fields| fields.iter().any(|field| field.column == column))
    }

    /// The stored numbers of the subcolumns that are read of a column.
    pub(super) fn wanted_subcolumns(&self, column: usize) -> impl Iterator<Item = usize> {
        let fields = self.fields_of(column);
        self.stripe.footer().subcolumns(column).filter_map(move |(number, subcolumn)| {
            fields.as_ref().is_none_or(|fields| fields.iter().any(|field| field.needs(subcolumn))).then_some(number)
        })
    }

    /// The subcolumns that have values of a field in this vector. `None` if the residuals may have further values.
    pub fn typed_values(&mut self, store: &Store, field: &JsonField) -> Result<Option<TypedVectors>, OrochiError> {
        let (stripe, vector, mut found) = (self.stripe.clone(), self.vector.unwrap_or(0), None);
        for (number, subcolumn) in
            stripe.footer().subcolumns(field.column).filter(|(_, known)| known.path == field.path)
        {
            if vector < subcolumn.complete_from || (subcolumn.has_json_nulls && field.detail != Detail::NonNull) {
                return Ok(None);
            }
            let values = Some(self.decoded(store, number, vector)?).filter(|values| !values.is_all_null());
            found.get_or_insert_with(Vec::new).extend(values.map(|values| (subcolumn.kind, values)));
        }
        Ok(found)
    }

    /// A field as `jsonb`, for some rows.
    pub fn json_values(
        &mut self,
        store: &Store,
        field: &JsonField,
        rows: &Selection,
    ) -> Result<Rc<Vector>, OrochiError> {
        let Some(typed) = self.typed_values(store, field)? else {
            return self.assemble(store, field.column, std::slice::from_ref(field), &field.path, rows);
        };
        json::merge(&typed, self.stripe.rows_of(store, self.vector.unwrap_or(0))?, rows)
            .map_err(|error| self.stripe.column_error(store, field.column, error.into()))
    }

    /// The values at a path, from the residuals and the subcolumns of some fields.
    pub(super) fn assemble(
        &mut self,
        store: &Store,
        column: usize,
        fields: &[JsonField],
        path: &KeyPath,
        rows: &Selection,
    ) -> Result<Rc<Vector>, OrochiError> {
        let (stripe, vector, mut subcolumns) = (self.stripe.clone(), self.vector.unwrap_or(0), Vec::new());
        let residuals = self.decoded(store, stripe.footer().residual(column), vector)?;
        for (number, subcolumn) in stripe.footer().subcolumns(column) {
            let is_needed = fields.iter().any(|field| field.needs(subcolumn));
            subcolumns.push(if is_needed {
                Some((subcolumn.kind, self.decoded(store, number, vector)?))
            } else {
                None
            });
        }
        let recycled = self.recycled.take(column).and_then(Rc::into_inner).unwrap_or_default();
        json::assemble(&residuals, &subcolumns, path, rows, recycled)
            .map(Rc::new)
            .map_err(|error| stripe.column_error(store, column, error.into()))
    }
}
