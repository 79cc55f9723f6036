//! What a node is asked to execute, as text.

use crate::cluster::definition::Distribution;
use crate::cluster::{deparse, part};
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::{Rel, plan_tree};
use pgrx::pg_sys::{self, List, Node, NodeTag, Query, RangeTblEntry};
use std::ffi::{CStr, CString, c_void};

/// The statement for the part of its tables that a node has, which get other names for that.
///
/// # Safety
/// `query` must be an analysed INSERT, UPDATE or DELETE with its constants filled in.
pub unsafe fn for_part(query: *mut Query, version: u64) -> String {
    // SAFETY: the caller's promise.
    unsafe {
        let target = pg_sys::list_nth((*query).rtable, (*query).resultRelation - 1).cast::<RangeTblEntry>();
        rename(target, &part::alias(version, 0));
        // Where it was reached through a view, it seems to be among the tables that it is joined with.
        (*target).inFromCl = false;
        of_parts(query, version)
    }
}

/// The same for a statement that writes to nothing, or whose target has its name.
///
/// # Safety
/// `query` must be analysed, with its constants filled in.
pub unsafe fn of_parts(query: *mut Query, version: u64) -> String {
    let mut names = Names { version, next: 1 };
    // SAFETY: the caller's promise.
    unsafe {
        name_parts(query.cast(), (&raw mut names).cast());
        deparse::statement(query)
    }
}

/// A statement for nodes that is written once, and complete when the version of the map is known.
pub struct Pieces(Vec<String>);

impl Pieces {
    /// What `write` gives for any version; `None` if a value looks like the name of a table.
    pub fn new(write: impl Fn(u64) -> String) -> Option<Self> {
        let pieces = |version| write(version).split(&part::alias(version, 0)).map(str::to_owned).collect::<Vec<_>>();
        let first = pieces(0);
        (first == pieces(1)).then_some(Self(first))
    }

    pub fn text(&self, version: u64) -> String {
        self.0.join(&part::alias(version, 0))
    }

    /// The same for one shard, of so many.
    pub fn text_for_shard(&self, version: u64, shard: u32, shards: usize) -> String {
        self.0.join(&part::alias_of_shard(version, shard, shards))
    }

    /// Writes them for a plan, in the current memory context.
    pub fn encode(&self) -> *mut List {
        // SAFETY: texts are nodes.
        unsafe { list(self.0.iter().map(|piece| plan_tree::string(piece))) }
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Safety
    /// `pieces` must come from there.
    pub unsafe fn decode(pieces: *mut List) -> Self {
        // SAFETY: the caller's promise.
        unsafe { Self(pointers::<Node>(pieces).into_iter().map(|piece| plan_tree::text(piece)).collect()) }
    }
}

/// The numbers that tables get.
struct Names {
    version: u64,
    next: usize,
}

/// # Safety
/// `entry` must be a valid entry for a table.
unsafe fn rename(entry: *mut RangeTblEntry, name: &str) {
    let name = CString::new(name).unwrap_or_default();
    // SAFETY: the caller's promise; the alias keeps its columns.
    unsafe {
        let columns = (*entry).alias.as_ref().map_or(std::ptr::null_mut(), |alias| alias.colnames);
        (*entry).alias = pg_sys::makeAlias(name.as_ptr(), columns);
    }
}

/// Names all distributed tables that have no such name yet.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn name_parts(node: *mut Node, context: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: the walkers pass valid nodes, and the names.
    unsafe {
        match (*node).type_ {
            NodeTag::T_Query => pg_sys::query_tree_walker(
                node.cast(),
                Some(name_parts),
                context,
                pg_sys::QTW_EXAMINE_RTES_BEFORE as i32,
            ),
            NodeTag::T_RangeTblEntry => {
                let (entry, names) = (node.cast::<RangeTblEntry>(), &mut *context.cast::<Names>());
                let is_named = (*entry)
                    .alias
                    .as_ref()
                    .is_some_and(|alias| part::version(&CStr::from_ptr(alias.aliasname).to_string_lossy()).is_some());
                // `excluded` of ON CONFLICT is no table.
                if (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION
                    && (*entry).relkind as u8 == pg_sys::RELKIND_PARTITIONED_TABLE
                    && !is_named
                    && matches!(Distribution::of((*entry).relid), Some(Distribution::Hash { .. }))
                {
                    rename(entry, &part::alias(names.version, names.next));
                    names.next += 1;
                }
                false
            }
            _ => pg_sys::expression_tree_walker(node, Some(name_parts), context),
        }
    }
}

/// An INSERT of rows that come as an array of the table's row type. `query` is the statement without its rows.
///
/// # Safety
/// As for [`for_part`].
pub unsafe fn insert(table: Rel, query: *mut Query, version: u64) -> Result<String, OrochiError> {
    let (name, alias) = (table.sql_name(), part::alias(version, 0));
    // SAFETY: the caller's promise.
    let whole = unsafe { for_part(query, version) };
    // What is to be done about conflicts, and what is returned.
    let rest = whole.trim_start().strip_prefix(&format!("INSERT INTO {name} AS {alias} DEFAULT VALUES"));
    let rest = rest.ok_or_else(|| OrochiError::Internal(format!("unexpected form of a statement: {whole}")))?;
    let columns = columns(table).join(", ");
    // A prepared statement keeps the types of its parameters, and that of the rows goes with the table.
    Ok(format!(
        "INSERT INTO {name} AS {alias} ({columns}) OVERRIDING SYSTEM VALUE SELECT {columns} FROM pg_catalog.unnest($1::pg_catalog.text::{name}[]){rest}"
    ))
}

/// The columns that rows are inserted with: all that are not generated.
fn columns(table: Rel) -> Vec<String> {
    // SAFETY: the table is open.
    let attributes = unsafe { crate::pg::values::attributes(table.desc()) };
    let written = attributes.iter().filter(|column| !column.attisdropped && column.attgenerated == 0);
    written.map(|column| table.sql_column(column.attnum)).collect()
}
