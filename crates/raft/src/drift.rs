//! Configuration drift: differences between a primary's and a standby's settings that would break a failover.

use serde::{Deserialize, Serialize};

/// How a setting is encoded, and what a standby's value must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A number that hot standby requires to be at least the primary's.
    Limit,
    /// A number, boolean or enum that must be at least the primary's.
    AtLeast,
    /// 1 unless the setting is off, zero or empty. It must be enabled if the primary's is.
    Enabled,
    /// The digests of a list of libraries, which must include the primary's.
    Includes,
    /// A digest, or nothing for an empty value. It must equal the primary's.
    Equal,
}

const BUCKET: &str = "orochi.s3_bucket";

/// The compared settings. Heartbeats identify them by position, so new ones must be appended.
pub const SETTINGS: &[(&str, Rule)] = &[
    ("max_connections", Rule::Limit),
    ("max_prepared_transactions", Rule::Limit),
    ("max_locks_per_transaction", Rule::Limit),
    ("max_wal_senders", Rule::Limit),
    ("max_worker_processes", Rule::Limit),
    ("shared_preload_libraries", Rule::Includes),
    ("wal_level", Rule::AtLeast),
    ("archive_mode", Rule::Enabled),
    ("archive_command", Rule::Enabled),
    ("fsync", Rule::Enabled),
    ("full_page_writes", Rule::Enabled),
    ("track_commit_timestamp", Rule::Enabled),
    ("max_replication_slots", Rule::Enabled),
    ("max_logical_replication_workers", Rule::Enabled),
    ("ssl", Rule::Enabled),
    (BUCKET, Rule::Equal),
    ("orochi.s3_endpoint", Rule::Equal),
    ("orochi.s3_region", Rule::Equal),
    ("orochi.s3_prefix", Rule::Equal),
    ("orochi.s3_addressing", Rule::Equal),
    ("orochi.s3_encryption", Rule::Equal),
    ("orochi.s3_kms_key_id", Rule::Equal),
    ("orochi.s3_checksum", Rule::Equal),
    ("orochi.s3_credentials", Rule::Equal),
    ("orochi.s3_access_key", Rule::Equal),
    ("orochi.s3_secret_key", Rule::Equal),
    ("orochi.s3_session_token", Rule::Equal),
    ("orochi.s3_profile", Rule::Equal),
    ("orochi.s3_role_arn", Rule::Equal),
    ("orochi.s3_external_id", Rule::Equal),
    ("orochi.s3_ca_file", Rule::Enabled),
    ("orochi.s3_profile_files", Rule::Enabled),
    ("orochi.s3_token_file", Rule::Enabled),
    ("orochi.s3_sts_endpoint", Rule::Enabled),
    ("orochi.s3_metadata_endpoint", Rule::Enabled),
    ("orochi.object_keep_minutes", Rule::AtLeast),
    ("orochi.cold_threshold_days", Rule::Equal),
    ("orochi.frozen_threshold_days", Rule::Equal),
];

pub type Value = Vec<u32>;

/// A server's values of [`SETTINGS`]. It is empty for version 0.3.0, which then has no drift.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// Identifies the key of the digests, which differs while the cluster secret is being rotated.
    pub key: u32,
    pub running: Vec<Value>,
    /// The values that a restart would change, by position.
    pub pending: Vec<(usize, Value)>,
}

impl Fingerprint {
    /// The value before and after a restart.
    fn values(&self, position: usize) -> Option<[&Value; 2]> {
        let running = self.running.get(position)?;
        Some([running, self.pending.iter().find(|(at, _)| *at == position).map_or(running, |(_, value)| value)])
    }

    /// The settings that make this standby unfit to replace `primary`.
    pub fn drift_from(&self, primary: &Self) -> Vec<(&'static str, Rule)> {
        let uses_s3 = SETTINGS.iter().zip(&primary.running).any(|((name, _), it)| *name == BUCKET && !it.is_empty());
        let has_drifted = |position, rule| {
            let Some((own, required)) = self.values(position).zip(primary.values(position)) else { return false };
            let satisfies = |own: &Value, required: &Value| match rule {
                Rule::Limit | Rule::AtLeast | Rule::Enabled => own >= required,
                _ if self.key != primary.key => true,
                Rule::Includes => required.iter().all(|item| own.contains(item)),
                Rule::Equal => own == required,
            };
            !own.into_iter().all(|own| match rule {
                // Either server may restart at any time.
                Rule::Limit => required.into_iter().all(|required| satisfies(own, required)),
                // In a rolling restart, the standby gets the new value first.
                _ => required.into_iter().any(|required| satisfies(own, required)),
            })
        };
        let relevant = SETTINGS.iter().enumerate().filter(|(_, (name, _))| uses_s3 || !name.starts_with("orochi."));
        relevant.filter(|(position, (_, rule))| has_drifted(*position, *rule)).map(|(_, setting)| *setting).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str, running: &[u32], pending: &[u32]) -> Fingerprint {
        let position = SETTINGS.iter().position(|(known, _)| *known == name).unwrap();
        let mut values = vec![Value::new(); SETTINGS.len()];
        values[position] = running.into();
        Fingerprint { key: 1, running: values, pending: vec![(position, pending.into())] }
    }

    #[test]
    fn pending_limits_count() {
        let limit = |running, pending| server("max_connections", &[running], &[pending]);
        assert_eq!(limit(1, 2).drift_from(&limit(1, 2)), [("max_connections", Rule::Limit)]);
        assert_eq!(limit(2, 1).drift_from(&limit(2, 1)).len(), 1);
        assert_eq!(limit(2, 2).drift_from(&limit(1, 2)), []);
        assert_eq!(limit(2, 1).drift_from(&limit(1, 1)), []);
    }

    #[test]
    fn a_rolling_restart_can_remove_a_library() {
        let libraries = |running: &[u32], pending: &[u32]| server("shared_preload_libraries", running, pending);
        assert_eq!(libraries(&[1], &[1]).drift_from(&libraries(&[1, 2], &[1])), []);
        assert_eq!(libraries(&[1, 2], &[1]).drift_from(&libraries(&[1, 2], &[1, 2])).len(), 1);
    }

    #[test]
    fn unknown_and_unused_values_are_no_drift() {
        let (primary, standby) = (server(BUCKET, &[7], &[7]), server(BUCKET, &[], &[]));
        assert_eq!(standby.drift_from(&primary), [(BUCKET, Rule::Equal)]);
        assert_eq!(primary.drift_from(&standby), []);
        assert_eq!(Fingerprint { key: 2, ..server(BUCKET, &[8], &[8]) }.drift_from(&primary), []);
        assert_eq!(Fingerprint::default().drift_from(&primary), []);
        assert_eq!(primary.drift_from(&Fingerprint::default()), []);
    }
}
