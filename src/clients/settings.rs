//! One switch for each heuristic. All are on, because the tools that they serve would otherwise lose rows, tables or secrets.

use crate::pg::server::guc::{boolean, text};
use pgrx::guc::GucContext::{Suset, Userset};
use pgrx::guc::GucSetting;

pub(super) static CONSTRAINT_LISTS: GucSetting<bool> = GucSetting::<bool>::new(true);
pub(super) static DEBEZIUM: GucSetting<bool> = GucSetting::<bool>::new(true);
pub(super) static PG_DUMP: GucSetting<bool> = GucSetting::<bool>::new(true);
pub(super) static RESTORE: GucSetting<bool> = GucSetting::<bool>::new(true);
pub(super) static SECRETS: GucSetting<bool> = GucSetting::<bool>::new(true);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    for (name, description, setting, context) in [
        (c"orochi.recognize_constraint_lists", c"Hides per-shard foreign keys.", &CONSTRAINT_LISTS, Userset),
        (c"orochi.recognize_debezium", c"Restricts Debezium's snapshots to one node.", &DEBEZIUM, Userset),
        (c"orochi.recognize_pg_dump", c"Rewrites the catalog queries of pg_dump.", &PG_DUMP, Userset),
        (c"orochi.recognize_restore", c"Detects the restore of a dump by its settings.", &RESTORE, Userset),
        (c"orochi.recognize_secrets", c"Keeps statements that set secrets out of the log.", &SECRETS, Suset),
    ] {
        boolean(text(name, description, c"When off, these statements are treated like any other."), setting, context);
    }
}
