//! Finds the cursor of WHERE CURRENT OF.

use crate::executor::{ExecNode, Executor};
use crate::node::{Ref, c_string, field};
use crate::pg_sys::{self, CurrentOfExpr};
use std::ffi::{CStr, CString};

pub enum CursorState {
    Missing,
    NotSelect,
    /// Materialized by an earlier transaction.
    Held,
    NotOnRow,
    /// With its top plan node, which is valid until the cursor is closed.
    OnRow(ExecNode),
}

pub fn state(name: &CStr) -> CursorState {
    // SAFETY: the name is terminated, and the result is null or a live portal.
    let Some(portal) = (unsafe { Ref::new(pg_sys::GetPortalByName(name.as_ptr())) }) else {
        return CursorState::Missing;
    };
    if portal.strategy != pg_sys::PortalStrategy::PORTAL_ONE_SELECT {
        return CursorState::NotSelect;
    }
    match field!(portal.queryDesc).and_then(|query| query.root_node()) {
        None => CursorState::Held,
        Some(_) if portal.atStart || portal.atEnd => CursorState::NotOnRow,
        Some(top) => CursorState::OnRow(top),
    }
}

/// `None` if the name is in a parameter, such as a variable of PL/pgSQL, that has no value.
pub fn name(condition: Ref<CurrentOfExpr>, executor: Executor) -> Option<CString> {
    if let Some(name) = c_string!(condition.cursor_name) {
        return Some(name.to_owned());
    }
    let (number, mut workspace) = (condition.cursor_param, pg_sys::ParamExternData::default());
    let all = field!(executor.es_param_list_info).filter(|all| (1..=all.numParams).contains(&number))?;
    // SAFETY: `number` is within the list, which has a fetch hook or else its values. A `refcursor` is stored like `text`.
    unsafe {
        let value = match all.paramFetch {
            Some(fetch) => pg_sys::ffi::pg_guard_ffi_boundary(|| fetch(all.raw(), number, false, &mut workspace)),
            None => all.params.as_ptr().add(number as usize - 1),
        };
        let value = value.as_ref().filter(|value| !value.isnull && value.ptype == pg_sys::REFCURSOROID)?;
        Some(CStr::from_ptr(pg_sys::text_to_cstring(value.value.cast_mut_ptr())).to_owned())
    }
}
