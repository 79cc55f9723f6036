//! The writable columns of a table, and their types.

use crate::error::OrochiError;
use crate::executor::values;
use crate::node::{NodeRef, Ref};
use crate::pg_sys::{self, Node, Oid};
use crate::{LockMode, OpenRel, Rel, catalog};
use std::ffi::{CStr, CString, c_char};

/// The type categories that matter for conversions.
#[derive(Clone, Copy)]
pub enum Category {
    Boolean,
    DateTime,
    Enum,
    Network,
    Numeric,
    String,
    Timespan,
    Other,
}

/// A data type that a column can have.
#[derive(Debug, Clone, Copy)]
pub struct Type {
    pub oid: Oid,
    pub typmod: i32,
    pub collation: Oid,
    pub(crate) length: i16,
    pub(crate) by_value: bool,
    pub(crate) is_domain: bool,
}

impl Type {
    /// `typlen`.
    #[inline]
    pub fn length(&self) -> i16 {
        self.length
    }

    #[inline]
    pub fn by_value(&self) -> bool {
        self.by_value
    }

    #[inline]
    pub fn is_domain(&self) -> bool {
        self.is_domain
    }

    pub fn of(oid: Oid) -> Self {
        let (mut length, mut by_value) = (0, false);
        // SAFETY: a catalog lookup that fills in the arguments.
        unsafe { pg_sys::get_typlenbyval(oid, &mut length, &mut by_value) };
        let is_domain = catalog::type_kind(oid) == pg_sys::TYPTYPE_DOMAIN;
        Self { oid, typmod: -1, collation: catalog::type_collation(oid), length, by_value, is_domain }
    }

    /// Parses a name such as `numeric(10, 2)`.
    pub fn named(name: &str) -> Self {
        let (oid, typmod) = crate::compat::copy::parse_type(&CString::new(name).unwrap_or_default());
        if catalog::type_kind(oid) == pg_sys::TYPTYPE_PSEUDO {
            OrochiError::WrongObject { what: format!("type {name} is a pseudo-type") }.raise();
        }
        Self { typmod, ..Self::of(oid) }
    }

    /// The type without domains and without a length or precision.
    pub fn base(self) -> Self {
        Self { collation: self.collation, ..Self::of(catalog::base_type(self.oid)) }
    }

    /// The modifier of the type, or of the base type of a domain.
    pub fn modifier(self) -> Option<i32> {
        let mut typmod = self.typmod;
        // SAFETY: a catalog lookup that fills in the argument.
        unsafe { pg_sys::getBaseTypeAndTypmod(self.oid, &mut typmod) };
        (typmod >= 0).then_some(typmod)
    }

    /// The type of an array's elements, with the array's modifier.
    pub fn element(self) -> Option<Self> {
        let element = catalog::element_type(self.base().oid);
        (element != Oid::INVALID).then(|| Self { typmod: self.modifier().unwrap_or(-1), ..Self::of(element) })
    }

    /// The names and types of a composite type's attributes.
    pub fn attributes(self) -> Vec<(String, Self)> {
        // SAFETY: the descriptor is a copy in the current memory context, and names are terminated.
        unsafe {
            let all = values::attributes(pg_sys::lookup_rowtype_tupdesc_copy(self.base().oid, -1)).iter();
            all.filter(|field| !field.attisdropped)
                .map(|field| {
                    (string(field.attname.data.as_ptr()), Self { typmod: field.atttypmod, ..Self::of(field.atttypid) })
                })
                .collect()
        }
    }

    /// `pg_type.typcategory`.
    pub fn category(self) -> Category {
        let (mut category, mut preferred) = (0, false);
        // SAFETY: a catalog lookup that fills in the arguments.
        unsafe { pg_sys::get_type_category_preferred(self.oid, &mut category, &mut preferred) };
        match category as u8 {
            pg_sys::TYPCATEGORY_BOOLEAN => Category::Boolean,
            pg_sys::TYPCATEGORY_DATETIME => Category::DateTime,
            pg_sys::TYPCATEGORY_ENUM => Category::Enum,
            pg_sys::TYPCATEGORY_NETWORK => Category::Network,
            pg_sys::TYPCATEGORY_NUMERIC => Category::Numeric,
            pg_sys::TYPCATEGORY_STRING => Category::String,
            pg_sys::TYPCATEGORY_TIMESPAN => Category::Timespan,
            _ => Category::Other,
        }
    }

    /// The qualified name, with length or precision.
    pub fn sql_name(self) -> String {
        const FLAGS: u32 = pg_sys::FORMAT_TYPE_TYPEMOD_GIVEN | pg_sys::FORMAT_TYPE_FORCE_QUALIFY;
        // SAFETY: returns a terminated string or raises an error.
        unsafe { string(pg_sys::format_type_extended(self.oid, self.typmod, FLAGS as pg_sys::bits16)) }
    }

