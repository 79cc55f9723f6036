//! Builds the nested queries of the rewrite.

use crate::pg::compat;
use crate::pg::node::construct::{self, table_ref};
use crate::pg::node::{
    Command, EntryKind, JoinKind, NodeList, NodeRef, Ref, children, field, items, list_of, make, set,
};
use crate::pg::pg_sys::{self, List, NodeTag, Query, RangeTblEntry, SortGroupClause};
use std::ffi::CStr;
use std::ptr::null_mut;

/// Range table indexes in the query above a layer.
const INPUT: i32 = 1;
const ONE_ROW: i32 = 2;
const JOIN: i32 = 3;

/// The select list of a subquery. Its expressions are written as if they stood in the original query.
#[derive(Default)]
pub struct Layer {
    columns: Vec<NodeRef>,
    /// The positions of the columns that clauses refer to.
    referenced: Vec<usize>,
    /// The query above reads a row of nulls if there is no other.
    pub is_outer_joined: bool,
}

pub fn select() -> Query {
    Query {
        type_: NodeTag::T_Query,
        commandType: Command::Select.raw(),
        canSetTag: true,
        jointree: construct::from([], []).raw(),
        ..Default::default()
    }
}

fn subquery_entry(query: Ref<Query>, name: &CStr) -> Ref<RangeTblEntry> {
    // SAFETY: the query comes from a handle, the name is copied, and the parser state only collects the new entry.
    unsafe {
        let (state, alias) = (pg_sys::make_parsestate(null_mut()), pg_sys::makeAlias(name.as_ptr(), null_mut()));
        Ref::of((*pg_sys::addRangeTableEntryForSubquery(state, query.raw(), alias, false, true)).p_rte)
    }
}

/// A copy of an expression or query for use `levels` deeper, while the WITH clause stays where it is.
pub fn nested(node: NodeRef, levels: u32) -> NodeRef {
    fn visit(node: NodeRef, depth: u32, levels: u32) {
        let entries = node.cast::<Query>().into_iter().flat_map(|query| items!(query.rtable, RangeTblEntry));
        for entry in entries.filter(|entry| entry.is_cte() && entry.ctelevelsup == depth) {
            set!(entry, ctelevelsup = depth + levels);
        }
        node.for_each_child(|child| visit(child, depth + u32::from(child.tag() == NodeTag::T_Query), levels));
    }
    let copy = node.copy();
    copy.shift_levels(levels as i32, 1);
    visit(copy, 0, levels);
    copy
}

impl Layer {
    /// Selects an expression, and returns its column for the query above.
    pub fn column(&mut self, value: NodeRef) -> NodeRef {
        let column = value.as_column(INPUT, value.intern(&mut self.columns) as i16 + 1);
        if self.is_outer_joined {
            // SAFETY: the node is a new Var.
            unsafe { compat::add_nulling_join(column.raw(), JOIN) };
        }
        column
    }

    /// Selects an expression, and returns an item for GROUP BY or a window with the given operators.
    pub fn clause(&mut self, value: NodeRef, operators: SortGroupClause) -> NodeRef {
        let position = value.intern(&mut self.columns);
        self.referenced.push(position);
        // SAFETY: the tag is set, and the node has no children.
        unsafe {
            NodeRef::alloc(SortGroupClause {
                type_: NodeTag::T_SortGroupClause,
                tleSortGroupRef: position as u32 + 1,
                ..operators
            })
        }
    }

    pub fn targets(&self) -> Vec<NodeRef> {
        let target = |(position, value): (usize, &NodeRef)| {
            let target = value.as_target(position as i16 + 1, &format!("column{}", position + 1));
            let ressortgroupref = if self.referenced.contains(&position) { position as u32 + 1 } else { 0 };
            set!(target, ressortgroupref = ressortgroupref);
            target.node()
        };
        self.columns.iter().enumerate().map(target).collect()
    }

    /// The select list for a query so many levels below the original one.
    pub fn nested_targets(&self, levels: u32) -> *mut List {
        list_of(self.targets().into_iter().map(|target| nested(target, levels)))
    }

    /// A query without a select list that reads this layer's query.
    pub fn reader(&self, query: Ref<Query>, name: &CStr) -> Query {
        let input = subquery_entry(query, name);
        let reader = Query { hasSubLinks: query.hasSubLinks, ..select() };
        if !self.is_outer_joined {
            return Query {
                rtable: list_of([input.node()]),
                jointree: construct::from([table_ref(INPUT)], []).raw(),
                ..reader
            };
        }
        // (SELECT) LEFT JOIN input ON true
        let names = field!(input.eref).map(Ref::copy).map_or_else(Vec::new, |names| children!(names.colnames));
        let entry = make!(
            RangeTblEntry,
            rtekind = EntryKind::Join,
            jointype = JoinKind::Left,
            joinaliasvars = NodeList::of(query.outputs().map(|output| output.value().as_column(INPUT, output.resno))),
            joinrightcols = NodeList::of_ints(1..=self.columns.len() as i32),
            eref = construct::alias(c"unnamed_join", names),
            inFromCl = true
        )
        .node();
        let join = make!(
            JoinExpr,
            jointype = JoinKind::Left,
            larg = table_ref(ONE_ROW),
            rarg = table_ref(INPUT),
            quals = construct::boolean(true),
            rtindex = JOIN
        );
        let one_row = subquery_entry(construct::select(construct::from([], [])), c"one_row");
        Query {
            rtable: list_of([input.node(), one_row.node(), entry]),
            jointree: construct::from([join.node()], []).raw(),
            ..reader
        }
    }
}
