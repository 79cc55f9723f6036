//! The executor callbacks of PackedIndexScan. It also reads an index that was rebuilt dense after planning.

use super::planning::IndexPlan;
use crate::columnar::btree::known_readers::Registration;
use crate::columnar::btree::reader::IndexReader;
use crate::columnar::store::slot;
use crate::columnar::stripe::cold::usage;
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::columnar_scan::explain::show_s3_usage;
use crate::execution::custom_node::{self, Methods};
use crate::execution::fetches;
use crate::pg::compat::custom_scan;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CompiledExpr, CustomNode, ExecFlags, NodeExplain, Slot};
use crate::pg::ffi::unguarded;
use crate::pg::index::scan_keys::ScanKeys;
use crate::pg::node::{NodeList, NodeRef, nodes};
use crate::pg::pg_sys::{self, CustomExecMethods, CustomScan, CustomScanState, Plan, ScanState, TupleTableSlot};
use crate::pg::{LockMode, Rel};
use pgrx::pg_guard;
use std::ffi::CString;

custom_node::named_node!(c"PackedIndexScan", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    ..callbacks::methods::<State>()
});

/// Executor state of PackedIndexScan.
pub struct State {
    plan: IndexPlan,
    table: Rel<'static>,
    /// Open until the node ends or the transaction aborts.
    index: Rel<'static>,
    _reference: Registration,
    /// Receives the table's rows. It is the scan slot, except in an index-only scan.
    row: Slot,
    /// `None` in EXPLAIN without ANALYZE.
    keys: Option<ScanKeys>,
    /// The index conditions, for EvalPlanQual.
    recheck: Option<CompiledExpr>,
    /// Begun at the first row.
    reader: Option<Box<IndexReader>>,
    needs_rescan: bool,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the executor passes a finished plan, and creates nodes in the query's memory context.
    unsafe {
        let node = custom_node::create::<State>(&raw const EXEC_METHODS.0, None);
        if (*plan).custom_scan_tlist.is_null() {
            custom_scan::set_slot_ops(node.cast(), slot::ops());
        }
        node.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(raw: *mut CustomScanState, estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: the node comes from `create`, and the executor has opened its columnar table. The index and the conditions are
    // those of PostgreSQL's plan for that table.
    unsafe {
        let node = CustomNode::of(raw);
        let custom = node.plan();
        let (plan, table) = nodes!(custom.custom_private)
            .items::<Plan>()
            .find_map(IndexPlan::of)
            .zip(node.relation())
            .ok_or_else(|| OrochiError::Internal("PackedIndexScan has no index plan".into()))
            .or_raise();
        let table = table.for_scan();
        let row = if plan.is_index_only() {
            node.executor().new_table_slot(table)
        } else {
            custom_scan::apply_slot_ops(raw, estate, slot::ops());
            node.scan_slot()
        };
        let rechecks = (!plan.is_index_only()).then_some([NodeList::EMPTY; 2]);
        fetches::prepare_scan(&node.ss, std::ptr::null_mut(), row.raw(), rechecks);
        let entry = node.executor().statement().and_then(|statement| statement.entry(custom.scan.scanrelid as i32));
        let lock = entry.map_or(LockMode::AccessShare.raw(), |entry| entry.rellockmode);
        let index = Rel::new(pg_sys::index_open(plan.index, lock));
        let recheck = CompiledExpr::new(pg_sys::ExecInitQual(plan.conditions.raw(), node.base().raw()));
        let keys = (!ExecFlags(flags).is_explain_only()).then(|| ScanKeys::new(node.base(), index, plan.keys));
        custom_node::set_state(
            raw,
            State {
                plan,
                table,
                index,
                _reference: Registration::of_reference(index),
                row,
                keys,
                recheck,
                reader: None,
                needs_rescan: true,
            },
        );
    }
}

/// Unguarded and owns nothing, so that errors of the filter and the projection keep all their fields.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: only a running node of this type has this callback.
    unsafe { unguarded::ExecScan(&raw mut (*node).ss, Some(State::NEXT), Some(recheck)) }
}

/// Whether the row that EvalPlanQual has substituted satisfies the index conditions.
#[pg_guard]
unsafe extern "C-unwind" fn recheck(scan: *mut ScanState, row: *mut TupleTableSlot) -> bool {
    // SAFETY: ExecScan passes this node and a row of its table, which is all that the conditions read.
    unsafe {
        let context = CustomNode::of(scan.cast()).eval_context();
        context.set_scan_row(Slot::of(row));
        state(scan.cast()).recheck.is_none_or(|conditions| conditions.is_true(context))
    }
}

impl Callbacks for State {
    fn next_row(&mut self, node: CustomNode) {
        let (executor, output, is_index_only) = (node.executor(), node.scan_slot(), self.plan.is_index_only());
        let Some(keys) = &mut self.keys else { unreachable!("a plan that is only explained does not run") };
        let found = executor.context().run(|| {
            // SAFETY: the relations, the slot, the snapshot and the query's context outlive the node, and the rescan follows.
            let reader = self.reader.get_or_insert_with(|| unsafe {
                Box::new(IndexReader::begin(
                    self.table,
                    self.index,
                    executor.snapshot(),
                    self.row,
                    keys.count(),
                    is_index_only,
                ))
            });
            if std::mem::take(&mut self.needs_rescan) {
                // SAFETY: the keys were built for this index, and the reader drops their previous arguments.
                unsafe { reader.rescan(keys.evaluate()) };
            }
            reader.advance(executor.is_forward() != self.plan.is_backward).then(|| reader.entry())
        });
        let Some(entry) = found else {
            output.clear();
            return;
        };
        if is_index_only {
            output.clear();
            // SAFETY: this virtual slot has the index's columns, and the entry lasts until the next row.
            unsafe {
                pg_sys::index_deform_tuple(entry, self.index.desc(), output.tts_values, output.tts_isnull);
                output.mark_filled();
            }
            // For WHERE CURRENT OF.
            output.set_tid(self.row.tts_tid);
            output.set_table(self.table.oid());
        }
    }

    fn rescan(&mut self, _node: CustomNode) {
        self.needs_rescan = true;
    }

    fn close(&mut self) {
        self.row.clear();
        if let Some(reader) = self.reader.take() {
            reader.end();
        }
        // SAFETY: `begin` opened the index, and its scan has ended.
        unsafe { pg_sys::index_close(self.index.raw(), LockMode::NoLock.raw()) }
    }

    fn explain(&self, _node: CustomNode, out: NodeExplain) {
        out.text(c"Index Name", &CString::new(self.index.name()).unwrap_or_default());
        if self.plan.is_backward {
            out.text(c"Scan Direction", c"Backward");
        }
        if self.plan.is_index_only() {
            out.text(c"Scan Type", c"Index Only");
        }
        if !self.plan.conditions.is_empty() {
            // SAFETY: the list holds boolean expressions, and the result is a node.
            let all = unsafe { NodeRef::new(pg_sys::make_ands_explicit(self.plan.conditions.raw())) };
            all.into_iter().for_each(|all| out.text(c"Index Cond", &out.deparse(all, out.verbose)));
        }
        if let Some(usage) = out.analyze.then(|| usage::take(self.table.oid())).flatten() {
            show_s3_usage(&usage, *out);
        }
    }
}
