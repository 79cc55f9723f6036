//! Invalidates an aggregate when a function that it calls gets another definition. Its buckets would otherwise mix both.

use super::aggregate::Aggregate;
use super::{fetch, state};
use crate::cluster::ddl::is_here;
use crate::cluster::metadata::definition::Distribution;
use crate::hypertable::span::Span;
use crate::partitioning::parts::{FollowUp, Stage};
use crate::pg::catalog::relations;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::NodeTag;
use crate::pg::server;

/// A hash of the functions that view `$1` may call, at any depth.
const FINGERPRINT: &str = include_str!("functions.sql");

fn fingerprint(aggregate: &Aggregate) -> Option<String> {
    server::as_superuser(|| server::with_system_names(|| fetch(FINGERPRINT, &[aggregate.definition.into()])))
}

pub fn follow(statement: NodeRef, work: &mut FollowUp) {
    use NodeTag::*;
    let may_change = matches!(statement.tag(), T_CreateFunctionStmt | T_AlterFunctionStmt | T_DefineStmt);
    if !may_change || server::binary_upgrade() || server::in_recovery() || crate::clients::is_restore() {
        return;
    }
    // The coordinator logs for all nodes.
    let is_own = |aggregate: &Aggregate| !is_here() || Distribution::of(aggregate.log).is_none();
    for aggregate in Aggregate::all().into_iter().filter(|aggregate| is_own(aggregate)) {
        let Some(before) = fingerprint(&aggregate) else { continue };
        work.after(Stage::AllNodes, move || {
            if relations::class(aggregate.view).is_some() && fingerprint(&aggregate).as_ref() != Some(&before) {
                state::invalidate(&aggregate, &Span::ALL.into(), None);
                state::invalidate_descendants(&aggregate, Span::ALL);
            }
        });
    }
}
