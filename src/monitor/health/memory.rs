//! The health check `memory`: settings that allow more memory than the server can get.

use super::{HealthRow, Status, report};
use crate::pg::server::{self, memory_limit};

pub fn check(rows: &mut Vec<HealthRow>) {
    if let Some(limit) = memory_limit::current() {
        let source = if limit.is_cgroup { "cgroup memory limit" } else { "RAM" };
        let query = format!(
            "WITH machine (available, source, includes_shared) AS (VALUES ({}::numeric, '{source}', {})),\n{}",
            limit.bytes,
            limit.includes_shared_memory,
            include_str!("memory.sql")
        );
        rows.extend(server::as_superuser(|| report("memory", Status::Warn, &query)));
    }
}
