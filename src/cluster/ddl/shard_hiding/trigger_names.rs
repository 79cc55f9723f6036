//! Shows row triggers their table instead of its shard, in `TG_TABLE_NAME`, `TG_RELID` and their equivalents in other languages.
//!
//! The function manager's hook does not see a call's arguments, so the call is diverted. Functions in C may access the relation's
//! storage, and get the real one.

use crate::cluster::metadata::placement;
use crate::cluster::session::running_trigger::{self, Trigger};
use crate::pg::catalog::{BuiltinType, relations};
use crate::pg::fmgr::diversion;
use crate::pg::pg_sys::{self, Datum, FmgrInfo, FormData_pg_class, Oid};
use crate::pg::server::function_language;
use pgrx::pg_guard;

/// Whether [`divert`] must see the calls of a function.
#[pg_guard]
pub extern "C-unwind" fn watches(function: Oid) -> bool {
    pgrx::pg_catalog::pg_proc::PgProc::new(function).is_some_and(|found| BuiltinType::Trigger.is(found.prorettype()))
        && !function_language::is_compiled(function)
}

// PRIVATE: [executor] Diverts the calls of trigger functions.
// Check: `fmgr_security_definer`.
/// # Safety
/// `function` must be that of the hook's start event, and no other function may be called before it.
pub unsafe fn divert(function: *mut FmgrInfo) {
    // SAFETY: the function manager owns the structure, and reads its entry point after the hook.
    unsafe {
        if (*function).fn_nargs == 0 && watches((*function).fn_oid) {
            diversion::divert_next_call(function, call_for_table);
        }
    }
}

/// Replaces the catalog row of a shard with that of its table.
#[pg_guard]
extern "C-unwind" fn substitute(class: &mut FormData_pg_class) -> bool {
    placement::table_of_shard(class.oid).and_then(relations::class).map(|table| *class = table).is_some()
}

// PRIVATE: [executor] Passes triggers a copy of the shard's `RelationData` with the table's name.
// Check: What procedural languages do with `tg_relation`.
/// Not guarded: it owns nothing, and an error also ends the use of the trigger's data.
unsafe extern "C-unwind" fn call_for_table(call: pg_sys::FunctionCallInfo) -> Datum {
    // SAFETY: the context is checked to be a trigger's. The copy keeps the row descriptor of the shard, which stays open during the call.
    unsafe {
        let Some(entry) = diversion::resume((*call).flinfo) else { return Datum::null() };
        if (*call).context.as_ref().is_none_or(|context| context.type_ != pg_sys::NodeTag::T_TriggerData) {
            return entry(call);
        }
        let trigger = (*call).context.cast::<pg_sys::TriggerData>();
        let shard = (*trigger).tg_relation;
        let mut class = *(*shard).rd_rel;
        let is_shard = class.relispartition && substitute(&mut class);
        running_trigger::enter((*call).flinfo.addr(), Trigger { table: class.oid, function: (*(*call).flinfo).fn_oid });
        if !is_shard {
            return entry(call);
        }
        let mut table = pg_sys::RelationData { rd_id: class.oid, rd_rel: &raw mut class, ..*shard };
        (*trigger).tg_relation = &raw mut table;
        let result = entry(call);
        (*trigger).tg_relation = shard;
        result
    }
}
