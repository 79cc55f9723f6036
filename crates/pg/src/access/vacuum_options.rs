//! The storage parameters with which a heap controls its automatic VACUUMs.

use crate::Rel;
use crate::index::settings::foreign_setting;
use crate::pg_sys::{AutoVacOpts, StdRdOptIndexCleanup, StdRdOptions};
use std::ffi::CStr;

/// A copy of a heap's parameters. Those that it does not set are negative.
#[derive(Clone, Copy)]
pub struct VacuumOptions {
    options: Option<StdRdOptions>,
    rows: f64,
}

impl VacuumOptions {
    pub fn of(heap: Rel) -> Self {
        assert!(heap.is_heap());
        // SAFETY: the options of a heap are null or standard, and no invalidation is processed while they are copied.
        let options = unsafe { (*heap.raw()).rd_options.cast::<StdRdOptions>().as_ref().copied() };
        Self { options, rows: heap.measured_rows().map_or(0.0, |(_, rows)| rows) }
    }

    pub(super) fn autovacuum(&self) -> Option<AutoVacOpts> {
        self.options.map(|options| options.autovacuum)
    }

    /// False with `autovacuum_enabled = off`.
    pub fn allows_autovacuum(&self) -> bool {
        self.autovacuum().is_none_or(|options| options.enabled)
    }

    /// False with `vacuum_truncate = off`.
    pub fn allows_truncation(&self) -> bool {
        self.options.is_none_or(|options| {
            #[cfg(feature = "pg18")]
            if !options.vacuum_truncate_set {
                return true;
            }
            options.vacuum_truncate
        })
    }

    /// False with `vacuum_index_cleanup = off`.
    pub fn allows_index_cleanup(&self) -> bool {
        let off = StdRdOptIndexCleanup::STDRD_OPTION_VACUUM_INDEX_CLEANUP_OFF;
        self.options.is_none_or(|options| options.vacuum_index_cleanup != off)
    }

    /// Whether the table's thresholds let autovacuum wait for more dead or inserted rows than the server's.
    pub fn postpones_autovacuum(&self) -> bool {
        /// The value of `autovacuum_vacuum_insert_threshold` that disables it.
        const NEVER: i32 = -1;
        let Some(own) = self.autovacuum() else { return false };
        let excess = |value: f64, setting: &CStr| {
            let default = foreign_setting(setting).and_then(|text| text.parse::<f64>().ok());
            default.filter(|default| value >= 0.0 && *default >= 0.0).map_or(0.0, |default| value - default)
        };
        let dead_rows = excess(own.vacuum_threshold.into(), c"autovacuum_vacuum_threshold")
            + excess(own.vacuum_scale_factor, c"autovacuum_vacuum_scale_factor") * self.rows;
        let inserted_rows = excess(own.vacuum_ins_threshold.into(), c"autovacuum_vacuum_insert_threshold")
            + excess(own.vacuum_ins_scale_factor, c"autovacuum_vacuum_insert_scale_factor") * self.rows;
        dead_rows > 0.0 || inserted_rows > 0.0 || own.vacuum_ins_threshold == NEVER
    }

    /// The settings of VACUUM that the table overrides for autovacuum, with their values.
    pub fn overridden_settings(&self) -> Vec<(&'static CStr, f64)> {
        let Some(own) = self.autovacuum() else { return Vec::new() };
        let settings: [(&CStr, f64); _] = [
            (c"vacuum_cost_delay", own.vacuum_cost_delay),
            (c"vacuum_cost_limit", own.vacuum_cost_limit.into()),
            (c"vacuum_freeze_min_age", own.freeze_min_age.into()),
            (c"vacuum_freeze_table_age", own.freeze_table_age.into()),
            (c"vacuum_multixact_freeze_min_age", own.multixact_freeze_min_age.into()),
            (c"vacuum_multixact_freeze_table_age", own.multixact_freeze_table_age.into()),
        ];
        settings.into_iter().filter(|(_, value)| *value >= 0.0).collect()
    }
}
