//! Evaluates a [`JsonAccess`] from subcolumns. Batches without them use the same expression on whole documents.

use super::blend::blend;
use super::compile::Compiler;
use super::datums::VARLENA;
use super::json_access::{JsonAccess, Leaf, Usage};
use super::rewrite::substitute;
use super::{Input, Op, Program, Stop};
use crate::columnar::read::reader::{JsonField, RowReader};
use crate::columnar::store::Store;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, build};
use crate::pg::pg_sys;
use orochi_encoding::json::{Json, ValueKind};
use orochi_encoding::{Selection, Vector};
use orochi_kernels::batch::{Column, Kind, NumberFormat, NumberTexts, Values, column_of};
use std::rc::Rc;

/// A node that reads subcolumns.
pub struct FieldRead {
    pub field: JsonField,
    form: Form,
    /// The node that computes the same from whole documents.
    whole: usize,
}

enum Form {
    Jsonb,
    /// The node converts values of other or mixed kinds.
    Text(usize),
    /// The node computes the result from the field's `jsonb`.
    Derived(usize),
    Contains(Vec<Leaf>),
}

/// The result of a [`FieldRead`] for a batch.
#[allow(clippy::large_enum_variant, reason = "only returned, and usually a column")]
pub enum FieldValues {
    Read(Column),
    /// Those of another node.
    Delegated(usize),
}

fn column(vector: Rc<Vector>, kind: Kind) -> Result<Column, OrochiError> {
    column_of(vector, kind)
        .ok_or_else(|| OrochiError::Internal("stored type of a subcolumn does not match its kind".into()))
}

impl FieldRead {
    pub fn without_subcolumns(&self) -> FieldValues {
        FieldValues::Delegated(self.whole)
    }

    /// Evaluates some rows of the reader's vector.
    pub fn read(&self, store: &Store, reader: &mut RowReader, rows: &Selection) -> Result<FieldValues, OrochiError> {
        if !reader.stripe().footer().is_shredded(self.field.column) {
            return Ok(self.without_subcolumns());
        }
        Ok(match &self.form {
            Form::Jsonb => FieldValues::Read(match self.typed(store, reader, rows, NumberFormat::Jsonb)? {
                Some(numbers) => numbers,
                None => column(reader.json_values(store, &self.field, rows)?, Kind::Bytes(VARLENA))?,
            }),
            Form::Text(node) => self
                .typed(store, reader, rows, NumberFormat::Text)?
                .map_or(FieldValues::Delegated(*node), FieldValues::Read),
            Form::Derived(node) => FieldValues::Delegated(*node),
            Form::Contains(leaves) => FieldValues::Read(self.contains(store, reader, leaves, rows)?),
        })
    }

    /// The values without copying, if one subcolumn has all of them.
    fn typed(
        &self,
        store: &Store,
        reader: &mut RowReader,
        rows: &Selection,
        format: NumberFormat,
    ) -> Result<Option<Column>, OrochiError> {
        Ok(match reader.typed_values(store, &self.field)?.as_deref() {
            Some([]) => Some(Column::null(Kind::Bytes(VARLENA))),
            Some([(ValueKind::Text, texts)]) if format == NumberFormat::Text => {
                Some(column(texts.clone(), Kind::Bytes(VARLENA))?)
            }
            Some([(ValueKind::Number, numbers)]) => match column(numbers.clone(), Kind::Numeric)? {
                Column { values: Values::Decimals(numbers), nulls, same } => {
                    let rows = rows.and(&Selection::first(numbers.integers.len())).and_not(&nulls);
                    Some(Column { values: NumberTexts::values(numbers, &rows, format), nulls, same })
                }
                _ => None,
            },
            _ => None,
        })
    }

