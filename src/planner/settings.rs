//! Settings of the planner, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, text};
use pgrx::guc::{GucContext, GucSetting};

static ENABLE_JOINED_SUBQUERIES: GucSetting<bool> = GucSetting::<bool>::new(true);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    boolean(
        text(
            c"orochi.enable_joined_subqueries",
            c"Enables the planner's use of joins in place of correlated aggregates.",
            c"When off, an aggregate that depends on a row of the query around it is computed for each such row.",
        ),
        &ENABLE_JOINED_SUBQUERIES,
        GucContext::Userset,
    );
}

/// `orochi.enable_joined_subqueries`.
pub fn enable_joined_subqueries() -> bool {
    ENABLE_JOINED_SUBQUERIES.get()
}
