//! The S3 client, for code that runs under tokio.
//!
//! Retries and timeouts are implemented here, because the SDK's cover neither response bodies nor slow transfers that make progress.

mod listing;
mod multipart;

use super::blob;
use super::config::{Addressing, BucketConfig, Checksum, Encryption};
use super::credentials::{Refresher, read_file};
use super::fault::{Fault, root_cause};
use super::retry::Backoff;
use aws_runtime::retries::classifiers::{THROTTLING_ERRORS, TRANSIENT_ERRORS};
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::timeout::TimeoutConfig;
use aws_sdk_s3::config::{
    BehaviorVersion, IdentityCache, Region, RequestChecksumCalculation, ResponseChecksumValidation, SharedHttpClient,
    StalledStreamProtectionConfig,
};
use aws_sdk_s3::error::{DisplayErrorContext, ProvideErrorMetadata, SdkError};
use aws_sdk_s3::operation::get_object::GetObjectOutput;
use aws_sdk_s3::types::{ChecksumAlgorithm, ServerSideEncryption};
use aws_smithy_http_client::tls::{Provider, TlsContext, TrustStore, rustls_provider::CryptoMode};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Size limit of one upload or download.
pub const MAX_TRANSFER_BYTES: usize = 64 << 20;
/// An upload's progress cannot be observed, so it gets `orochi.s3_timeout` once more for each of this many bytes.
const UPLOAD_BYTES_PER_TIMEOUT: usize = 1 << 20;

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub key: String,
    pub bytes: u64,
    /// Changes whenever the object does.
    pub etag: String,
}

/// A bucket. Keys are relative to its prefix.
#[derive(Clone)]
pub struct Bucket {
    client: aws_sdk_s3::Client,
    credentials: Arc<Refresher>,
    config: Arc<BucketConfig>,
    name: String,
    prefix: String,
    retry_timeout: Duration,
}

impl Bucket {
    /// Sends no request.
    pub fn new(config: &BucketConfig) -> Result<Self, Fault> {
        if config.kms_key_id.is_some() && config.encryption == Encryption::Aes256 {
            let why = "orochi.s3_kms_key_id is set, but orochi.s3_encryption is AES256".into();
            return Err(Fault::Misconfigured { why });
        }
        let http = http_client(config.ca_file.as_deref())?;
        let credentials = Arc::new(Refresher::new(config, http.clone()));
        let mut builder = aws_sdk_s3::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .http_client(http)
            .region(Region::new(config.region.clone()))
            .credentials_provider(credentials.current.clone())
            .identity_cache(IdentityCache::no_cache())
            .timeout_config(TimeoutConfig::builder().connect_timeout(config.timeout / 3).build())
            .retry_config(RetryConfig::disabled())
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
            .force_path_style(match config.addressing {
                Addressing::Auto => config.endpoint.is_some(),
                Addressing::Path => true,
                Addressing::Virtual => false,
            });
        builder.set_endpoint_url(config.endpoint.clone());
        Ok(Self {
            client: aws_sdk_s3::Client::from_conf(builder.build()),
            credentials,
            config: Arc::new(config.clone()),
            name: config.bucket.clone(),
            prefix: config.prefix.clone(),
            retry_timeout: config.retry_timeout,
        })
    }

    /// Another bucket with the same endpoint and credentials, without a prefix.
    pub fn named(&self, name: &str) -> Self {
        Self { name: name.to_owned(), prefix: String::new(), ..self.clone() }
    }

    /// The same bucket, whose requests are retried for at most `limit`.
    pub fn with_retry_limit(&self, limit: Duration) -> Self {
        Self { retry_timeout: self.retry_timeout.min(limit), ..self.clone() }
    }

    /// `orochi.s3_read_only` covers the configured bucket, also when it is named explicitly.
    pub fn is_read_only(&self) -> bool {
        self.config.is_read_only && self.name == self.config.bucket
    }

    pub fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn upload_options(&self) -> (Option<ServerSideEncryption>, Option<ChecksumAlgorithm>) {
        let config = &self.config;
        let encryption = match (config.encryption, &config.kms_key_id) {
            (Encryption::Kms, _) | (_, Some(_)) => Some(ServerSideEncryption::AwsKms),
            (Encryption::Aes256, None) => Some(ServerSideEncryption::Aes256),
            (Encryption::None, None) => None,
        };
        let checksum = match config.checksum {
            Checksum::None => None,
            Checksum::Crc32 => Some(ChecksumAlgorithm::Crc32),
            Checksum::Crc32c => Some(ChecksumAlgorithm::Crc32C),
            Checksum::Sha256 => Some(ChecksumAlgorithm::Sha256),
        };
        (encryption, checksum)
    }

