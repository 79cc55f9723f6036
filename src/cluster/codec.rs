//! Values between nodes, as text that does not depend on the session's settings.
//!
//! A value that a node sends is taken as it is. A domain's input function would reject the NULL of an outer join, or an old row under a
//! NOT VALID constraint, and anonymous records have no input function at all.

use crate::pg::catalog::delimiter;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, child, children, items};
use crate::pg::pg_sys::{self, Datum, FmgrInfo, Oid, TupleDesc};
use crate::pg::types::exact_text::{ExactArrays, ExactText};
use crate::pg::types::range;
use crate::pg::{catalog, compat, server};
use std::ffi::CStr;
use std::ptr::null_mut;

/// Prints values of one type. Valid as long as the memory context in which it was created.
pub struct Encoder {
    output: FmgrInfo,
    qualifies_names: bool,
}

impl Encoder {
    pub fn new(kind: Oid) -> Self {
        let (mut function, mut output) = (pg_sys::InvalidOid, FmgrInfo::default());
        // SAFETY: catalog lookups that write to locals.
        unsafe {
            pg_sys::getTypeOutputInfo(kind, &mut function, &mut false);
            pg_sys::fmgr_info(function, &mut output);
        }
        Self { output, qualifies_names: catalog::contains_oid_alias(kind) }
    }

    /// # Safety
    /// `value` must have the encoder's type. The text is allocated in the current memory context, and must not be used after its reset.
    pub unsafe fn encode<'a>(&mut self, value: Datum) -> &'a CStr {
        let _exact = ExactText::begin();
        // SAFETY: the type's own output function, which returns a terminated string.
        let mut print = || unsafe { CStr::from_ptr(pg_sys::OutputFunctionCall(&mut self.output, value)) };
        if self.qualifies_names { server::with_system_names(print) } else { print() }
    }
}

/// Parses values of one type. Valid as long as the memory context in which it was created.
pub struct Decoder {
    input: FmgrInfo,
    parameter: Oid,
    typmod: i32,
    parts: Parts,
}

/// What remains to be decoded after the input function has split a value into strings.
enum Parts {
    None,
    Elements(Oid, Box<Decoder>),
    /// The descriptor of the result, and a decoder for each field that is not dropped.
    Fields(TupleDesc, Vec<Option<Decoder>>),
    /// A range or multirange type, and the decoder of its bounds.
    Bounds(Oid, Box<Decoder>),
}

impl Decoder {
    pub fn new(kind: Oid, mut typmod: i32) -> Self {
        stack::check_depth();
        // SAFETY: a catalog lookup that writes to a local.
        let kind = unsafe { pg_sys::getBaseTypeAndTypmod(kind, &mut typmod) };
        let element = catalog::element_type(kind);
        if catalog::is_builtin(kind) {
            Self::with_input(kind, typmod, Parts::None)
        } else if catalog::type_kind(kind) == pg_sys::TYPTYPE_COMPOSITE {
            // SAFETY: a copy of the type's descriptor in the current memory context.
            unsafe { Self::of_fields(pg_sys::lookup_rowtype_tupdesc_copy(kind, -1), &[]) }
        } else if may_contain_domain(element) {
            Self::of_elements(element, Self::new(element, typmod))
        } else if let Some(bound) = range::bound_type(kind).filter(|bound| may_contain_domain(*bound)) {
            Self::with_input(pg_sys::CSTRINGOID, -1, Parts::Bounds(kind, Box::new(Self::new(bound, -1))))
        } else {
            Self::with_input(kind, typmod, Parts::None)
        }
    }

    /// For the results of an expression, which also tells the fields of an anonymous record.
    pub fn for_expression(value: NodeRef) -> Self {
        stack::check_depth();
        let plain = || Self::new(value.result_type(), value.typmod());
        if ![pg_sys::RECORDOID, pg_sys::RECORDARRAYOID].contains(&value.result_type()) {
            return plain();
        }
        if let Some(first) =
            value.cast::<pg_sys::ArrayExpr>().and_then(|array| children!(array.elements).first().copied())
        {
            let first_decoder = Self::for_expression(first);
            return if first.result_type() == pg_sys::RECORDOID {
                Self::of_elements(pg_sys::RECORDOID, first_decoder)
            } else {
                first_decoder
            };
        }
        // SAFETY: returns null or a new descriptor.
        unsafe {
            let fields = value.cast::<pg_sys::RowExpr>().map(|row| children!(row.args)).unwrap_or_default();
            match pg_sys::get_expr_result_tupdesc(value.raw(), true) {
                descriptor if descriptor.is_null() => only_branch(value).map_or_else(plain, Self::for_expression),
                descriptor => Self::of_fields(pg_sys::BlessTupleDesc(descriptor), &fields),
            }
        }
    }

    fn with_input(kind: Oid, typmod: i32, parts: Parts) -> Self {
        let (mut function, mut parameter, mut input) = (pg_sys::InvalidOid, pg_sys::InvalidOid, FmgrInfo::default());
        // SAFETY: catalog lookups that write to locals.
        unsafe {
            pg_sys::getTypeInputInfo(kind, &mut function, &mut parameter);
            pg_sys::fmgr_info(function, &mut input);
        }
        Self { input, parameter, typmod, parts }
    }