    fn contains(
        &self,
        store: &Store,
        reader: &mut RowReader,
        leaves: &[Leaf],
        rows: &Selection,
    ) -> Result<Column, OrochiError> {
        let mut matching = *rows;
        for leaf in leaves {
            if matching.is_empty() {
                break;
            }
            let values = column(reader.json_values(store, &leaf.field, &matching)?, Kind::Bytes(VARLENA))?;
            matching = matching.and_not(&values.null_rows());
            let Some(bytes) = values.bytes() else { continue };
            let (contents, wanted) = (bytes.contents(), leaf.value());
            let test = |entry| Json::root(contents.get(entry)).is_some_and(|value| value.contains(wanted));
            matching = match &bytes.codes {
                Some(codes) => matching.with_codes(codes, &Selection::first(bytes.starts.len()).filter(test)),
                None if values.same && test(0) => matching,
                None if values.same => Selection::none(),
                None => matching.filter(test),
            };
        }
        let others = rows.and_not(&matching);
        let has_nulls = reader.stripe().footer().columns()[self.field.column].null_count > 0;
        if others.is_empty() || (self.field.path.is_root() && !has_nulls) {
            return Ok(Column::truth(matching, Selection::none()));
        }
        let operands = column(reader.json_values(store, &self.field, &others)?, Kind::Bytes(VARLENA))?;
        Ok(Column::truth(matching, others.and(&operands.null_rows())))
    }
}

impl Program {
    pub(super) fn field(
        &mut self,
        read: &FieldRead,
        kind: Kind,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        if rows.is_empty() {
            return blend(kind, &[], input.len());
        }
        match input.field(read, rows)? {
            FieldValues::Read(column) => Ok(Rc::new(column)),
            FieldValues::Delegated(node) => self.value(node, rows, input),
        }
    }
}

impl Compiler {
    /// `None` unless the expression can be evaluated from the input's subcolumns.
    pub(super) fn json_access(&self, expression: NodeRef) -> Option<JsonAccess> {
        self.has_subcolumns.then(|| JsonAccess::of(expression))?.filter(|access| self.input(&access.document).is_some())
    }

    /// Wraps `whole`, the node that evaluates `expression` on whole documents.
    pub(super) fn field_read(
        &mut self,
        expression: NodeRef,
        access: JsonAccess,
        kind: Kind,
        whole: usize,
    ) -> Result<usize, OrochiError> {
        let (document, field) = (access.document.node(), access.field);
        let read = |form| Op::Field(Box::new(FieldRead { field: field.clone(), form, whole }));
        // Compiles a function of the document, and applies it to the field instead. Only batches with subcolumns reach it.
        let mut derive = |call| match self.call(call, kind)? {
            Some(Op::Call(call, mut arguments)) => {
                arguments[0] = self.push(read(Form::Jsonb), Kind::Bytes(VARLENA));
                Ok::<_, OrochiError>(self.push(Op::Call(call, arguments), kind))
            }
            _ => Ok(whole),
        };
        let form = match access.usage {
            Usage::Extract { rest, as_text: false } if rest.is_empty() => Form::Jsonb,
            Usage::Extract { rest, as_text } => {
                let function = if as_text { pg_sys::F_JSONB_EXTRACT_PATH_TEXT } else { pg_sys::F_JSONB_EXTRACT_PATH };
                let form = if rest.is_empty() { Form::Text } else { Form::Derived };
                let arguments = [document, build::constant(BuiltinType::TextArray.oid(), rest)];
                form(derive(build::call(function.into(), expression.result_type(), &arguments))?)
            }
            Usage::Inspect(operand) => {
                Form::Derived(derive(substitute(expression, &|node| node.is(operand).then_some(document)))?)
            }
            Usage::IsNull(wanted) => {
                let operand = self.push(read(Form::Jsonb), Kind::Bytes(VARLENA));
                Form::Derived(self.push(Op::Is(None, wanted, operand), kind))
            }
            Usage::Contains(leaves) => Form::Contains(leaves),
        };
        Ok(self.push(read(form), kind))
    }
}
