//! The support functions and state in a row of `pg_aggregate`.

use super::{is_builtin, oid, with_row};
use crate::ffi::headers;
use crate::pg_sys::{self, Oid, SysCacheIdentifier};

pub struct AggregateSupport {
    aggregate: Oid,
    pub transition: Oid,
    pub finalize: Option<Oid>,
    pub combine: Option<Oid>,
    pub serialize: Option<Oid>,
    pub deserialize: Option<Oid>,
    pub has_extra_arguments: bool,
    /// The declared size of a state, or zero.
    pub state_bytes: usize,
}

impl AggregateSupport {
    pub fn get(aggregate: Oid) -> Self {
        with_row(SysCacheIdentifier::AGGFNOID, aggregate, |column| {
            let optional = |number| Some(oid(column(number))).filter(|function| *function != pg_sys::InvalidOid);
            Self {
                aggregate,
                transition: oid(column(headers::Anum_pg_aggregate_aggtransfn)),
                finalize: optional(headers::Anum_pg_aggregate_aggfinalfn),
                combine: optional(headers::Anum_pg_aggregate_aggcombinefn),
                serialize: optional(headers::Anum_pg_aggregate_aggserialfn),
                deserialize: optional(headers::Anum_pg_aggregate_aggdeserialfn),
                state_bytes: (column(headers::Anum_pg_aggregate_aggtransspace).value() as i32).max(0) as usize,
                has_extra_arguments: column(headers::Anum_pg_aggregate_aggfinalextra).value() as u8 != 0,
            }
        })
    }

    /// Whether PostgreSQL could combine partial states from several processes.
    pub fn is_combinable(&self, state_type: Oid) -> bool {
        // SAFETY: a system cache lookup.
        let is_safe = unsafe { pg_sys::func_parallel(self.aggregate) } as u8 == pg_sys::PROPARALLEL_SAFE;
        is_safe
            && self.combine.is_some()
            && (state_type != pg_sys::INTERNALOID || self.serialize.and(self.deserialize).is_some())
    }

    /// The initial state, in the current memory context.
    pub fn initial_state(&self, state_type: Oid) -> Option<pg_sys::Datum> {
        // SAFETY: the column is of type text, and a null pointer if it is NULL.
        with_row(SysCacheIdentifier::AGGFNOID, self.aggregate, |column| unsafe {
            let text = Some(column(headers::Anum_pg_aggregate_agginitval)).filter(|text| !text.is_null())?;
            let (mut input, mut parameter) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
            pg_sys::getTypeInputInfo(state_type, &mut input, &mut parameter);
            Some(pg_sys::OidInputFunctionCall(input, pg_sys::text_to_cstring(text.cast_mut_ptr()), parameter, -1))
        })
    }

    /// Raises an error unless the aggregate's owner may execute a support function.
    pub fn check_execute(&self, function: Oid) {
        if is_builtin(self.aggregate) {
            return;
        }
        let owner =
            with_row(SysCacheIdentifier::PROCOID, self.aggregate, |column| column(pg_sys::Anum_pg_proc_proowner));
        // SAFETY: the function takes a role, a function and the name of a privilege.
        unsafe {
            let arguments = [owner, function.into(), pg_sys::cstring_to_text(c"EXECUTE".as_ptr()).into()];
            let allowed = crate::fmgr::call::function(pg_sys::F_HAS_FUNCTION_PRIVILEGE_OID_OID_TEXT.into(), &arguments);
            if allowed.is_none_or(|allowed| allowed.value() as u8 == 0) {
                pg_sys::aclcheck_error(
                    pg_sys::AclResult::ACLCHECK_NO_PRIV,
                    pg_sys::ObjectType::OBJECT_FUNCTION,
                    pg_sys::get_func_name(function),
                );
            }
        }
    }
}
