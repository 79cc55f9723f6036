//! Reads batches from the children of an Append (partitions or UNION ALL).
//!
//! The Append is not asked for rows, since it would return them one at a time. It only chooses the next child, so it
//! still controls pruning and the assignment of children to parallel workers.

use super::batch_node::{Batch, instrumented};
use super::batch_source::Source;
use crate::pg::error::OrochiError;
use crate::pg::executor::ExecNode;
use crate::pg::node::Ref;
use crate::pg::pg_sys::AppendState;
use orochi_kernels::batch::Kind;

/// The node, if it is an Append whose children can be read one after another.
pub fn append(node: ExecNode) -> Option<Ref<AppendState>> {
    node.downcast::<AppendState>().filter(|append| append.as_nasyncplans == 0 && !node.executor().is_rechecking())
}

/// The next batch. `current` keeps the reader of the current child between calls.
pub fn next(
    append: Ref<AppendState>,
    current: &mut Option<Box<Source>>,
    kinds: &[Option<Kind>],
    toasted: &[bool],
) -> Result<Option<Batch>, OrochiError> {
    instrumented(append.exec_node(), || {
        loop {
            if current.is_none() {
                *current = append.choose_next().map(|child| Box::new(Source::of_child(child, kinds.to_vec())));
                if let Some(source) = current.as_mut().filter(|_| toasted.contains(&true)) {
                    source.allow_toasted(|column| toasted[column]);
                }
            }
            let Some(source) = current else { return Ok(None) };
            match source.next()? {
                Some(batch) => return Ok(Some(batch)),
                None => *current = None,
            }
        }
    })
}
