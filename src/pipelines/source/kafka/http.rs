//! Blocking HTTP requests to schema registries and token endpoints, without redirects or proxies.

use super::client::read_secret;
use crate::pg::{check_for_interrupts, server};
use crate::pipelines::source::Trouble;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::time::Duration;
use ureq::http::{Response, StatusCode};
use ureq::tls::{PemItem, RootCerts, TlsConfig, TlsProvider};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: u64 = 4 << 20;

/// Trusts the certificates in `ca_file`, or else the system's.
pub fn agent(ca_file: Option<&str>) -> Result<ureq::Agent, Trouble> {
    let roots = match ca_file.map(read_secret).transpose()? {
        None => RootCerts::PlatformVerifier,
        Some(pem) => RootCerts::from(ureq::tls::parse_pem(pem.as_bytes()).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        })),
    };
    let config = ureq::Agent::config_builder()
        .tls_config(TlsConfig::builder().provider(TlsProvider::NativeTls).root_certs(roots).build())
        .timeout_global(Some(REQUEST_TIMEOUT))
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None);
    Ok(config.build().into())
}

pub fn basic_authorization(user: &str, password: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

/// Returns the status and body. `label` names the request in errors.
pub fn send(
    label: &str,
    request: impl FnOnce() -> Result<Response<ureq::Body>, ureq::Error> + Send + 'static,
) -> Result<(StatusCode, Vec<u8>), Trouble> {
    check_for_interrupts();
    let failed = |error: &dyn std::fmt::Display| format!("{label} failed: {error}");
    // ureq's resolver starts a thread, which must inherit a mask that blocks PostgreSQL's signals.
    let thread = server::process::spawn_thread("http request", move || {
        let mut response = request()?;
        Ok::<_, ureq::Error>((
            response.status(),
            response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_vec()?,
        ))
    });
    let result = thread.map_err(|error| Trouble::waiting(failed(&error)))?.join();
    result
        .map_err(|_| Trouble::failing(failed(&"internal error")))?
        .map_err(|error| Trouble { what: failed(&error), waiting: !matches!(error, ureq::Error::NativeTls(_)) })
}

/// The error for a response that lacks what was requested.
pub fn unexpected(label: &str, status: StatusCode, expected: &str) -> Trouble {
    let waiting = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    Trouble { what: format!("{label} failed: HTTP {status} without {expected}"), waiting }
}
