//! Recognizes expressions that read a constant path of a `jsonb` column.

use super::compile_calls::as_call;
use super::kernels::arrays::{Element, elements};
use super::kernels::jsonb::{MAX_CONTAINED_BYTES, classify};
use crate::columnar::read::reader::{Detail, JsonField};
use crate::columnar::stripe::columns::is_jsonb;
use crate::pg::catalog::BuiltinType;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, View, child, children};
use crate::pg::pg_sys::{self, Var};
use orochi_encoding::json::{Json, KeyPath, Type};

/// What is computed from the value at a path.
pub enum Usage {
    /// The value, or its part at `rest`: further elements for `#>`, of which the first may be an array index.
    Extract { rest: Vec<String>, as_text: bool },
    /// `?`, `?|`, `?&` or `jsonb_typeof` of this operand.
    Inspect(NodeRef),
    /// IS NULL, or IS NOT NULL if false.
    IsNull(bool),
    /// `@>` with an object.
    Contains(Vec<Leaf>),
}

/// A scalar, array or empty object that must be contained at a path.
pub struct Leaf {
    pub field: JsonField,
    r#type: Type,
    data: Vec<u8>,
}

impl Leaf {
    pub fn value(&self) -> Json<'_> {
        Json { r#type: self.r#type, data: &self.data }
    }
}

/// An expression that depends only on the value at a path of object keys. It cannot fail.
pub struct JsonAccess {
    pub document: Ref<Var>,
    pub field: JsonField,
    pub usage: Usage,
}

impl JsonAccess {
    /// `None` for other expressions, including a plain column.
    pub fn of(expression: NodeRef) -> Option<Self> {
        match expression.view() {
            View::NullTest(test) => Some(Self::value(child!(test.arg)?)?.outline(Usage::IsNull(test.tests_for_null()))),
            View::SubscriptingRef(reference) if reference.refassgnexpr.is_null() => {
                let container = Self::value(child!(reference.refexpr)?)?;
                let element = |subscript: NodeRef| match subscript.constant_value::<i32>() {
                    Some(index) => Some(index.to_string().into_bytes()),
                    None => subscript.constant_bytes().map(<[u8]>::to_vec),
                };
                let path: Vec<_> =
                    children!(reference.refupperindexpr).into_iter().map(element).collect::<Option<_>>()?;
                container.follow(path.iter().map(Vec::as_slice), false)
            }
            _ => as_call(expression).and_then(|(function, arguments)| Self::of_call(function.to_u32(), &arguments)),
        }
    }

    fn of_call(function: u32, arguments: &[NodeRef]) -> Option<Self> {
        match (function, arguments) {
            (pg_sys::F_JSONB_OBJECT_FIELD | pg_sys::F_JSONB_OBJECT_FIELD_TEXT, &[object, key]) => {
                let mut access = Self::value(object)?;
                access.field.path = access.field.path.child(key.constant_bytes()?);
                access.follow(std::iter::empty(), function == pg_sys::F_JSONB_OBJECT_FIELD_TEXT)
            }
            (pg_sys::F_JSONB_EXTRACT_PATH | pg_sys::F_JSONB_EXTRACT_PATH_TEXT, &[object, path]) => Self::value(object)?
                .follow(
                    elements(path.constant_bytes()?, Element::Text)?,
                    function == pg_sys::F_JSONB_EXTRACT_PATH_TEXT,
                ),
            (
                pg_sys::F_JSONB_EXISTS
                | pg_sys::F_JSONB_EXISTS_ANY
                | pg_sys::F_JSONB_EXISTS_ALL
                | pg_sys::F_JSONB_TYPEOF,
                &[object, ref keys @ ..],
            ) if keys.iter().all(|keys| keys.as_const().is_some()) => {
                Some(Self::value(object)?.outline(Usage::Inspect(object)))
            }
            (pg_sys::F_JSONB_CONTAINS, &[object, wanted]) | (pg_sys::F_JSONB_CONTAINED, &[wanted, object]) => {
                let wanted = Json::root(wanted.constant_bytes().filter(|bytes| bytes.len() <= MAX_CONTAINED_BYTES)?)?;
                let (access, mut leaves) = (wanted.object().and(Self::value(object))?, Vec::new());
                add_leaves(access.field.clone(), wanted, &mut leaves);
                Some(access.outline(Usage::Contains(leaves)))
            }
            _ => None,
        }
    }

