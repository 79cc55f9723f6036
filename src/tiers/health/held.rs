//! The health check `held objects`: the objects that no chunk uses, and what keeps them in the bucket.

use crate::monitor::health::{HealthRow, Status};
use crate::monitor::{backups, other_backups};
use crate::objects::settings;
use crate::pg::{server, spi};
use crate::tiers::as_catalog_owner;

const CHECK: &str = "held objects";
const COUNT: &str = "SELECT count(*) FROM orochi_internal.unused_object";

pub fn check() -> Option<HealthRow> {
    let count = as_catalog_owner(|| server::with_system_names(|| spi::one::<i64>(COUNT, &[])));
    let count = count.filter(|count| *count > 0)?;
    if let Some(first) = other_backups::first().filter(|_| !other_backups::have_limit()) {
        let detail = format!(
            "{count} unused objects are kept without a limit, because base backups or standbys have been made since {first}."
        );
        let hint = "Set orochi.backup_keep_days to the age at which you delete your backups.";
        return Some(HealthRow::new(CHECK, Status::Warn, detail).hint(hint));
    }
    let keep = settings::keep();
    let holder = if keep.is_zero() || keep > backups::reach().max(other_backups::reach()) {
        "orochi.object_keep_minutes"
    } else if keep == backups::reach() {
        "the backups of orochi_ctl"
    } else {
        "orochi.backup_keep_days"
    };
    let hours = keep.as_secs().div_ceil(3600);
    let detail = format!(
        "{count} unused objects are kept for {hours} hours because of {holder}, and for as long as a standby or a copy needs them."
    );
    Some(HealthRow::new(CHECK, Status::Ok, detail))
}
