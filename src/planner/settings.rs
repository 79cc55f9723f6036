//! Settings of the planner, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, text};
use pgrx::guc::{GucContext, GucSetting};

static ENABLE_JOINED_SUBQUERIES: GucSetting<bool> = GucSetting::<bool>::new(true);

static ENABLE_CTE_INLINING: GucSetting<bool> = GucSetting::<bool>::new(true);

static ENABLE_EAGER_AGGREGATION: GucSetting<bool> = GucSetting::<bool>::new(true);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    boolean(
        text(
            c"orochi.enable_cte_inlining",
            c"Enables cost-based inlining of CTEs over columnar tables.",
            c"When off, a CTE with several references is materialized, as in PostgreSQL.",
        ),
        &ENABLE_CTE_INLINING,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_eager_aggregation",
            c"Enables cost-based aggregation below many-to-many joins.",
            c"When off, all rows are joined before they are aggregated.",
        ),
        &ENABLE_EAGER_AGGREGATION,
        GucContext::Userset,
    );
    boolean(
        text(
            c"orochi.enable_joined_subqueries",
            c"Enables decorrelation of subqueries into joins.",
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

/// `orochi.enable_cte_inlining`.
pub fn enable_cte_inlining() -> bool {
    ENABLE_CTE_INLINING.get()
}

/// `orochi.enable_eager_aggregation`.
pub fn enable_eager_aggregation() -> bool {
    ENABLE_EAGER_AGGREGATION.get()
}
