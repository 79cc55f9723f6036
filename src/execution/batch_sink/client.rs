//! Sends the batches of a large result to the client.

use super::printing::{Buffer, Printer, Style};
use super::{Pending, Sink};
use crate::execution::contexts::Contexts;
use crate::execution::expression::kind_of;
use crate::execution::settings;
use crate::pg::executor::client_rows::{self, DataRow, Format, OutputFunction};
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::node::{NodeRef, Ref, items, nodes};
use crate::pg::pg_sys::{CmdType, QueryDesc};
use orochi_encoding::Physical;
use orochi_kernels::batch::{Kind, MAX_ROWS};
use pgrx::pg_guard;

/// A smaller result would end within its first batch, which PostgreSQL sends.
const MIN_ESTIMATED_ROWS: f64 = MAX_ROWS as f64;

/// A test that spares other queries the call of [`attach`]. Raises nothing.
#[inline]
pub fn may_concern(query: Ref<QueryDesc>) -> bool {
    let is_large = |root: ExecNode| root.plan().plan_rows > MIN_ESTIMATED_ROWS && super::may_produce_batches(root);
    query.operation == CmdType::CMD_SELECT
        && !query.already_executed
        && query.root_node().is_some_and(is_large)
        && client_rows::may_be_for_client(query)
}

/// # Safety
/// [`may_concern`] must hold for `query`, which must be about to run forward to its end.
#[pg_guard]
pub unsafe extern "C-unwind" fn attach(query: *mut QueryDesc) {
    // SAFETY: the descriptor outlives the ExecutorRun hook.
    let query = unsafe { Ref::of(query) };
    let Some(root) = query.root_node().filter(|_| settings::enable_vectorized_execution()) else { return };
    Contexts(root).in_query(|| {
        let Some(formats) = client_rows::formats(query) else { return };
        // Junk columns, such as sort keys, follow those of the result.
        let plan = root.plan();
        if items!(plan.targetlist, TargetEntry).take_while(|entry| !entry.resjunk).count() != formats.len() {
            return;
        }
        for node in super::producers(root).into_iter().filter(|node| !may_compute_on_toasted(*node)) {
            let sink = ClientSink { formats: formats.clone(), columns: Vec::new(), message: DataRow::default() };
            // SAFETY: the query has not run, and neither an Append nor the executor's junk filter needs a certain type of slot.
            let source = unsafe { super::connect(node, sink) };
            // Output functions fetch the values of the rows that are sent.
            source.inspect(|source| source.allow_toasted(&vec![true; node.result_descriptor().len()]));
        }
    });
}

/// On batches, such an expression has its input detoasted before the node discards rows.
fn may_compute_on_toasted(node: ExecNode) -> bool {
    let may_be_toasted = |part: NodeRef| {
        part.as_var()
            .is_some_and(|column| matches!(kind_of(column.vartype), Some(Kind::Bytes(Physical::Varlena { .. }))))
    };
    let plan = node.plan();
    let mut computed = nodes!(plan.targetlist).values().filter(|target| target.as_var().is_none());
    computed.any(|target| target.contains(&mut |part| may_be_toasted(part)))
}

struct ClientSink {
    formats: Vec<Format>,
    /// Looked up for the first batch.
    columns: Vec<(Style, OutputFunction)>,
    message: DataRow,
}

impl ClientSink {
    fn look_up_columns(&mut self, node: ExecNode) {
        let attributes = node.result_descriptor().attributes();
        let columns = attributes.iter().zip(&self.formats).map(|(attribute, format)| {
            (Style::of(attribute.atttypid, *format), OutputFunction::lookup(attribute.atttypid, *format))
        });
        self.columns = Contexts(node).in_query(|| columns.collect());
    }

    /// `None` if the row is too large.
    #[inline]
    fn build_message(&mut self, node: ExecNode, pending: &Pending, printers: &[Printer], row: usize) -> Option<()> {
        self.message.begin(printers.len());
        let mut buffer = Buffer::default();
        let mut has_allocated = false;
        for (number, (printer, (_, function))) in printers.iter().zip(&mut self.columns).enumerate() {
            if pending.batch.columns[number].is_null(row) {
                self.message.push_null();
            } else if let Some(value) = printer.print(row, &mut buffer) {
                self.message.push(value)?;
            } else {
                has_allocated = true;
                // SAFETY: the function was looked up for this column's type, and its result is copied at once.
                self.message.push(unsafe { function.call(pending.datums(number).get(row)) })?;
            }
        }
        if has_allocated {
            Contexts(node).reset_batch();
        }
        Some(())
    }
}

impl Sink for ClientSink {
    fn write(&mut self, node: ExecNode, pending: &Pending, _returned: Slot) -> usize {
        if client_rows::converts_strings() {
            return 0;
        }
        if self.columns.is_empty() {
            self.look_up_columns(node);
        }
        let styles = self.columns.iter().map(|(style, _)| *style);
        let printers = styles.zip(&pending.batch.columns).map(|(style, column)| Printer::new(style, column));
        let printers = Vec::from_iter(printers);
        Contexts(node).in_batch(|| {
            let mut count = 0;
            for row in pending.batch.rows.iter() {
                if self.build_message(node, pending, &printers, row).is_none() {
                    break;
                }
                self.message.send();
                count += 1;
            }
            count
        })
    }
}
