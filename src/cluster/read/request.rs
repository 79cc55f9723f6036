//! What a node is asked for its part of a table.

use super::locks::Locking;
use super::states::Form;
use crate::cluster::definition::Distribution;
use crate::cluster::part;
use crate::pg::compat::{self, int_list, list, list_of_ints, pointers};
use crate::pg::plan_tree::{string, text};
use pgrx::pg_sys::{self, AttrNumber, List, Node};
use std::ffi::c_void;

/// A SELECT whose text is complete when the version of the map is known by which it is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// What is before, between and after the aliases of distributed tables.
    pub pieces: Vec<String>,
    /// Which columns of the node's rows it gives, and how.
    pub columns: Vec<AttrNumber>,
    pub forms: Vec<Form>,
    pub table: pg_sys::Oid,
    /// The table's colocation group.
    pub group: String,
    /// The last of the node's expressions is the value of the distribution column.
    pub by_key: bool,
    /// This node executes it as well, and has no plan below for its own rows.
    pub is_for_all: bool,
    /// It takes little time, and is asked again and again: nodes keep its plan.
    pub is_small: bool,
    /// So many of the node's expressions before that say together how many rows a node sends at most.
    pub limits: usize,
    /// The rows are locked.
    pub locking: Option<Locking>,
    /// Whose rights it needs; invalid for the current user's.
    pub reader: pg_sys::Oid,
}

impl Request {
    /// The statement. Nodes execute it by the snapshot that they have taken for the query, or by one of their own.
    pub fn text(&self, version: u64, by_snapshot: bool) -> String {
        let alias = if by_snapshot { part::alias_by_snapshot } else { part::alias };
        let mut text = String::new();
        for (number, piece) in self.pieces.iter().enumerate() {
            if number > 0 {
                text += &alias(version, number);
            }
            text += piece;
        }
        text
    }

    /// The statement for one shard, of so many, if it has one table.
    pub fn text_for_shard(&self, version: u64, shard: u32, shards: usize) -> Option<String> {
        (self.pieces.len() == 2).then(|| self.pieces.join(&part::alias_of_shard(version, shard, shards)))
    }

    /// Writes it for `custom_private`, in the current memory context, which has to be the plan's.
    pub fn encode(&self) -> *mut List {
        let columns = list_of_ints(self.columns.iter().map(|column| i32::from(*column)));
        let forms = list_of_ints(self.forms.iter().map(|form| form.code()));
        let [reader, table] = [self.reader, self.table].map(|oid| oid.to_u32().cast_signed());
        let locking = self.locking.map_or(0, |locking| locking as i32 + 1);
        let flags = list_of_ints([
            i32::from(self.by_key),
            locking,
            reader,
            table,
            self.limits as i32,
            self.is_for_all.into(),
            self.is_small.into(),
        ]);
        // SAFETY: nodes, all of them.
        unsafe {
            list([
                list(self.pieces.iter().map(|piece| string(piece))).cast(),
                columns.cast(),
                string(&self.group),
                flags.cast(),
                forms.cast(),
            ])
        }
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Safety
    /// `private` must be a list.
    pub unsafe fn decode(private: *mut List) -> Option<Self> {
        // SAFETY: the caller's promise; the elements are what was written.
        unsafe {
            let &[pieces, columns, group, flags, forms] = pointers::<pg_sys::Node>(private).as_slice() else {
                return None;
            };
            let columns = int_list(columns.cast()).into_iter().filter_map(|column| column.try_into().ok()).collect();
            let &[by_key, locking, reader, table, limits, is_for_all, is_small] = int_list(flags.cast()).as_slice()
            else {
                return None;
            };
            let pieces = pointers::<pg_sys::Node>(pieces.cast()).into_iter().map(|piece| text(piece)).collect();
            let group = text(group);
            let [reader, table] = [reader, table].map(|oid| pg_sys::Oid::from(oid.cast_unsigned()));
            let forms = int_list(forms.cast()).into_iter().map(Form::of).collect();
            let all = [Locking::AtOnce, Locking::Limited, Locking::Joined];
            let locking = all.into_iter().find(|known| *known as i32 + 1 == locking);
            let (by_key, limits) = (by_key != 0, limits as usize);
            let (is_for_all, is_small) = (is_for_all != 0, is_small != 0);
            Some(Self { pieces, columns, forms, table, group, by_key, is_for_all, is_small, limits, locking, reader })
        }
    }
}

/// The expressions of a finished plan whose values nodes get. Where one is among the columns, too, such as `$1` in GROUP BY, PostgreSQL has put that column in
/// its place, which has no value before nodes have answered.
///
/// # Safety
/// `scan` must be a plan of ours.
pub unsafe fn expressions(scan: *const pg_sys::CustomScan) -> *mut List {
    // SAFETY: the caller's promise.
    unsafe {
        let (expressions, columns) = ((*scan).custom_exprs, (*scan).custom_scan_tlist);
        match !columns.is_null() && pg_sys::contain_var_clause(expressions.cast()) {
            true => without_columns(expressions.cast(), columns.cast()).cast(),
            false => expressions,
        }
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn without_columns(node: *mut Node, columns: *mut c_void) -> *mut Node {
    // SAFETY: the mutator passes valid nodes or null, and the list that the columns are numbers in.
    unsafe {
        if node.is_null() || (*node).type_ != pg_sys::NodeTag::T_Var {
            return compat::mutate_expression(node, without_columns, columns);
        }
        let place = i32::from((*node.cast::<pg_sys::Var>()).varattno) - 1;
        (*pg_sys::list_nth(columns.cast(), place).cast::<pg_sys::TargetEntry>()).expr.cast()
    }
}

/// A WHERE with all of these conditions.
pub fn filter(conditions: &[String]) -> String {
    if conditions.is_empty() { String::new() } else { format!(" WHERE {}", conditions.join(" AND ")) }
}

/// A GROUP BY with the columns in these places, from 1.
pub fn grouping(places: impl Iterator<Item = usize>) -> String {
    let places: Vec<_> = places.map(|place| place.to_string()).collect();
    if places.is_empty() { String::new() } else { format!(" GROUP BY {}", places.join(", ")) }
}

/// The colocation group of a distributed table.
pub fn group(table: pg_sys::Oid) -> String {
    match Distribution::of(table) {
        Some(Distribution::Hash { group, .. }) => group,
        _ => String::new(),
    }
}
