//! Values between nodes, as text that does not depend on the session's settings.
//!
//! A value that a node sends is taken as it is. A domain's input function would reject the NULL of an outer join, or an old row under a
//! NOT VALID constraint, and anonymous records have no input function at all.

use crate::pg::catalog::types::{self, TypeLayout};
use crate::pg::catalog::{self, BuiltinType, TypeKind, delimiter};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::Descriptor;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, child, children, items};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server;
use crate::pg::types::array::FlatArray;
use crate::pg::types::exact_text::{ExactArrays, ExactText};
use crate::pg::types::range;
use crate::pg::types::text_functions::{TextInput, TextOutput};
use std::ffi::CStr;

/// Prints values of one type. Valid as long as the memory context in which it was created.
pub struct Encoder {
    output: TextOutput,
    qualifies_names: bool,
}

impl Encoder {
    pub fn new(kind: Oid) -> Self {
        Self { output: TextOutput::of(kind), qualifies_names: catalog::contains_oid_alias(kind) }
    }

    /// # Safety
    /// `value` must have the encoder's type. The text is allocated in the current memory context, and must not be used after its reset.
    pub unsafe fn encode<'a>(&mut self, value: Datum) -> &'a CStr {
        let _exact = ExactText::begin();
        // SAFETY: `value` has the type for which the output function was looked up.
        let mut print = || unsafe { self.output.print(value) };
        if self.qualifies_names { server::with_system_names(print) } else { print() }
    }
}

/// Parses values of one type. Valid as long as the memory context in which it was created.
pub struct Decoder {
    input: TextInput,
    parts: Parts,
}

/// What remains to be decoded after the input function has split a value into strings.
enum Parts {
    None,
    Elements(Oid, Box<Decoder>),
    /// The descriptor of the result, and a decoder for each field that is not dropped.
    Fields(Descriptor<'static>, Vec<Option<Decoder>>),
    /// A range or multirange type, and the decoder of its bounds.
    Bounds(Oid, Box<Decoder>),
}

impl Decoder {
    pub fn new(kind: Oid, typmod: i32) -> Self {
        stack::check_depth();
        let (kind, typmod) = types::base_with_typmod(kind, typmod);
        let element = catalog::element_type(kind);
        if catalog::is_builtin(kind) {
            Self::with_input(kind, typmod, Parts::None)
        } else if TypeKind::of(kind) == TypeKind::Composite {
            // SAFETY: the lookup raises an error, or returns a copy in the decoder's memory context.
            Self::of_fields(unsafe { Descriptor::of(pg_sys::lookup_rowtype_tupdesc_copy(kind, -1)) }, &[])
        } else if may_contain_domain(element) {
            Self::of_elements(element, Self::new(element, typmod))
        } else if let Some(bound) = range::bound_type(kind).filter(|bound| may_contain_domain(*bound)) {
            Self::with_input(BuiltinType::Cstring.oid(), -1, Parts::Bounds(kind, Box::new(Self::new(bound, -1))))
        } else {
            Self::with_input(kind, typmod, Parts::None)
        }
    }

    /// For the results of an expression, which also tells the fields of an anonymous record.
    pub fn for_expression(value: NodeRef) -> Self {
        stack::check_depth();
        let plain = || Self::new(value.result_type(), value.typmod());
        if ![BuiltinType::Record.oid(), BuiltinType::RecordArray.oid()].contains(&value.result_type()) {
            return plain();
        }
        if let Some(first) =
            value.cast::<pg_sys::ArrayExpr>().and_then(|array| children!(array.elements).first().copied())
        {
            let first_decoder = Self::for_expression(first);
            return if BuiltinType::Record.is(first.result_type()) {
                Self::of_elements(BuiltinType::Record.oid(), first_decoder)
            } else {
                first_decoder
            };
        }
        let fields = value.cast::<pg_sys::RowExpr>().map(|row| children!(row.args)).unwrap_or_default();
        // SAFETY: the function reads a handle's expression, and returns null or a descriptor in the current memory context.
        match unsafe { Ref::new(pg_sys::get_expr_result_tupdesc(value.raw(), true)) }.map(Descriptor::from) {
            None => only_branch(value).map_or_else(plain, Self::for_expression),
            Some(descriptor) => Self::of_fields(descriptor.bless(), &fields),
        }
    }

