//! The object store's configuration as plain values, which the worker's thread can use without PostgreSQL.

use std::path::PathBuf;
use std::time::Duration;

/// Server-side encryption of new objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encryption {
    /// The bucket's default.
    None,
    Aes256,
    Kms,
}

/// The checksum that is sent with each upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksum {
    None,
    Crc32,
    Crc32c,
    Sha256,
}

/// Whether the bucket is named in the path or in the host of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Addressing {
    /// Virtual-host style for Amazon S3, path style for other endpoints.
    Auto,
    Path,
    Virtual,
}

/// The one source of credentials. There is no chain of fallbacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    Keys,
    Profile,
    WebIdentity,
    Instance,
    Container,
}

/// How to obtain credentials. Each field is the setting `orochi.s3_<field>`.
#[derive(Clone, PartialEq, Eq)]
pub struct Authentication {
    pub credentials: Provider,
    pub access_key: Option<String>,
    pub secret_key: Option<String>,
    pub session_token: Option<String>,
    pub profile: Option<String>,
    pub profile_files: Option<String>,
    pub role_arn: Option<String>,
    pub external_id: Option<String>,
    pub token_file: Option<String>,
    pub sts_endpoint: Option<String>,
    pub metadata_endpoint: Option<String>,
}

impl Authentication {
    /// The first setting that the provider needs and lacks.
    pub fn missing(&self) -> Option<&'static str> {
        use Provider::*;
        let provider = self.credentials;
        [
            (provider == Keys, &self.access_key, "orochi.s3_access_key"),
            (provider == Keys, &self.secret_key, "orochi.s3_secret_key"),
            (provider == Profile, &self.profile_files, "orochi.s3_profile_files"),
            (provider == WebIdentity, &self.role_arn, "orochi.s3_role_arn"),
            (provider == WebIdentity, &self.token_file, "orochi.s3_token_file"),
            (self.role_arn.is_some(), &self.sts_endpoint, "orochi.s3_sts_endpoint"),
            (matches!(provider, Instance | Container), &self.metadata_endpoint, "orochi.s3_metadata_endpoint"),
        ]
        .into_iter()
        .find_map(|(is_needed, value, name)| (is_needed && value.is_none()).then_some(name))
    }
}

/// A bucket and how to access it.
#[derive(Clone, PartialEq, Eq)]
pub struct BucketConfig {
    /// `None` for Amazon S3.
    pub endpoint: Option<String>,
    pub region: String,
    pub bucket: String,
    /// Empty, or ends with a slash.
    pub prefix: String,
    pub addressing: Addressing,
    pub ca_file: Option<String>,
    pub authentication: Authentication,
    pub encryption: Encryption,
    pub kms_key_id: Option<String>,
    pub storage_class: Option<String>,
    pub checksum: Checksum,
    /// Nothing in `bucket` may be written or deleted.
    pub is_read_only: bool,
    /// The longest time without progress in one attempt.
    pub timeout: Duration,
    pub retry_timeout: Duration,
}

/// Sizes of the read cache.
#[derive(Clone, PartialEq, Eq)]
pub struct CacheConfig {
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub directory: PathBuf,
}