    pub async fn put(&self, key: &str, bytes: Bytes) -> Result<(), Fault> {
        let config = &self.config;
        let (encryption, checksum) = self.upload_options();
        // Other objects are small and short-lived, which the cheaper classes charge extra for.
        let class = config.storage_class.as_deref().filter(|_| key.starts_with(blob::PREFIX));
        let request = || {
            (self.client.put_object().bucket(&self.name).key(self.full_key(key)).body(bytes.clone().into()))
                .set_server_side_encryption(encryption.clone())
                .set_ssekms_key_id(config.kms_key_id.clone())
                .set_storage_class(class.map(Into::into))
                .set_checksum_algorithm(checksum.clone())
                .send()
        };
        // A read-only copy has to say which objects of its original it needs.
        if key.starts_with(blob::HOLDER_PREFIX) {
            return self.send(key, bytes.len(), request).await.map(drop);
        }
        self.send_write(key, bytes.len(), request).await.map(drop)
    }

    /// Reads an object or a non-empty range of it, only in the version `etag` if that is given. An interrupted download is resumed.
    pub async fn get(&self, key: &str, range: Option<Range<u64>>, mut etag: Option<String>) -> Result<Vec<u8>, Fault> {
        let (mut bytes, mut backoff) = (Vec::new(), Backoff::new(self.retry_timeout));
        let last = range.as_ref().map_or(String::new(), |range| range.end.saturating_sub(1).to_string());
        loop {
            let received = bytes.len();
            let start = range.as_ref().map_or(0, |range| range.start) + received as u64;
            let request = (self.client.get_object().bucket(&self.name).key(self.full_key(key)))
                .set_range((range.is_some() || start > 0).then(|| format!("bytes={start}-{last}")))
                .set_if_match(etag.clone());
            let mut response = self.send(key, 0, || request.clone().send()).await?;
            // Not every object store honors If-Match.
            if etag.as_deref().zip(response.e_tag()).is_some_and(|(a, b)| a.trim_matches('"') != b.trim_matches('"')) {
                return Err(Fault::Replaced { key: self.full_key(key) });
            }
            if start > 0 && !response.content_range().is_some_and(|it| it.starts_with(&format!("bytes {start}-"))) {
                return Err(Fault::Other {
                    why: format!("response contains the wrong byte range of object \"{key}\""),
                });
            }
            etag = etag.or(response.e_tag.take());
            let fault = loop {
                match timeout(self.config.timeout, response.body.try_next()).await {
                    Ok(Ok(None)) => {
                        bytes.truncate(range.map_or(usize::MAX, |range| (range.end - range.start) as usize));
                        bytes.shrink_to_fit();
                        return Ok(bytes);
                    }
                    Ok(Ok(Some(piece))) if bytes.len() + piece.len() > MAX_TRANSFER_BYTES => {
                        return Err(Fault::Other { why: format!("object \"{key}\" is too large to be read at once") });
                    }
                    Ok(Ok(Some(piece))) => bytes.extend_from_slice(&piece),
                    Ok(Err(error)) => break Fault::Unreachable { why: root_cause(&error) },
                    Err(_) => break Fault::timeout(self.config.timeout),
                }
            };
            if etag.is_none() {
                // The rest could be of another version.
                bytes.clear();
            } else if bytes.len() > received {
                backoff = Backoff::new(self.retry_timeout);
            }
            sleep(backoff.after(&fault).ok_or(fault)?).await;
        }
    }

