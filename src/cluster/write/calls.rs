//! Which functions nodes may compute for the rows that they write.

use super::checks::refused;
use super::target::Target;
use super::views;
use crate::cluster::deparse::operators;
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use pgrx::pg_sys::{self, Node, NodeTag, Oid};
use std::ffi::{CStr, c_void};

/// Each allows what those before it do.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Allowed {
    /// What is the same on all nodes.
    Same,
    /// Random values and the clock, for rows that one node has.
    Random,
    /// Functions of users, which run there as triggers do.
    Users,
}

impl Allowed {
    /// What a table allows, but no more than this.
    pub fn at_most(self, target: &Target) -> Self {
        if target.is_reference() { Self::Same } else { self }
    }
}

/// Whether nodes would have to call functions of users, or what they cannot call at all.
///
/// # Safety
/// `part` must be null, an analysed statement or a part of one.
pub unsafe fn needs_session(part: *mut Node) -> bool {
    let mut search = Calls { allowed: Allowed::Random, found: None };
    // SAFETY: the caller's promise.
    unsafe { visit_calls(part, (&raw mut search).cast()) }
}

/// Refuses functions and operators that would not give on each node what they give here, in a statement whose constants are filled in.
///
/// # Safety
/// `query` must be what nodes get of a statement that writes to `table`, or a part of that.
pub unsafe fn check(query: *mut Node, table: Oid, allowed: Allowed) -> Result<(), OrochiError> {
    // SAFETY: an analysed statement is well-formed, and the handle does not outlive this call.
    if let Some(construct) = unsafe { NodeRef::new(query) }.and_then(operators::unshippable) {
        let hint = "Other nodes cannot resolve an implicit operator outside pg_catalog. Write each comparison with its operator, as in a = b.";
        return Err(refused(table, &format!("cannot be modified by a statement with {construct}"), hint));
    }
    let mut search = Calls { allowed, found: None };
    // SAFETY: the caller's promise.
    unsafe { visit_calls(query, (&raw mut search).cast()) };
    let Some(function) = search.found else { return Ok(()) };
    let hint = "Nodes compute it for themselves: call only immutable functions for values of rows, or compute it first. Texts of dates need DateStyle ISO.";
    Err(refused(table, &format!("cannot be written to with {function}"), hint))
}

/// Whether dates, intervals and numbers become the same text in this session as in those at other nodes.
fn writes_as_nodes_do() -> bool {
    // SAFETY: variables of this process.
    unsafe {
        pg_sys::DateStyle == pg_sys::USE_ISO_DATES as i32
            && pg_sys::IntervalStyle == pg_sys::INTSTYLE_POSTGRES as i32
            && pg_sys::extra_float_digits > 0
    }
}

struct Calls {
    allowed: Allowed,
    found: Option<String>,
}

/// Functions of PostgreSQL that may differ from row to row, and so from node to node.
const RANDOM: [&CStr; 5] = [c"random", c"gen_random_uuid", c"uuidv4", c"uuidv7", c"clock_timestamp"];

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn visit_calls(node: *mut Node, context: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: the walkers pass valid nodes, and the search.
    unsafe {
        match (*node).type_ {
            NodeTag::T_Query => pg_sys::query_tree_walker(node.cast(), Some(visit_calls), context, 0),
            NodeTag::T_NextValueExpr => {
                (*context.cast::<Calls>()).found = Some("a sequence".into());
                true
            }
            _ => {
                pg_sys::check_functions_in_node(node, Some(is_unsafe), context)
                    || pg_sys::expression_tree_walker(node, Some(visit_calls), context)
            }
        }
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn is_unsafe(function: Oid, context: *mut c_void) -> bool {
    // SAFETY: the search; a function that is called has a name.
    unsafe {
        let search = &mut *context.cast::<Calls>();
        let volatility = pg_sys::func_volatile(function) as u8;
        if volatility == pg_sys::PROVOLATILE_IMMUTABLE {
            return false;
        }
        let name = CStr::from_ptr(pg_sys::get_func_name(function));
        if name == c"check_view" && function == views::checker() {
            return false;
        }
        let is_ours = function.to_u32() < pg_sys::FirstNormalObjectId;
        let harmless = match (is_ours, volatility) {
            (true, pg_sys::PROVOLATILE_STABLE) => writes_as_nodes_do(),
            (true, _) => search.allowed >= Allowed::Random && RANDOM.contains(&name),
            (false, _) => search.allowed >= Allowed::Users && writes_as_nodes_do(),
        };
        if !harmless {
            search.found = Some(format!("{}()", name.to_string_lossy()));
        }
        !harmless
    }
}
