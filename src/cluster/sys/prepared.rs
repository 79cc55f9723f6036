//! Deparsed statements in PostgreSQL's plan cache.

use super::analysis::{self, Setup};
use super::deparsed::{Deparsed, to_c};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, CachedPlanSource, Oid};
use crate::pg::server;
use std::ffi::{CStr, c_int};
use std::ptr::null_mut;

/// Analyzes a statement, and infers the types of parameters beyond `types`. Needs an active snapshot. The result belongs to the current memory context until it is saved.
pub fn plan_source(statement: Deparsed, types: &[Oid]) -> Result<*mut CachedPlanSource, OrochiError> {
    analyze(statement, types, None)
}

fn analyze(statement: Deparsed, types: &[Oid], unused: Option<Oid>) -> Result<*mut CachedPlanSource, OrochiError> {
    let text = to_c(statement.text)?;
    // SAFETY: the source copies text and types, and `Setup` is allocated in the source's own context. The parser may enlarge the palloc'd type array.
    unsafe {
        let parsed = server::with_standard_literals(|| pg_sys::pg_parse_query(text.as_ptr()));
        let &[raw] = pointers::<pg_sys::RawStmt>(parsed).as_slice() else {
            return Err(OrochiError::Internal(format!("expected one statement: {}", statement.text)));
        };
        let source = pg_sys::CreateCachedPlan(raw, text.as_ptr(), pg_sys::CreateCommandTag((*raw).stmt));
        let (mut inferred, mut count) = (pg_sys::palloc(size_of_val(types)).cast::<Oid>(), types.len() as c_int);
        inferred.copy_from_nonoverlapping(types.as_ptr(), types.len());
        analysis::begin(text.as_ptr(), statement.check_as);
        let queries =
            pg_sys::pg_analyze_and_rewrite_varparams(raw, text.as_ptr(), &mut inferred, &mut count, null_mut());
        super::rules::resume();
        let mut all = [std::slice::from_raw_parts(inferred, count as usize), unused.as_slice()].concat();
        let (inferred, count) = (all.as_mut_ptr(), all.len() as c_int);
        let setup = pg_sys::MemoryContextAlloc((*source).context, size_of::<Setup>());
        let options = pg_sys::CURSOR_OPT_PARALLEL_OK as c_int;
        let callback: pg_sys::ParserSetupHook = Some(analysis::parser_setup);
        pg_sys::CompleteCachedPlan(source, queries, null_mut(), inferred, count, callback, setup, options, false);
        setup.cast::<Setup>().write(Setup { check_as: statement.check_as, types: (*source).param_types, count });
        Ok(source)
    }
}

/// Creates or replaces a prepared statement of the session. `unused` is the type of a last parameter that its text lacks.
pub fn store(name: &CStr, statement: Deparsed, unused: Option<Oid>) -> Result<(), OrochiError> {
    let source = server::with_snapshot(|| analyze(statement, &[], unused))?;
    // SAFETY: the source is complete and unsaved; PostgreSQL takes it over and copies the name.
    unsafe {
        super::hidden::register(name);
        pg_sys::DropPreparedStatement(name.as_ptr(), false);
        pg_sys::StorePreparedStatement(name.as_ptr(), source, false);
    }
    Ok(())
}

/// DEALLOCATE ALL.
pub fn drop_all() {
    super::hidden::unregister_all();
    // SAFETY: portals hold their own references to plans.
    unsafe { pg_sys::DropAllPreparedStatements() };
}
