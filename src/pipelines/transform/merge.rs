//! Interleaves the partitions of a change stream's batch in the source's order.
//!
//! The stored versions make any order correct. This one also satisfies the target's constraints, and finds TOASTed values.

use super::debezium::{self, Change};
use crate::pipelines::catalog::Definition;
use crate::pipelines::message::Input;
use crate::pipelines::source::Batch;

/// The indexes of all messages. Those of one origin stay in order.
pub fn load_order(batch: &Batch, definition: &Definition) -> Vec<usize> {
    let mut order = Vec::from_iter(0..batch.len());
    let config = definition.config();
    let Some(form) =
        config.filter(|config| config.is_ordered && batch.origins().len() > 1).and_then(|config| config.envelope)
    else {
        return order;
    };
    let position = |input: Input| {
        let json = input.layout.display(input.bytes()?);
        let (_, envelope) = debezium::split(std::str::from_utf8(&json).ok()?).ok()?;
        let change = Change::parse(envelope, form, &input).ok()?;
        Some((change.version.sort_key(), change.op != "d"))
    };
    let mut reached = vec![None; batch.origins().len()];
    let keys = Vec::from_iter((0..batch.len()).map(|index| {
        let reached = &mut reached[batch.message(index).origin_index];
        *reached = reached.take().max(position(Input::new(batch, index)));
        reached.clone()
    }));
    order.sort_by_key(|index| &keys[*index]);
    order
}