    fn with_input(kind: Oid, typmod: i32, parts: Parts) -> Self {
        Self { input: TextInput::of(kind, typmod), parts }
    }

    fn of_elements(kind: Oid, element: Self) -> Self {
        Self { input: TextInput::splitting_array(delimiter(kind)), parts: Parts::Elements(kind, Box::new(element)) }
    }

    /// `values` is empty, or has the expression of each field.
    pub fn of_fields(descriptor: Descriptor<'static>, values: &[NodeRef]) -> Self {
        let fields = Vec::from_iter(descriptor.attributes().iter().enumerate().map(|(index, field)| {
            let by_type = || Self::new(field.atttypid, field.atttypmod);
            (!field.attisdropped).then(|| values.get(index).copied().map_or_else(by_type, Self::for_expression))
        }));
        Self {
            input: TextInput::splitting_record(fields.iter().flatten().count()),
            parts: Parts::Fields(descriptor, fields),
        }
    }

    /// The value is allocated in the current memory context.
    pub fn decode(&mut self, text: &CStr) -> Datum {
        let _exact = ExactArrays::begin();
        let split = |values: Vec<Option<Datum>>| -> (Vec<_>, Vec<_>) {
            values.into_iter().map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip()
        };
        let is_xml = BuiltinType::Xml.is(self.input.element_type());
        let mut parse = || self.input.parse(text);
        let parsed = match is_xml && !server::session_settings::equals(c"xmloption", c"content") {
            true => server::with_setting(c"xmloption", Some(c"content"), parse),
            false => parse(),
        };
        // SAFETY: with parts, `parsed` is a flat array or record of cstrings. The new value has one decoded part for each of them.
        unsafe {
            match &mut self.parts {
                Parts::None => parsed,
                Parts::Bounds(kind, decoder) => range::parse(*kind, text, &mut |bound| decoder.decode(bound))
                    .ok_or_else(|| OrochiError::Internal("another node has sent a malformed range".into()))
                    .or_raise(),
                Parts::Elements(kind, decoder) => {
                    let decode = |part: Option<Datum>| Some(decoder.decode(CStr::from_ptr(part?.cast_mut_ptr())));
                    let (mut values, mut nulls) = split(FlatArray::from_datum(parsed).elements().map(decode).collect());
                    let strings = parsed.cast_mut_ptr::<pg_sys::ArrayType>();
                    let (rank, lengths) = ((*strings).ndim, strings.add(1).cast::<i32>());
                    let (bounds, TypeLayout { len, by_value, align }) =
                        (lengths.add(rank as usize), TypeLayout::of(*kind));
                    pg_sys::construct_md_array(
                        values.as_mut_ptr(),
                        nulls.as_mut_ptr(),
                        rank,
                        lengths,
                        bounds,
                        *kind,
                        len.into(),
                        by_value,
                        align,
                    )
                    .into()
                }
                Parts::Fields(descriptor, decoders) => {
                    let mut numbers = 1..;
                    let decode = |decoder: &mut Option<Self>| {
                        let (decoder, mut is_null) = (decoder.as_mut()?, false);
                        let part = pg_sys::GetAttributeByNum(parsed.cast_mut_ptr(), numbers.next()?, &mut is_null);
                        (!is_null).then(|| decoder.decode(CStr::from_ptr(part.cast_mut_ptr())))
                    };
                    let (mut values, mut nulls) = split(decoders.iter_mut().map(decode).collect());
                    (*pg_sys::heap_form_tuple(descriptor.raw(), values.as_mut_ptr(), nulls.as_mut_ptr())).t_data.into()
                }
            }
        }
    }
}

fn may_contain_domain(kind: Oid) -> bool {
    stack::check_depth();
    !catalog::is_builtin(kind)
        && ([TypeKind::Domain, TypeKind::Composite].contains(&TypeKind::of(kind))
            || may_contain_domain(range::bound_type(kind).unwrap_or_else(|| catalog::element_type(kind))))
}

/// The result of `CASE WHEN condition THEN result END`.
fn only_branch(value: NodeRef) -> Option<NodeRef> {
    let case = value.cast::<pg_sys::CaseExpr>()?;
    let [when] = items!(case.args, CaseWhen).collect::<Vec<_>>()[..] else { return None };
    child!(case.defresult)?.as_const().filter(|otherwise| otherwise.constisnull).and(child!(when.result))
}