    /// Deletes an object, which need not exist.
    pub async fn delete(&self, key: &str) -> Result<(), Fault> {
        let request = self.client.delete_object().bucket(&self.name).key(self.full_key(key));
        match self.send_write(key, 0, || request.clone().send()).await {
            Err(Fault::Gone { .. }) | Ok(_) => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// The size and version of an object that is not empty. Needs no permission to list.
    pub async fn stat(&self, key: &str) -> Result<Object, Fault> {
        let response = self.first_byte(key).await?;
        let bytes = match response.content_range() {
            Some(range) => range.rsplit('/').next().and_then(|size| size.parse().ok()),
            None => response.content_length().and_then(|size| size.try_into().ok()),
        };
        let bytes = bytes.filter(|bytes| *bytes > 0).ok_or_else(|| Fault::Truncated { key: self.full_key(key) })?;
        Ok(Object { key: key.into(), bytes, etag: response.e_tag.unwrap_or_default() })
    }

    /// Replaces HEAD, whose errors have no code.
    async fn first_byte(&self, key: &str) -> Result<GetObjectOutput, Fault> {
        let request = self.client.get_object().bucket(&self.name).key(self.full_key(key)).range("bytes=0-0");
        self.send(key, 0, || request.clone().send()).await
    }

    /// Checks with one request that the bucket can be listed.
    pub async fn probe(&self) -> Result<(), Fault> {
        let request = self.client.list_objects_v2().bucket(&self.name).prefix(self.full_key("orochi/")).max_keys(1);
        self.send("", 0, || request.clone().send()).await.map(drop)
    }

    /// Sends a request that changes the bucket. All such requests must pass through here, except for holder lists.
    async fn send_write<T, E, F>(&self, key: &str, upload_bytes: usize, request: impl Fn() -> F) -> Result<T, Fault>
    where
        E: ProvideErrorMetadata + Error + 'static,
        F: Future<Output = Result<T, SdkError<E>>>,
    {
        if self.is_read_only() {
            return Err(Fault::ReadOnly { bucket: self.name.clone() });
        }
        self.send(key, upload_bytes, request).await
    }

    /// Sends a request with valid credentials, and retries transient failures.
    async fn send<T, E, F>(&self, key: &str, upload_bytes: usize, request: impl Fn() -> F) -> Result<T, Fault>
    where
        E: ProvideErrorMetadata + Error + 'static,
        F: Future<Output = Result<T, SdkError<E>>>,
    {
        let limit = self.config.timeout * (1 + upload_bytes / UPLOAD_BYTES_PER_TIMEOUT) as u32;
        let (mut backoff, mut was_rejected) = (Backoff::new(self.retry_timeout), false);
        loop {
            let fault = match Box::pin(self.credentials.refresh()).await {
                Err(fault) => fault,
                Ok(()) => match timeout(limit, Box::pin(request())).await {
                    Ok(Ok(response)) => return Ok(response),
                    Ok(Err(error)) => self.fault(self.full_key(key), &error),
                    Err(_) => Fault::timeout(limit),
                },
            };
            if matches!(fault, Fault::WrongKey { .. }) && !was_rejected {
                was_rejected = true;
                self.credentials.invalidate().await;
            } else {
                sleep(backoff.after(&fault).ok_or(fault)?).await;
            }
        }
    }

    fn fault<E: ProvideErrorMetadata + Error + 'static>(&self, key: String, error: &SdkError<E>) -> Fault {
        let status = match error {
            SdkError::ServiceError(response) => response.raw().status().as_u16(),
            SdkError::DispatchFailure(_) | SdkError::TimeoutError(_) | SdkError::ResponseError(_) => {
                return Fault::Unreachable { why: root_cause(error) };
            }
            _ => return Fault::Other { why: DisplayErrorContext(error).to_string().chars().take(300).collect() },
        };
        let code = error.code().unwrap_or_default();
        let summary =
            if code.is_empty() { format!("HTTP status {status}") } else { format!("{code} (HTTP status {status})") };
        let why = error.message().map_or_else(|| summary.clone(), |message| format!("{summary}: {message}"));
        match (code, status) {
            ("NoSuchBucket", _) => Fault::NoBucket { bucket: self.name.clone() },
            ("NoSuchKey" | "NotFound", _) | ("", 404) => Fault::Gone { key },
            ("InvalidObjectState", _) => Fault::Archived { key },
            (
                "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "InvalidTokenId" | "ExpiredToken",
                _,
            ) => Fault::WrongKey { bucket: self.name.clone(), code: summary },
            // S3 passes on the errors of KMS with a prefix.
            _ if THROTTLING_ERRORS.contains(&code.trim_start_matches("KMS.")) || TRANSIENT_ERRORS.contains(&code) => {
                Fault::Unavailable { why }
            }
            ("RequestTimeTooSkewed" | "RequestExpired" | "RequestInTheFuture", _) => Fault::ClockSkew { why },
            (_, 401 | 403) => Fault::Denied { bucket: self.name.clone(), why },
            (_, 412) => Fault::Replaced { key },
            (_, 416) => Fault::Truncated { key },
            // A slow operation sends status 200 first, and may fail afterwards.
            ("InternalError" | "ServiceUnavailable" | "OperationAborted" | "IncompleteBody", _)
            | ("BadDigest" | "XAmzContentSHA256Mismatch" | "XAmzContentChecksumMismatch", _)
            | (_, 408 | 429 | 500 | 502..=504) => Fault::Unavailable { why },
            _ => Fault::Other { why },
        }
    }
}

/// An HTTP client that trusts the system's certificate authorities and those in `ca_file`.
fn http_client(ca_file: Option<&str>) -> Result<SharedHttpClient, Fault> {
    let provider = || Provider::Rustls(CryptoMode::Ring);
    let builder = aws_smithy_http_client::Builder::new().tls_provider(provider());
    let Some(path) = ca_file else { return Ok(builder.build_https()) };
    let invalid = || Fault::Misconfigured { why: format!("file \"{path}\" does not contain valid PEM certificates") };
    let pem = Some(read_file(path)?).filter(|pem| pem.contains("-----BEGIN CERTIFICATE-----")).ok_or_else(invalid)?;
    let trusted = TrustStore::default().with_pem_certificate(pem);
    let context = TlsContext::builder().with_trust_store(trusted).build().map_err(|_| invalid())?;
    // The library parses certificates when it builds a connector, and reports a malformed one by panicking.
    let parse =
        || aws_smithy_http_client::Connector::builder().tls_provider(provider()).tls_context(context.clone()).build();
    std::panic::catch_unwind(parse).map_err(|_| invalid())?;
    Ok(builder.tls_context(context).build_https())
}
