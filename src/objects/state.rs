//! The object store in `orochi.health()`.

use super::fault::Fault;
use super::{client, settings};
use crate::monitor::health::{HealthRow, Status};
use crate::pg::catalog::roles;
use crate::pg::{server, spi};
use orochi_objects::self_test::WRITE_STEP;
use std::cell::Cell;

const CHECK: &str = "object store";

thread_local!(static WAS_UNREACHABLE: Cell<bool> = const { Cell::new(false) });

/// Whether this session's latest [`check`] found an outage, for which later checks should not wait again.
pub fn was_unreachable() -> bool {
    WAS_UNREACHABLE.get()
}

/// Adds a row if an object store is configured, even in part.
pub fn check(rows: &mut Vec<HealthRow>) {
    WAS_UNREACHABLE.set(false);
    if let Some(setting) = settings::what_is_missing() {
        let detail = format!("The object store cannot be used, because {setting} is not set.");
        rows.push(HealthRow::new(CHECK, Status::Warn, detail).hint("Set it and reload the configuration."));
    } else if settings::are_complete() {
        let outcome = client::self_test();
        WAS_UNREACHABLE.set(matches!(&outcome, Err(fault) | Ok((Err((_, fault)), _)) if fault.is_transient()));
        rows.push(match outcome {
            Ok((Ok(()), None)) if settings::is_read_only() => HealthRow::new(
                CHECK,
                Status::Ok,
                "Objects can be listed. None are written or deleted, because orochi.s3_read_only is on.",
            ),
            Ok((Ok(()), None)) => {
                HealthRow::new(CHECK, Status::Ok, "Objects can be listed, written, read and deleted.")
            }
            Ok((Ok(()), Some(problem))) => {
                HealthRow::new(CHECK, Status::Warn, format!("Could not write to the disk cache: {problem}."))
                    .hint("Check the permissions and free space of orochi.object_disk_cache_directory.")
            }
            Ok((Err((step, Fault::Denied { .. })), _)) if step == WRITE_STEP && is_only_read() => {
                HealthRow::new(CHECK, Status::Ok, "The credentials are read-only, which suffices for pipelines.")
            }
            Ok((Err((step, fault)), _)) => {
                HealthRow::new(CHECK, Status::Fail, format!("Could not {step}. {}", fault.detail())).hint(fault.hint())
            }
            Err(fault) => HealthRow::new(CHECK, Status::Fail, fault.detail()).hint(fault.hint()),
        });
    }
}

/// Whether this database uses the object store for pipelines and has no cold chunks.
fn is_only_read() -> bool {
    const QUERY: &str = "SELECT EXISTS (SELECT FROM orochi_internal.pipeline WHERE source_type = 's3')
        AND NOT EXISTS (SELECT FROM orochi_internal.object_group)";
    let query = || server::with_system_names(|| spi::one(QUERY, &[]));
    crate::pg::catalog::relation_exists(Some("orochi_internal"), "pipeline")
        && server::as_user(roles::BOOTSTRAP_SUPERUSER, query) == Some(true)
}
