//! Assuming IAM roles through the Security Token Service at `orochi.s3_sts_endpoint`.

use super::{Role, keys};
use crate::config::BucketConfig;
use crate::fault::{Fault, root_cause};
use aws_credential_types::Credentials;
use aws_sdk_sts::config::{
    self, BehaviorVersion, Region, SharedHttpClient, retry::RetryConfig, timeout::TimeoutConfig,
};
use aws_sdk_sts::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_sts::{Client, types};

const SESSION_NAME: &str = "orochi";

/// The client's configuration, if there is an endpoint.
pub struct Sts(Option<config::Builder>);

impl Sts {
    pub fn new(bucket: &BucketConfig, http: SharedHttpClient) -> Self {
        Self(bucket.authentication.sts_endpoint.as_ref().map(|endpoint| {
            config::Builder::new()
                .behavior_version(BehaviorVersion::latest())
                .http_client(http)
                .endpoint_url(endpoint)
                .region(Region::new(bucket.region.clone()))
                .retry_config(RetryConfig::disabled())
                .timeout_config(TimeoutConfig::builder().operation_timeout(bucket.timeout).build())
        }))
    }

    fn config(&self) -> Result<config::Builder, Fault> {
        self.0.clone().ok_or_else(|| Fault::Misconfigured { why: "orochi.s3_sts_endpoint is not set".into() })
    }

    pub async fn assume(&self, role: Role, caller: Credentials) -> Result<Credentials, Fault> {
        let request = Client::from_conf(self.config()?.credentials_provider(caller).build())
            .assume_role()
            .role_arn(role.arn)
            .role_session_name(role.session_name.as_deref().unwrap_or(SESSION_NAME))
            .set_external_id(role.external_id);
        convert(Box::pin(request.send()).await.map_err(fault)?.credentials)
    }

    pub async fn web_identity(&self, role: Role, token: &str) -> Result<Credentials, Fault> {
        let request = Client::from_conf(self.config()?.build())
            .assume_role_with_web_identity()
            .role_arn(role.arn)
            .role_session_name(role.session_name.as_deref().unwrap_or(SESSION_NAME))
            .web_identity_token(token);
        convert(Box::pin(request.send()).await.map_err(fault)?.credentials)
    }
}

fn convert(issued: Option<types::Credentials>) -> Result<Credentials, Fault> {
    let issued = issued.ok_or_else(|| Fault::NoCredentials {
        why: "STS response contains no credentials".into(),
        is_transient: false,
    })?;
    Ok(keys(
        issued.access_key_id,
        issued.secret_access_key,
        Some(issued.session_token),
        issued.expiration.try_into().ok(),
    ))
}

fn fault<E: ProvideErrorMetadata + std::error::Error + 'static>(error: SdkError<E>) -> Fault {
    let SdkError::ServiceError(response) = &error else {
        return Fault::NoCredentials { why: format!("STS request failed: {}", root_cause(&error)), is_transient: true };
    };
    let (code, status) = (error.code().unwrap_or("an error"), response.raw().status().as_u16());
    Fault::NoCredentials {
        why: format!("STS returned {code} (HTTP status {status})"),
        is_transient: status >= 500 || matches!(code, "Throttling" | "IDPCommunicationError"),
    }
}
