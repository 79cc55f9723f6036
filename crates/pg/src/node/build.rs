//! Constructors for function calls and other expressions that query rewrites need.

use super::{NodeList, NodeRef, Ref, comparison, construct, list_of, make};
use crate::catalog::operators;
use crate::catalog::types::{btree_family, is_collatable};
use crate::error::OrochiError;
use crate::pg_sys::{self, CoercionForm, Datum, Expr, FuncExpr, InvalidOid, NodeTag, Oid, SysCacheIdentifier};
use pgrx::{FromDatum, IntoDatum};
use std::ffi::CStr;

/// The strategies of a B-tree operator family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Strategy {
    Less = 1,
    LessEqual,
    Equal,
    GreaterEqual,
    Greater,
}

impl Strategy {
    pub fn from_number(number: i32) -> Option<Self> {
        [Self::Less, Self::LessEqual, Self::Equal, Self::GreaterEqual, Self::Greater]
            .into_iter()
            .find(|one| *one as i32 == number)
    }

    pub fn symbol(self) -> &'static str {
        ["<", "<=", "=", ">=", ">"][self as usize - 1]
    }

    /// The operator in the left type's default family.
    pub fn operator(self, left: Oid, right: Oid) -> Oid {
        match operators::btree_member(btree_family(left), left, right, self) {
            found if found != InvalidOid => found,
            _ => OrochiError::Internal(format!("no operator {self:?} for types {left:?} and {right:?}")).raise(),
        }
    }

    /// Compares copies of two expressions whose types have no collation.
    pub fn apply(self, left: NodeRef, right: NodeRef) -> NodeRef {
        comparison(self.operator(left.result_type(), right.result_type()), InvalidOid, [left.copy(), right.copy()])
    }

    /// If a condition compares an operand that `recognize` accepts: its result, the strategy with that operand on the left, and the other operand.
    pub fn of<T>(condition: NodeRef, recognize: impl Fn(NodeRef) -> Option<T>) -> Option<(T, Self, NodeRef)> {
        let operation = condition.cast::<pg_sys::OpExpr>().filter(|_| condition.tag() == NodeTag::T_OpExpr)?;
        let operands = super::field!(operation.args)?;
        let (left, right) = (operands.member(1)?, operands.member(2)?);
        [(left, right, false), (right, left, true)].into_iter().find_map(|(operand, other, is_commuted)| {
            let found = recognize(operand)?;
            // SAFETY: a system cache lookup, which returns 0 for an operator outside the family.
            let number =
                unsafe { pg_sys::get_op_opfamily_strategy(operation.opno, btree_family(operand.result_type())) };
            Some((found, Self::from_number(if is_commuted { 6 - number } else { number })?, other))
        })
    }
}

/// The functions that the planner looks for, and that the `timescaledb` alias copies into its own schema.
const ALIASED: [&str; 4] = ["time_bucket", "time_bucket_gapfill", "locf", "interpolate"];

/// The name of a function in one of Orochi's schemas, or of its copy in the alias.
pub fn orochi_function_name(function: Oid) -> Option<String> {
    if function.to_u32() < pg_sys::FirstNormalObjectId {
        return None;
    }
    // SAFETY: system cache lookups, which return null or a terminated copy.
    unsafe {
        let text = |name: *mut std::ffi::c_char| (!name.is_null()).then(|| CStr::from_ptr(name));
        let schema = text(pg_sys::get_namespace_name(pg_sys::get_func_namespace(function)))?;
        if ![c"orochi", c"orochi_internal"].contains(&schema) {
            return crate::catalog::timescale_alias::function_name(function, &ALIASED);
        }
        Some(text(pg_sys::get_func_name(function))?.to_string_lossy().into_owned())
    }
}

/// Finds a function by its declared argument types.
pub fn find_function(schema: &CStr, name: &CStr, arguments: &[Oid]) -> Option<Oid> {
    // SAFETY: the keys are a name, an oidvector and an OID, as this cache expects.
    let found = unsafe {
        let arguments = pg_sys::buildoidvector(arguments.as_ptr(), arguments.len() as i32);
        let (cache, schema) =
            (SysCacheIdentifier::PROCNAMEARGSNSP as i32, pg_sys::get_namespace_oid(schema.as_ptr(), true));
        pg_sys::GetSysCacheOid(
            cache,
            pg_sys::Anum_pg_proc_oid as i16,
            name.as_ptr().into(),
            arguments.into(),
            schema.into(),
            Datum::null(),
        )
    };
    (found != InvalidOid).then_some(found)
}

/// Like [`find_function`], but raises an error if there is none.
pub fn function(schema: &CStr, name: &CStr, arguments: &[Oid]) -> Oid {
    find_function(schema, name, arguments).unwrap_or_else(|| {
        OrochiError::NoSuchObject {
            what: format!("function {schema:?}.{name:?} does not exist"),
            hint: "Run ALTER EXTENSION orochi UPDATE.",
        }
        .raise()
    })
}