    fn of_elements(kind: Oid, element: Self) -> Self {
        let mut array = Self::with_input(pg_sys::CSTRINGARRAYOID, -1, Parts::Elements(kind, Box::new(element)));
        if delimiter(kind) != b',' {
            array.decode(c"{}");
            // SAFETY: that call of array_in has cached an `ArrayMetaState`, from which later ones take the delimiter.
            unsafe { (*array.input.fn_extra.cast::<pg_sys::ArrayMetaState>()).typdelim = delimiter(kind) as _ };
        }
        array
    }

    /// # Safety
    /// `descriptor` must outlive the decoder. `values` is empty, or has the expression of each field.
    unsafe fn of_fields(descriptor: TupleDesc, values: &[NodeRef]) -> Self {
        // SAFETY: every attribute of the new descriptor is initialised before it is registered.
        unsafe {
            let fields = compat::attributes(descriptor).iter().enumerate().map(|(index, field)| {
                let by_type = || Self::new(field.atttypid, field.atttypmod);
                (!field.attisdropped).then(|| values.get(index).copied().map_or_else(by_type, Self::for_expression))
            });
            let fields: Vec<_> = fields.collect();
            let count = fields.iter().flatten().count() as i16;
            let strings = pg_sys::CreateTemplateTupleDesc(count.into());
            (1..=count)
                .for_each(|number| pg_sys::TupleDescInitEntry(strings, number, null_mut(), pg_sys::CSTRINGOID, -1, 0));
            Self::with_input(
                pg_sys::RECORDOID,
                (*pg_sys::BlessTupleDesc(strings)).tdtypmod,
                Parts::Fields(descriptor, fields),
            )
        }
    }

    /// The value is allocated in the current memory context.
    pub fn decode(&mut self, text: &CStr) -> Datum {
        let _exact = ExactArrays::begin();
        let split = |values: Vec<Option<Datum>>| -> (Vec<_>, Vec<_>) {
            values.into_iter().map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip()
        };
        // SAFETY: input functions validate their text. With parts, the result is an array or record of cstrings, and the new value is
        // built from one decoded part for each of them.
        unsafe {
            // The parameter is the type itself, or that of an array's elements.
            let is_xml = self.parameter == pg_sys::XMLOID;
            let mut parse =
                || pg_sys::InputFunctionCall(&mut self.input, text.as_ptr().cast_mut(), self.parameter, self.typmod);
            let parsed = match is_xml && !server::session_settings::equals(c"xmloption", c"content") {
                true => server::with_setting(c"xmloption", Some(c"content"), parse),
                false => parse(),
            };
            match &mut self.parts {
                Parts::None => parsed,
                Parts::Bounds(kind, decoder) => range::parse(*kind, text, &mut |bound| decoder.decode(bound))
                    .ok_or_else(|| OrochiError::Internal("another node has sent a malformed range".into()))
                    .or_raise(),
                Parts::Elements(kind, decoder) => {
                    let decode = |part: Option<Datum>| Some(decoder.decode(CStr::from_ptr(part?.cast_mut_ptr())));
                    let (mut values, mut nulls) = split(array_elements(parsed).into_iter().map(decode).collect());
                    let strings = parsed.cast_mut_ptr::<pg_sys::ArrayType>();
                    let (rank, lengths) = ((*strings).ndim, strings.add(1).cast::<i32>());
                    let (bounds, (size, by_value, align)) = (lengths.add(rank as usize), layout(*kind));
                    pg_sys::construct_md_array(
                        values.as_mut_ptr(),
                        nulls.as_mut_ptr(),
                        rank,
                        lengths,
                        bounds,
                        *kind,
                        size,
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
                    (*pg_sys::heap_form_tuple(*descriptor, values.as_mut_ptr(), nulls.as_mut_ptr())).t_data.into()
                }
            }
        }
    }
}

fn may_contain_domain(kind: Oid) -> bool {
    stack::check_depth();
    !catalog::is_builtin(kind)
        && ([pg_sys::TYPTYPE_DOMAIN, pg_sys::TYPTYPE_COMPOSITE].contains(&catalog::type_kind(kind))
            || may_contain_domain(range::bound_type(kind).unwrap_or_else(|| catalog::element_type(kind))))
}

/// The result of `CASE WHEN condition THEN result END`.
fn only_branch(value: NodeRef) -> Option<NodeRef> {
    let case = value.cast::<pg_sys::CaseExpr>()?;
    let [when] = items!(case.args, CaseWhen).collect::<Vec<_>>()[..] else { return None };
    child!(case.defresult)?.cast::<pg_sys::Const>().filter(|otherwise| otherwise.constisnull).and(child!(when.result))
}

/// Length, whether passed by value, and alignment.
fn layout(kind: Oid) -> (i32, bool, std::ffi::c_char) {
    let (mut size, mut by_value, mut align) = (0, false, 0);
    // SAFETY: a catalog lookup that writes to locals.
    unsafe { pg_sys::get_typlenbyvalalign(kind, &mut size, &mut by_value, &mut align) };
    (size.into(), by_value, align)
}

/// # Safety
/// `array` must be an array of any type. The elements may point into it.
pub unsafe fn array_elements(array: Datum) -> Vec<Option<Datum>> {
    let (mut values, mut nulls, mut count) = (null_mut(), null_mut(), 0);
    // SAFETY: the layout is that of the array's own element type, and both outputs have `count` entries.
    unsafe {
        let array = pg_sys::pg_detoast_datum(array.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
        let (size, by_value, align) = layout((*array).elemtype);
        pg_sys::deconstruct_array(array, (*array).elemtype, size, by_value, align, &mut values, &mut nulls, &mut count);
        (0..count as usize).map(|index| (!*nulls.add(index)).then(|| *values.add(index))).collect()
    }
}
