//! Credentials of an EC2 instance role (IMDSv2) or a container role (ECS, EKS Pod Identity), from `orochi.s3_metadata_endpoint`.

use super::{MAX_DOCUMENT_BYTES, keys, read_file};
use crate::config::Authentication;
use crate::fault::Fault;
use aws_credential_types::Credentials;
use aws_sdk_s3::primitives::{DateTime, DateTimeFormat};
use serde::Deserialize;
use std::time::Duration;
use ureq::http::Response;

/// These services are link-local, so they answer quickly or never.
const TIMEOUT: Duration = Duration::from_secs(5);

pub struct Service {
    agent: ureq::Agent,
    url: String,
    token_file: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
    expiration: String,
}

/// Runs [`instance`] or [`container`] on a blocking thread, and parses the document that it returns.
pub async fn load(
    settings: &Authentication,
    fetch: fn(&Service) -> Result<String, Fault>,
) -> Result<Credentials, Fault> {
    let Some(url) = &settings.metadata_endpoint else {
        return Err(Fault::Misconfigured { why: "orochi.s3_metadata_endpoint is not set".into() });
    };
    // A proxy or a redirect would send tokens to a host that was not configured.
    let agent = ureq::Agent::config_builder().proxy(None).max_redirects(0).timeout_global(Some(TIMEOUT)).build().into();
    let service = Service { agent, url: url.trim_end_matches('/').to_owned(), token_file: settings.token_file.clone() };
    let invalid = || Fault::NoCredentials {
        why: "the metadata service returned an invalid document".into(),
        is_transient: false,
    };
    let text = tokio::task::spawn_blocking(move || fetch(&service)).await.map_err(|_| invalid())??;
    let document: Document = serde_json::from_str(&text).map_err(|_| invalid())?;
    let expiry = DateTime::from_str(&document.expiration, DateTimeFormat::DateTimeWithOffset).map_err(|_| invalid())?;
    Ok(keys(document.access_key_id, document.secret_access_key, document.token, expiry.try_into().ok()))
}

pub fn instance(Service { agent, url, .. }: &Service) -> Result<String, Fault> {
    let request = agent.put(format!("{url}/latest/api/token")).header("x-aws-ec2-metadata-token-ttl-seconds", "60");
    let token = body(request.send(""))?;
    let get = |role: &str| {
        let request = agent.get(format!("{url}/latest/meta-data/iam/security-credentials/{role}"));
        body(request.header("x-aws-ec2-metadata-token", token.trim()).call())
    };
    get(get("")?.trim())
}

pub fn container(Service { agent, url, token_file }: &Service) -> Result<String, Fault> {
    // ECS gives each task its own path, which no configuration file can know.
    let has_path = url.matches('/').count() > 2;
    let path = if has_path { None } else { std::env::var("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").ok() };
    let mut request = agent.get(format!("{url}{}", path.filter(|path| path.starts_with('/')).unwrap_or_default()));
    if let Some(file) = token_file {
        request = request.header("authorization", read_file(file)?.trim());
    }
    body(request.call())
}

fn body(response: Result<Response<ureq::Body>, ureq::Error>) -> Result<String, Fault> {
    let text = response.and_then(|mut response| match response.status().as_u16() {
        200 => response.body_mut().with_config().limit(MAX_DOCUMENT_BYTES).read_to_string(),
        status => Err(ureq::Error::StatusCode(status)),
    });
    text.map_err(|error| Fault::NoCredentials {
        is_transient: !matches!(error, ureq::Error::StatusCode(..429)),
        why: format!("request to the metadata service failed: {error}"),
    })
}