/// Calls a plain aggregate, which takes the collation of its first argument. The arguments are not copied.
pub fn aggregate(function: Oid, result_type: Oid, arguments: &[NodeRef]) -> Ref<pg_sys::Aggref> {
    let collation = arguments.first().map_or(InvalidOid, |argument| argument.collation());
    // These are the fields that the parser sets; the planner assigns the others.
    make!(
        Aggref,
        aggfnoid = function,
        aggtype = result_type,
        aggcollid = if is_collatable(result_type) { collation } else { InvalidOid },
        inputcollid = collation,
        aggargtypes = NodeList::of_oids(arguments.iter().map(|argument| argument.result_type())),
        args = construct::target_list(arguments.iter().copied()),
        aggstar = arguments.is_empty(),
        aggkind = b'n' as std::ffi::c_char,
        aggno = -1,
        aggtransno = -1,
        location = -1
    )
}

/// `count(*)`, or `count` of an argument.
pub fn count(argument: Option<NodeRef>) -> NodeRef {
    let function = if argument.is_some() { pg_sys::F_COUNT_ANY } else { pg_sys::F_COUNT_ };
    aggregate(function.into(), pg_sys::INT8OID, argument.as_slice()).node()
}

/// Calls a function that needs no collation, with copies of the arguments.
pub fn call(funcid: Oid, funcresulttype: Oid, arguments: &[NodeRef]) -> NodeRef {
    let (xpr, args) = (Expr { type_: NodeTag::T_FuncExpr }, list_of(arguments.iter().map(|argument| argument.copy())));
    // SAFETY: the tag is set, and the children come from handles.
    unsafe {
        let funcretset = pg_sys::get_func_retset(funcid);
        NodeRef::alloc(FuncExpr { xpr, funcid, funcresulttype, funcretset, args, location: -1, ..Default::default() })
    }
}

pub fn null(r#type: Oid) -> NodeRef {
    // SAFETY: takes numbers only, and returns a new node.
    unsafe { Ref::of(pg_sys::makeNullConst(r#type, -1, InvalidOid)) }.node()
}

/// A constant of `type`, whose representation must be that of `T` unless it is passed by value.
pub fn constant<T: IntoDatum>(r#type: Oid, value: T) -> NodeRef {
    let node = null(r#type);
    if let Some(value) = value.into_datum() {
        // SAFETY: the node is a new Const.
        let constant = unsafe { &mut *node.raw::<pg_sys::Const>() };
        assert!(constant.constbyval || r#type == T::type_oid());
        (constant.constvalue, constant.constisnull) = (value, false);
    }
    node
}

/// Of two expressions with the same type and collation.
pub fn coalesce(values: [NodeRef; 2]) -> NodeRef {
    make!(CoalesceExpr, coalescetype = values[0].result_type(), coalescecollid = values[0].collation(), args = values)
        .node()
}

/// GREATEST or LEAST of two expressions with the same type, which has no collation.
pub fn min_max(op: pg_sys::MinMaxOp::Type, values: [NodeRef; 2]) -> NodeRef {
    let (xpr, minmaxtype) = (Expr { type_: NodeTag::T_MinMaxExpr }, values[0].result_type());
    // SAFETY: the tag is set, and the children come from handles.
    unsafe { NodeRef::alloc(pg_sys::MinMaxExpr { xpr, minmaxtype, op, args: list_of(values), ..Default::default() }) }
}

impl NodeRef {
    /// The value of a constant of `T`'s SQL type that is not null.
    pub fn constant_value<T: FromDatum + IntoDatum>(self) -> Option<T> {
        let constant = self.cast::<pg_sys::Const>().filter(|constant| constant.consttype == T::type_oid())?;
        // SAFETY: the type has been checked.
        unsafe { T::from_datum(constant.constvalue, constant.constisnull) }
    }

    pub fn is_null_constant(self) -> bool {
        self.cast::<pg_sys::Const>().is_some_and(|constant| constant.constisnull)
    }

    /// Whether it has the same value for all rows of one execution of its query level.
    pub fn is_row_independent(self) -> bool {
        // SAFETY: only reads the tree, including its subqueries.
        !unsafe { pg_sys::contain_vars_of_level(self.raw(), 0) } && !self.is_volatile()
    }

    /// An explicit cast, if there is one.
    pub fn cast_to(self, r#type: Oid) -> Option<Self> {
        let (context, form) = (pg_sys::CoercionContext::COERCION_EXPLICIT, CoercionForm::COERCE_EXPLICIT_CAST);
        // SAFETY: the parser state is optional, and the result is null or a well-formed expression.
        unsafe {
            Self::new(pg_sys::coerce_to_target_type(
                std::ptr::null_mut(),
                self.raw(),
                self.result_type(),
                r#type,
                -1,
                context,
                form,
                -1,
            ))
        }
    }
}

impl Ref<FuncExpr> {
    /// The arguments in declared order, with defaults for those omitted.
    pub fn positional_arguments(self) -> Vec<NodeRef> {
        // SAFETY: the row is pinned during the call, which does not modify the list that it gets.
        unsafe {
            let row = pg_sys::SearchSysCache1(SysCacheIdentifier::PROCOID as i32, self.funcid.into());
            if row.is_null() {
                OrochiError::Internal(format!("cache lookup failed for function {}", self.funcid.to_u32())).raise();
            }
            let arguments = pg_sys::expand_function_arguments(self.args, false, self.funcresulttype, row);
            pg_sys::ReleaseSysCache(row);
            NodeRef::members(arguments)
        }
    }
}
