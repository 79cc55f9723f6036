//! Hashing of expressions.

use super::{NodeRef, View};
use crate::executor::values;
use std::hash::{DefaultHasher, Hasher};

/// Deeper nodes are ignored, so that hashing every subexpression of a tree takes linear time.
const MAX_DEPTH: usize = 6;

impl NodeRef {
    /// A hash that is the same for [equal](Self::equals) expressions.
    pub fn fingerprint(self) -> u64 {
        let mut hasher = DefaultHasher::new();
        add(self, MAX_DEPTH, &mut hasher);
        hasher.finish()
    }
}

fn add(node: NodeRef, depth: usize, hasher: &mut DefaultHasher) {
    hasher.write_u32(node.tag() as u32);
    match node.view() {
        View::Var(column) => hasher.write_i16(column.varattno),
        View::Param(parameter) => hasher.write_i32(parameter.paramid),
        View::Const(value) if value.constisnull => {}
        View::Const(value) if value.constbyval => hasher.write_usize(value.constvalue.value()),
        // SAFETY: the constant is not null, and points to a value of this length.
        View::Const(value) => hasher.write(unsafe { values::pointed_bytes(value.constvalue, value.constlen as i16) }),
        _ if depth > 0 => node.for_each_child(|child| add(child, depth - 1, hasher)),
        _ => {}
    }
}
