//! Probe columns in the output of a right semi join.
//!
//! SQL cannot reference the subquery of `a.k IN (SELECT b.k ...)`, but the planner may use `b.k` in place of `a.k` for a later join.
//! A right semi join emits only build rows, so it returns the equal build key for such a column.

use crate::execution::columnar_scan::lineage::column_of;
use crate::execution::expression::kind_of;
use crate::pg::node::{NodeRef, Ref, child, field, items};
use crate::pg::pg_sys::RestrictInfo;
use orochi_kernels::batch::Kind;
use std::rc::Rc;

/// Pairs of a probe column and the build column that stands in for it.
pub type KeyColumns = Rc<[(usize, usize)]>;

/// The build key that one of the key clauses makes identical to a probe column. Equal values of other than integer-like types can differ.
pub fn identical_key(column: NodeRef, build_keys: &[NodeRef], clauses: &[Ref<RestrictInfo>]) -> Option<NodeRef> {
    let data_type = column.result_type();
    column_of(column).filter(|_| matches!(kind_of(data_type), Some(Kind::Word(_))))?;
    clauses.iter().filter_map(|&clause| field!(clause.parent_ec)).find_map(|class| {
        let members: Vec<_> =
            items!(class.ec_members, EquivalenceMember).filter_map(|member| child!(member.em_expr)).collect();
        let is_member = |node| members.iter().any(|member| member.equals(node));

        let is_identical =
            |key: &NodeRef| column_of(*key).is_some() && key.result_type() == data_type && is_member(*key);
        build_keys.iter().copied().find(is_identical).filter(|_| is_member(column))
    })
}

/// The join keys that are plain columns on both sides.
pub fn key_columns(probe_keys: &[NodeRef], build_keys: &[NodeRef]) -> KeyColumns {
    probe_keys.iter().zip(build_keys).filter_map(|(probe, build)| column_of(*probe).zip(column_of(*build))).collect()
}
