//! Settings of the planner, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, text};
use pgrx::guc::{GucContext, GucSetting};

static ENABLE_JOINED_SUBQUERIES: GucSetting<bool> = GucSetting::<bool>::new(true);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    boolean(
        text(
            c"orochi.enable_joined_subqueries",
            c"Enables decorrelation of aggregate subqueries into joins.",
            c"When off, a correlated subquery runs once per outer row.",
        ),
        &ENABLE_JOINED_SUBQUERIES,
        GucContext::Userset,
    );
}

/// `orochi.enable_joined_subqueries`.
pub fn enable_joined_subqueries() -> bool {
    ENABLE_JOINED_SUBQUERIES.get()
}