    /// SQL that compares two operands of this type with its default equality operator, whatever the search path is.
    pub fn sql_equality(self, left: &str, right: &str) -> String {
        let [left, right] = [left, right].map(|operand| CString::new(operand).unwrap_or_default());
        // SAFETY: the operands are terminated, and a missing operator raises an error.
        unsafe {
            let operator = (*pg_sys::lookup_type_cache(self.base().oid, pg_sys::TYPECACHE_EQ_OPR as i32)).eq_opr;
            let sql = pg_sys::makeStringInfo();
            pg_sys::generate_operator_clause(sql, left.as_ptr(), self.oid, operator, right.as_ptr(), self.oid);
            string((*sql).data)
        }
    }

    /// Whether the input function would only put a varlena header before this string.
    #[inline]
    pub fn holds_verbatim(&self, text: &str) -> bool {
        let fits = || usize::try_from(self.typmod).ok().is_none_or(|limit| text.len() + pg_sys::VARHDRSZ <= limit);
        self.oid == pg_sys::TEXTOID || self.oid == pg_sys::VARCHAROID && fits()
    }

    /// Adds an assignment cast to this type.
    ///
    /// # Safety
    /// `node` must be an analyzed expression, and `state` its parse state or null.
    pub unsafe fn assign(self, state: *mut pg_sys::ParseState, node: *mut Node) -> *mut Node {
        let (context, form) =
            (pg_sys::CoercionContext::COERCION_ASSIGNMENT, pg_sys::CoercionForm::COERCE_IMPLICIT_CAST);
        // SAFETY: both functions accept any analyzed expression.
        let (found, cast) = unsafe {
            let found = pg_sys::exprType(node);
            (found, pg_sys::coerce_to_target_type(state, node, found, self.oid, self.typmod, context, form, -1))
        };
        if cast.is_null() {
            OrochiError::OperationFailed {
                what: format!("expected type {}", self.sql_name()),
                sqlstate: pgrx::PgSqlErrorCode::ERRCODE_DATATYPE_MISMATCH,
                detail: format!("The expression is of type {}.", Self::of(found).sql_name()),
                hint: Some("Add a cast."),
            }
            .raise();
        }
        cast
    }
}

/// A column that statements can write. Valid within the transaction that has read it.
pub struct Column {
    pub name: String,
    /// Quoted where SQL needs it.
    pub sql_name: String,
    pub number: pg_sys::AttrNumber,
    pub kind: Type,
    /// GENERATED ALWAYS AS IDENTITY.
    pub is_always_identity: bool,
    /// NOT NULL without a default.
    pub is_required: bool,
    pub is_nullable: bool,
    /// What INSERT computes when the column is omitted, unless that is a plain NULL.
    pub default: Option<NodeRef>,
    /// Whether `default` only checks NULL against a domain.
    pub is_default_null: bool,
}

/// The columns that can be written, in the table's order.
pub fn insertable(table: Rel) -> Vec<Column> {
    // SAFETY: the table is open.
    let attributes = unsafe { values::attributes(table.desc()) };
    let written = attributes.iter().filter(|attribute| !attribute.attisdropped && attribute.attgenerated == 0);
    let column = |attribute: &pg_sys::FormData_pg_attribute| {
        let kind =
            Type { typmod: attribute.atttypmod, collation: attribute.attcollation, ..Type::of(attribute.atttypid) };
        // SAFETY: the attribute belongs to the open table. Both expressions are built in the current memory context.
        let (declared, null) = unsafe {
            let base = || pg_sys::makeNullConst(kind.base().oid, -1, kind.collation).cast();
            let null = kind.is_domain.then(|| NodeRef::new(kind.assign(std::ptr::null_mut(), base())));
            (NodeRef::new(pg_sys::build_column_default(table.raw(), attribute.attnum.into())), null.flatten())
        };
        Column {
            name: table.column_name(attribute.attnum),
            sql_name: table.sql_column(attribute.attnum),
            number: attribute.attnum,
            kind,
            is_always_identity: attribute.attidentity as u8 == pg_sys::ATTRIBUTE_IDENTITY_ALWAYS,
            is_nullable: !attribute.attnotnull,
            is_required: attribute.attnotnull && declared.is_none(),
            default: declared.or(null),
            is_default_null: declared.is_none(),
        }
    };
    written.map(column).collect()
}

/// # Safety
/// `text` must be terminated.
unsafe fn string(text: *const c_char) -> String {
    // SAFETY: the string is terminated, and is copied at once.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

// PRIVATE: [catalog] Sets `attidentity` of a column.
// Check: `ATExecAddIdentity`, `ATExecDropIdentity`.
/// Sets `attidentity` of a column whose table is locked exclusively. The change is visible to the next command.
pub fn set_identity(table: Oid, column: pg_sys::AttrNumber, identity: c_char) {
    let catalog = OpenRel::table(pg_sys::AttributeRelationId, LockMode::RowExclusive);
    // SAFETY: the row is a checked copy from pg_attribute, of which only the fixed part is changed.
    unsafe {
        let row = Ref::of(pg_sys::SearchSysCacheCopyAttNum(table, column)).raw();
        (*pg_sys::GETSTRUCT(row).cast::<pg_sys::FormData_pg_attribute>()).attidentity = identity;
        pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &raw mut (*row).t_self, row);
    }
}
