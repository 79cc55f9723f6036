//! Zone maps for `doc ->> 'key'` and for casts of `jsonb` fields to numbers.

use crate::columnar::read::reader::{Detail, JsonField};
use crate::columnar::store::Store;
use crate::columnar::stripe::OpenStripe;
use crate::execution::expression::json_access::{JsonAccess, Usage};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, View, child, nodes};
use crate::pg::pg_sys;
use orochi_encoding::json::{Subcolumn, Type, ValueKind};
use orochi_encoding::{Order, Physical, VectorEntry, Zone, order_keys};

/// A field as a value of an SQL type.
#[derive(Debug)]
pub struct TypedField {
    pub field: JsonField,
    pub r#type: BuiltinType,
}

impl TypedField {
    /// `None` unless the expression is a field of the relation that can have zone maps.
    pub fn of(expression: NodeRef, relation: i32) -> Option<Self> {
        use BuiltinType::{Float8, Int2, Int4, Int8, Jsonb, Numeric, Text};
        const CASTS: [u32; 5] = [
            pg_sys::F_INT2_JSONB,
            pg_sys::F_INT4_JSONB,
            pg_sys::F_INT8_JSONB,
            pg_sys::F_FLOAT8_JSONB,
            pg_sys::F_NUMERIC_JSONB,
        ];
        let r#type = BuiltinType::of(expression.result_type())?;
        let (operand, operand_type) = match (expression.view(), r#type) {
            (_, Text) => (expression.without_relabeling(), Text),
            (View::CoerceViaIO(cast), Int2 | Int4 | Int8 | Float8 | Numeric) => (child!(cast.arg)?, Text),
            (View::FuncExpr(cast), _) if CASTS.contains(&cast.funcid.to_u32()) => (nodes!(cast.args).only()?, Jsonb),
            _ => return None,
        };
        let access = JsonAccess::of(operand).filter(|access| access.document.varno == relation)?;
        (access.result_type() == Some(operand_type)).then_some(Self { field: access.field, r#type })
    }

    /// The first string or number that a `@>` clause requires, with its keys.
    pub fn contained(clause: NodeRef, relation: i32) -> Option<(Self, Zone)> {
        let Usage::Contains(leaves) = JsonAccess::of(clause).filter(|access| access.document.varno == relation)?.usage
        else {
            return None;
        };
        leaves.into_iter().find_map(|leaf| {
            let (r#type, order) = match leaf.value().r#type {
                Type::String => (BuiltinType::Text, Order::Bytes),
                Type::Number => (BuiltinType::Numeric, Order::Decimal),
                _ => return None,
            };
            // A string has no header here.
            let keys = order_keys(order, Physical::CString, leaf.value().data)?;
            Some((Self { field: leaf.field, r#type }, keys))
        })
    }

    /// Returns a function that gives a vector's NULL count and its zone map in the order of the type.
    /// These are unknown if the vector has values of another kind, or the cast could fail.
    pub fn entries<'a>(
        &'a self,
        store: &Store,
        stripe: &'a OpenStripe,
    ) -> Result<impl Fn(usize) -> Option<VectorEntry> + use<'a>, OrochiError> {
        let kind = if self.r#type == BuiltinType::Text { ValueKind::Text } else { ValueKind::Number };
        let mut directories = Vec::new();
        for (number, subcolumn) in stripe.footer().subcolumns(self.field.column) {
            if subcolumn.path == self.field.path && (self.field.detail == Detail::NonNull || !subcolumn.has_json_nulls)
            {
                directories.push((subcolumn, stripe.directory(store, number)?));
            }
        }
        Ok(move |vector: usize| {
            let mut found = None;
            for (subcolumn, directory) in &directories {
                let entry = *directory.entries().get(vector).filter(|_| vector >= subcolumn.complete_from as usize)?;
                if entry.null_count < entry.rows {
                    let zone = self.convert(entry.zone.filter(|_| subcolumn.kind == kind)?, subcolumn)?;
                    found = Some(VectorEntry { zone: Some(zone), ..entry });
                }
                found.get_or_insert(entry);
            }
            found
        })
    }

    fn convert(&self, zone: Zone, subcolumn: &Subcolumn) -> Option<Zone> {
        let [low, high] = zone.float_bounds();
        let is_within = |limit: f64| -limit < low && high < limit;
        let limit = match self.r#type {
            BuiltinType::Int2 => i16::MAX.into(),
            BuiltinType::Int4 => i32::MAX.into(),
            BuiltinType::Int8 => i64::MAX as f64,
            // The keys of numerics are those of nearby doubles.
            BuiltinType::Float8 => return (is_within(f64::MAX) && subcolumn.max_scale < u8::MAX).then_some(zone),
            _ => return Some(zone),
        };
        (is_within(limit) && subcolumn.max_scale == 0)
            .then(|| Zone::of_integers(low.ceil() as i64, high.floor() as i64))
    }
}
