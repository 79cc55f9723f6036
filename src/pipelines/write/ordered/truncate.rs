//! TRUNCATE events. One reaches only one partition, so the rows that others have delivered since must stay.

use super::lookup::with_canonical_text;
use super::{Decision, Event, Policy, Target, expired};
use crate::pg::error::OrochiError;
use crate::pg::spi;
use crate::pipelines::catalog;
use crate::pipelines::change_state::{self, KeyState, StreamState};
use crate::pipelines::message::{FEATURE_NOT_SUPPORTED, LoadError};
use pgrx::prelude::*;

/// The memory for the keys of rows that are newer than the event.
const MAX_KEY_BYTES: usize = 256 << 20;
const KEY_OVERHEAD: usize = 64;

/// Option `on_truncate`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnTruncate {
    ApplyIfSafe,
    Apply,
    Ignore,
    Reject,
}

pub fn apply(target: &Target, event: &Event, policy: Policy, stream: &mut StreamState) -> Decision {
    if policy.is_ordered && !policy.supersedes(&event.version, stream.truncated.as_ref()) {
        return Ok(());
    }
    if policy.is_late(&event.version, stream.horizon.as_ref()) {
        return Err(expired());
    }
    if let Some(risk) = risk(target, event, policy, stream).filter(|_| policy.on_truncate != OnTruncate::Apply) {
        return Err(LoadError::rejected(
            FEATURE_NOT_SUPPORTED,
            format!("the TRUNCATE event is not applied, because {risk}"),
        )
        .with_detail("Set option \"on_truncate\" to \"apply\" or \"ignore\"."));
    }
    delete_except(target, if policy.is_ordered { newer_keys(event, policy) } else { Vec::new() });
    stream.truncated = Some(event.version.clone());
    Ok(())
}

/// Why the event could delete rows that the source still has.
fn risk(target: &Target, event: &Event, policy: Policy, stream: &StreamState) -> Option<&'static str> {
    let others =
        "SELECT FROM orochi_internal.pipeline WHERE target::oid = $1 AND pipeline_id <> $2 AND state <> 'created'";
    if !policy.is_ordered || !event.version.has_position() {
        Some("it cannot be ordered by source position")
    } else if policy.is_replay && (stream.first.is_none() || policy.is_late(&event.version, stream.first.as_ref())) {
        Some("the changes after it were not tracked")
    } else if stream.tables.iter().any(|table| Some(*table) != event.table) {
        Some("the target has rows of another source table")
    } else {
        (catalog::execute(others, &[target.table().oid().into(), policy.pipeline.into()]) > 0)
            .then_some("another pipeline loads the target")
    }
}

/// Also deletes the entries that the event's own version replaces.
fn newer_keys(event: &Event, policy: Policy) -> Vec<Vec<u8>> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    change_state::retain(policy.pipeline, |key, state: KeyState| {
        let is_newer = policy.is_late(&event.version, state.versions.latest.as_ref());
        if is_newer {
            keys.push(key.into());
            bytes += key.len() + KEY_OVERHEAD;
        }
        if bytes > MAX_KEY_BYTES {
            OrochiError::OperationFailed {
                what: "the TRUNCATE event arrived too late to be applied".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED,
                detail: format!(
                    "The keys of newer rows exceed {} MB. Truncate the target, and seek to the event's time.",
                    MAX_KEY_BYTES >> 20
                ),
                hint: None,
            }
            .raise();
        }
        is_newer || state.is_deferred || !state.tombstones.is_empty()
    });
    keys
}

/// DELETE needs no further privilege, does not block readers, and respects row-level security.
fn delete_except(target: &Target, keys: Vec<Vec<u8>>) {
    let mut statement = format!("DELETE FROM {} t", target.table().sql_name());
    if !keys.is_empty() {
        let equals = |(number, column): (i32, &usize)| {
            let column = &target.columns[*column];
            let kept = format!(
                "(pg_catalog.convert_from(kept.key, 'UTF8')::pg_catalog.text[])[{number}]::{}",
                column.kind.sql_name()
            );
            column.kind.sql_equality(&format!("t.{}", column.sql_name), &kept)
        };
        let condition = Vec::from_iter((1..).zip(&target.key).map(equals)).join(" AND ");
        statement += &format!(" WHERE NOT EXISTS (SELECT FROM pg_catalog.unnest($1) kept (key) WHERE {condition})");
    }
    with_canonical_text(|| spi::run_with(&statement, &[keys.into()]));
}
