//! Chooses the Parquet type of each column.

use super::scalar::{Encoder, function};
use super::{NumericAs, TypeOptions};
use crate::pg::catalog::columns::{Category, Type};
use crate::pg::copy::OutputColumn;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::attributes;
use crate::pg::{catalog, pg_sys};
use orochi_formats::parquet_writer::{FieldType, MAX_DEPTH, Scalar};
use std::ffi::c_char;
use std::ops::Range;

const MAX_LEAVES: usize = 10_000;

pub struct Node {
    pub leaves: Range<usize>,
    pub shape: Shape,
}

pub enum Shape {
    Scalar(Encoder),
    Array(Box<Array>),
    /// Fields have their attribute index.
    Composite {
        descriptor: pg_sys::TupleDesc,
        fields: Vec<(usize, Node)>,
    },
}

pub struct Array {
    pub element: Node,
    /// The element's `typlen`, `typbyval` and `typalign`.
    pub storage: (i16, bool, c_char),
    pub dimensions: usize,
    /// Whether `dimensions` comes from a value, instead of a declaration.
    pub is_settled: bool,
    pub outer_lists: u8,
    /// From a vector to `real[]`.
    pub cast: Option<pg_sys::FmgrInfo>,
}

#[derive(Clone, Copy, Default)]
pub struct Depth {
    lists: usize,
    structs: usize,
}

pub struct Planner {
    pub leaves: usize,
    pub options: TypeOptions,
    pub fallbacks: Vec<(String, pg_sys::Oid)>,
}

type Members = (Vec<Node>, Vec<(String, FieldType)>);

impl Planner {
    pub fn members(&mut self, columns: &[OutputColumn], depth: Depth) -> Result<Members, OrochiError> {
        columns
            .iter()
            .map(|column| self.plan(column, depth).map(|(node, field)| (node, (column.name.clone(), field))))
            .collect()
    }

    fn plan(&mut self, column: &OutputColumn, depth: Depth) -> Result<(Node, FieldType), OrochiError> {
        if depth.lists + depth.structs > MAX_DEPTH || self.leaves >= MAX_LEAVES {
            let what = format!(
                "field \"{}\" exceeds the Parquet limits of {MAX_DEPTH} nesting levels and {MAX_LEAVES} columns",
                column.name
            );
            return Err(OrochiError::LimitExceeded { what });
        }
        let (first_leaf, mut typmod) = (self.leaves, column.typmod);
        // SAFETY: a system cache lookup, which writes to a local and raises an error for an unknown type.
        let kind = unsafe { pg_sys::getBaseTypeAndTypmod(column.kind, &mut typmod) };
        let element =
            |kind, typmod| OutputColumn { name: column.name.clone(), kind, typmod, dimensions: 0, is_whole: false };
        let (shape, field) = match catalog::element_type(kind) {
            // The subscripts of these two start at 0.
            of if of != pg_sys::InvalidOid && !matches!(kind, pg_sys::INT2VECTOROID | pg_sys::OIDVECTOROID) => {
                self.array(&element(of, typmod), column.dimensions.max(1), None, depth)?
            }
            _ if let cast @ Some(_) = vector_cast(kind) => {
                self.array(&element(pg_sys::FLOAT4OID, -1), 1, cast, depth)?
            }
            _ if let Some(composite) = self.composite(kind, depth)? => composite,
            _ => {
                let numeric_as = self.options.numeric_as.or(column.is_whole.then_some(NumericAs::Decimal { scale: 0 }));
                let (encoder, scalar) = Encoder::new(
                    kind,
                    typmod,
                    depth.lists + depth.structs > 0,
                    TypeOptions { numeric_as, ..self.options },
                );
                let is_expected = match kind {
                    pg_sys::NUMERICOID => numeric_as.is_some(),
                    pg_sys::CHAROID => true,
                    _ => matches!(Type::of(kind).category(), Category::String | Category::Enum),
                };
                if scalar == Scalar::String && !is_expected {
                    self.fallbacks.push((column.name.clone(), kind));
                }
                self.leaves += 1;
                (Shape::Scalar(encoder), FieldType::Scalar(scalar))
            }
        };
        Ok((Node { leaves: first_leaf..self.leaves, shape }, field))
    }

    fn array(
        &mut self,
        element: &OutputColumn,
        dimensions: usize,
        cast: Option<pg_sys::FmgrInfo>,
        depth: Depth,
    ) -> Result<(Shape, FieldType), OrochiError> {
        let mut storage = (0, false, 0);
        // SAFETY: a system cache lookup, whose three outputs are fields of a local.
        unsafe { pg_sys::get_typlenbyvalalign(element.kind, &mut storage.0, &mut storage.1, &mut storage.2) };
        let (element, field) = self.plan(element, Depth { lists: depth.lists + dimensions, ..depth })?;
        let array = Array { element, storage, dimensions, is_settled: false, outer_lists: depth.lists as u8, cast };
        Ok((Shape::Array(Box::new(array)), (0..dimensions).fold(field, |inner, _| FieldType::List(Box::new(inner)))))
    }

    /// `None` unless it is a composite type with fields.
    fn composite(&mut self, kind: pg_sys::Oid, depth: Depth) -> Result<Option<(Shape, FieldType)>, OrochiError> {
        if catalog::type_kind(kind) != pg_sys::TYPTYPE_COMPOSITE {
            return Ok(None);
        }
        // SAFETY: the descriptor is a copy in the current memory context, which outlives the shredder.
        let (descriptor, attributes) = unsafe {
            let descriptor = pg_sys::lookup_rowtype_tupdesc_copy(kind, -1);
            (descriptor, attributes(descriptor))
        };
        let live = (0..attributes.len()).filter(|index| !attributes[*index].attisdropped);
        let columns: Vec<_> = live.clone().map(|index| OutputColumn::of(&attributes[index])).collect();
        let (nodes, fields) = self.members(&columns, Depth { structs: depth.structs + 1, ..depth })?;
        let shape = Shape::Composite { descriptor, fields: live.zip(nodes).collect() };
        Ok((!fields.is_empty()).then_some((shape, FieldType::Struct(fields))))
    }
}

/// The cast of a `vector` or `halfvec` to `real[]`.
fn vector_cast(kind: pg_sys::Oid) -> Option<pg_sys::FmgrInfo> {
    let is_vector = catalog::type_kind(kind) == pg_sys::TYPTYPE_BASE
        && matches!(catalog::type_name(kind).rsplit('.').next(), Some("vector" | "halfvec"));
    let (context, mut cast) = (pg_sys::CoercionContext::COERCION_EXPLICIT, pg_sys::InvalidOid);
    // SAFETY: catalog lookups of two existing types, whose output is a local.
    let path = is_vector
        .then(|| unsafe { pg_sys::find_coercion_pathway(pg_sys::FLOAT4ARRAYOID, kind, context, &mut cast) })?;
    (path == pg_sys::CoercionPathType::COERCION_PATH_FUNC).then(|| function(cast))
}