    /// A `jsonb` column, or the value at a path of one.
    fn value(expression: NodeRef) -> Option<Self> {
        stack::check_depth();
        let Some(document) = expression.without_relabeling().as_var() else {
            return Self::of(expression).filter(|access| access.result_type() == Some(BuiltinType::Jsonb));
        };
        let column = usize::try_from(document.varattno - 1)
            .ok()
            .filter(|_| document.varlevelsup == 0 && is_jsonb(document.vartype))?;
        let field = JsonField { column, path: KeyPath::default(), detail: Detail::Whole };
        Some(Self { document, field, usage: Usage::Extract { rest: Vec::new(), as_text: false } })
    }

    /// Applies `#>` or `#>>`.
    fn follow<'a>(mut self, path: impl Iterator<Item = &'a [u8]>, as_text: bool) -> Option<Self> {
        let is_key = |key: &&[u8]| !key.iter().any(u8::is_ascii_digit) || key.iter().any(u8::is_ascii_alphabetic);
        let mut path = path.peekable();
        while let Some(key) = path.next_if(is_key) {
            self.field.path = self.field.path.child(key);
        }
        let rest = path.map(|element| String::from_utf8(element.to_vec()).ok()).collect::<Option<_>>()?;
        self.field.detail = if as_text { Detail::NonNull } else { Detail::Whole };
        (!self.field.path.is_root()).then_some(Self { usage: Usage::Extract { rest, as_text }, ..self })
    }

    fn outline(self, usage: Usage) -> Self {
        Self { field: JsonField { detail: Detail::Outline, ..self.field }, usage, document: self.document }
    }

    /// Whether this is IS NULL or IS NOT NULL on the column itself.
    pub fn is_column_null_test(&self) -> bool {
        matches!(self.usage, Usage::IsNull(_)) && self.field.path.is_root()
    }

    /// `text` or `jsonb`, if the result is the field itself.
    pub fn result_type(&self) -> Option<BuiltinType> {
        let Usage::Extract { rest, as_text } = &self.usage else { return None };
        rest.is_empty().then_some(if *as_text { BuiltinType::Text } else { BuiltinType::Jsonb })
    }
}

/// An object is contained if each of its leaves is.
fn add_leaves(field: JsonField, wanted: Json<'_>, leaves: &mut Vec<Leaf>) {
    if let Some(object) = wanted.object().filter(|object| object.count > 0) {
        return object
            .members()
            .for_each(|(key, value)| add_leaves(JsonField { path: field.path.child(key), ..field }, value, leaves));
    }
    let detail = if wanted.r#type == Type::Null { Detail::Outline } else { Detail::NonNull };
    leaves.push(Leaf { field: JsonField { detail, ..field }, r#type: wanted.r#type, data: wanted.data.to_vec() });
}

/// Whether a node is a `jsonb` operator whose right operand depends on a statement's parameter, as in `doc ->> $1`.
pub fn has_parameterized_path(node: NodeRef) -> bool {
    let operands =
        node.as_op().filter(|call| classify(call.opfuncid.to_u32()).is_some()).and_then(|call| call.operands());
    let mut is_parameter = |part: NodeRef| matches!(part.view(), View::Param(parameter) if parameter.paramkind == pg_sys::ParamKind::PARAM_EXTERN);
    operands.is_some_and(|[_, path]| path.contains(&mut is_parameter))
}

/// The parts of a relation's `jsonb` columns that expressions read. `None` if they refer to the whole row.
pub fn used_fields(expressions: impl IntoIterator<Item = NodeRef>, relation: i32) -> Option<Vec<JsonField>> {
    let (mut pending, mut fields) = (Vec::from_iter(expressions), Vec::new());
    while let Some(node) = pending.pop() {
        let access = match node.as_var() {
            Some(var) if var.varno == relation && var.varattno == 0 => return None,
            Some(_) => JsonAccess::value(node),
            None => JsonAccess::of(node),
        };
        let Some(access) = access.filter(|access| access.document.varno == relation) else {
            node.for_each_child(|child| pending.push(child));
            continue;
        };
        fields.push(access.field);
        if let Usage::Contains(leaves) = access.usage {
            fields.extend(leaves.into_iter().map(|leaf| leaf.field));
        }
    }
    Some(fields)
}
