//! A bucket, for code that runs under tokio. It speaks S3 with the keys that it is given, and looks for none elsewhere.

use super::fault::Fault;
use super::settings::{Encryption, Place};
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::timeout::TimeoutConfig;
use aws_sdk_s3::config::{
    BehaviorVersion, Credentials, Region, RequestChecksumCalculation, ResponseChecksumValidation,
};
use aws_sdk_s3::error::{DisplayErrorContext, ProvideErrorMetadata, SdkError};
use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::ServerSideEncryption;
use aws_smithy_http_client::tls::{Provider, rustls_provider::CryptoMode};
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::ops::Range;
use std::time::{Duration, Instant};

const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(20);
/// For a request with all that is tried again.
pub const REQUEST_LIMIT: Duration = Duration::from_secs(60);
const ATTEMPTS: u32 = 3;

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub key: String,
    pub bytes: u64,
    /// Changes whenever the object does.
    pub etag: String,
}

/// A bucket that can be asked.
#[derive(Clone)]
pub struct Bucket {
    client: aws_sdk_s3::Client,
    name: String,
    encryption: Encryption,
}

impl Bucket {
    /// The bucket at a place. Nothing is sent yet.
    pub fn new(place: &Place) -> Self {
        let http =
            aws_smithy_http_client::Builder::new().tls_provider(Provider::Rustls(CryptoMode::Ring)).build_https();
        let limits = TimeoutConfig::builder()
            .connect_timeout(CONNECT_LIMIT)
            .operation_attempt_timeout(ATTEMPT_LIMIT)
            .operation_timeout(REQUEST_LIMIT);
        let mut config = aws_sdk_s3::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .http_client(http)
            .region(Region::new(place.region.clone()))
            .credentials_provider(Credentials::new(&place.access_key, &place.secret_key, None, None, "orochi"))
            .timeout_config(limits.build())
            .retry_config(RetryConfig::standard().with_max_attempts(ATTEMPTS))
            // Other object stores do not know the newer checksums.
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired);
        if let Some(endpoint) = &place.endpoint {
            config = config.endpoint_url(endpoint).force_path_style(true);
        }
        let client = aws_sdk_s3::Client::from_conf(config.build());
        Self { client, name: place.bucket.clone(), encryption: place.encryption }
    }

    /// The same object store and keys, but another bucket.
    pub fn named(&self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self.clone() }
    }

    /// Stores an object.
    pub async fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), Fault> {
        let encryption = match self.encryption {
            Encryption::None => None,
            Encryption::Aes256 => Some(ServerSideEncryption::Aes256),
            Encryption::Kms => Some(ServerSideEncryption::AwsKms),
        };
        let request = self.client.put_object().bucket(&self.name).key(key).body(ByteStream::from(bytes));
        let sent = request.set_server_side_encryption(encryption).send().await;
        sent.map(drop).map_err(|error| self.fault(key, error))
    }

    /// Reads an object, or a range of it, which must not be empty.
    pub async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Vec<u8>, Fault> {
        let range = range.map(|range| format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        let request = self.client.get_object().bucket(&self.name).key(key).set_range(range);
        let answer = request.send().await.map_err(|error| self.fault(key, error))?;
        let body = tokio::time::timeout(REQUEST_LIMIT, answer.body.collect()).await;
        let body = body.map_err(|_| Fault::Unreachable { why: "it took too long to send an object".into() })?;
        body.map(|body| body.to_vec()).map_err(|error| Fault::Unreachable { why: cause(&error) })
    }

    /// Deletes an object, which need not be there.
    pub async fn delete(&self, key: &str) -> Result<(), Fault> {
        let sent = self.client.delete_object().bucket(&self.name).key(key).send().await;
        match sent.map_err(|error| self.fault(key, error)) {
            Err(Fault::Gone { .. }) | Ok(_) => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// Checks that the bucket can be listed.
    pub async fn probe(&self) -> Result<(), Fault> {
        let sent = self.client.list_objects_v2().bucket(&self.name).max_keys(1).send().await;
        sent.map(drop).map_err(|error| self.fault("", error))
    }

    /// The next objects whose keys begin with a prefix and follow `after`, in key order, at most `limit` and 1,000. Empty only at the end.
    pub async fn list(&self, prefix: &str, after: Option<&str>, limit: i32) -> Result<Vec<Object>, Fault> {
        let request = self.client.list_objects_v2().bucket(&self.name).prefix(prefix).max_keys(limit);
        let mut request = request.set_start_after(after.map(str::to_owned));
        let started = Instant::now();
        // S3 returns truncated pages without keys where it skips many delete markers.
        let answer = loop {
            let page = request.clone().send().await.map_err(|error| self.fault(prefix, error))?;
            let token = page.next_continuation_token().filter(|token| !token.is_empty());
            if !page.contents().is_empty() || !page.is_truncated().unwrap_or(token.is_some()) {
                break page;
            }
            if token.is_none()
                || token == request.get_continuation_token().as_deref()
                || started.elapsed() > REQUEST_LIMIT
            {
                return Err(Fault::Other {
                    why: format!("the listing of \"{prefix}\" is truncated and does not advance"),
                });
            }
            request = request.set_continuation_token(token.map(str::to_owned));
        };
        let object = |found: &aws_sdk_s3::types::Object| Object {
            key: found.key().unwrap_or_default().to_owned(),
            bytes: found.size().and_then(|bytes| bytes.try_into().ok()).unwrap_or(0),
            etag: found.e_tag().unwrap_or_default().to_owned(),
        };
        Ok(answer.contents().iter().map(object).collect())
    }

    fn fault<E>(&self, key: &str, error: SdkError<E>) -> Fault
    where
        E: ProvideErrorMetadata + Error + 'static,
    {
        let status = error.raw_response().map(|response| response.status().as_u16());
        match &error {
            SdkError::ServiceError(context) => {
                let code = context.err().code().unwrap_or_default().to_owned();
                match (code.as_str(), status) {
                    ("NoSuchBucket", _) => Fault::NoBucket { bucket: self.name.clone() },
                    ("NoSuchKey" | "NotFound", _) | ("", Some(404)) => Fault::Gone { key: key.to_owned() },
                    ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "ExpiredToken", _) => {
                        Fault::WrongKey { code }
                    }
                    (_, Some(401 | 403)) => {
                        Fault::Denied { code: if code.is_empty() { "HTTP status 403".into() } else { code } }
                    }
                    _ => {
                        let message = context.err().message().unwrap_or("it gave no reason");
                        let status = status.map_or(String::new(), |status| format!(" (HTTP status {status})"));
                        Fault::Other { why: format!("{code}{status}: {message}") }
                    }
                }
            }
            SdkError::DispatchFailure(_) | SdkError::TimeoutError(_) => Fault::Unreachable { why: cause(&error) },
            _ => Fault::Other { why: DisplayErrorContext(&error).to_string().chars().take(300).collect() },
        }
    }
}

/// The innermost reason of an error, which is the one that says something.
fn cause(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
