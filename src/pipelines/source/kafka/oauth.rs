//! Tokens for SASL OAUTHBEARER, from a file or from an OAuth 2.0 client credentials grant.

use super::client::read_secret;
use super::http;
use super::native::NativeConsumer;
use crate::pipelines::source::Trouble;
use orochi_formats::options::Options;
use serde_json::Value;
use std::time::{Duration, Instant};

/// How often a token file is read, and a failed request retried.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// For a token whose lifetime is not stated. The broker enforces the real one.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);
const MAX_LIFETIME: Duration = Duration::from_secs(86_400);
const OPTIONS: [&str; 5] = ["sasl_token_file", "sasl_token_url", "sasl_token_ca_file", "sasl_scope", "sasl_extensions"];

/// Keeps one client supplied with a valid token.
pub struct TokenRefresher {
    refresh_at: Instant,
    expires_at: Instant,
}

impl TokenRefresher {
    /// `None` for other mechanisms.
    pub fn new(options: &Options) -> Result<Option<Self>, Trouble> {
        let has = |name: &str| options.json(name).is_some();
        if options.text("sasl_mechanism") != Some("oauthbearer") {
            let unused = |name| Trouble::failing(format!("option \"{name}\" requires sasl_mechanism \"oauthbearer\""));
            return OPTIONS.into_iter().find(|name| has(name)).map(unused).map_or(Ok(None), Err);
        }
        if !options.text("security_protocol").is_some_and(|protocol| protocol.starts_with("sasl")) {
            return Err(Trouble::failing("OAUTHBEARER requires security_protocol \"sasl_ssl\" or \"sasl_plaintext\""));
        }
        if has("sasl_token_file") && has("sasl_token_url") {
            return Err(Trouble::failing("set only one of the options \"sasl_token_file\" and \"sasl_token_url\""));
        }
        Ok(Some(Self { refresh_at: Instant::now(), expires_at: Instant::now() }))
    }

    /// Fails only if the current token has expired too.
    pub fn refresh(&mut self, options: &Options, consumer: &NativeConsumer) -> Result<(), Trouble> {
        if Instant::now() < self.refresh_at.min(self.expires_at) {
            return Ok(());
        }
        let result = self.replace(options, consumer).inspect_err(|_| self.refresh_at = Instant::now() + POLL_INTERVAL);
        if Instant::now() < self.expires_at { Ok(()) } else { result }
    }

    fn replace(&mut self, options: &Options, consumer: &NativeConsumer) -> Result<(), Trouble> {
        let (token, lifetime, interval) = match options.text("sasl_token_file") {
            Some(path) => (read_secret(path)?, DEFAULT_LIFETIME, POLL_INTERVAL),
            None => request_token(options).map(|(token, lifetime)| (token, lifetime, lifetime / 2))?,
        };
        let extensions = options.list("sasl_extensions").unwrap_or_default();
        let pairs: Option<Vec<_>> = extensions.iter().map(|pair| pair.split_once('=')).collect();
        // librdkafka's message may quote the token.
        if !pairs.is_some_and(|pairs| consumer.set_token(token.trim(), lifetime, &pairs)) {
            return Err(Trouble::failing(
                "the OAuth token is malformed, or option \"sasl_extensions\" is not a list of name=value",
            ));
        }
        (self.refresh_at, self.expires_at) = (Instant::now() + interval, Instant::now() + lifetime);
        Ok(())
    }
}

fn request_token(options: &Options) -> Result<(String, Duration), Trouble> {
    let [url, client, secret_file] =
        ["sasl_token_url", "sasl_username", "sasl_password_file"].map(|name| options.text(name).unwrap_or_default());
    let authorization = http::basic_authorization(client, &read_secret(secret_file)?);
    let request = http::agent(options.text("sasl_token_ca_file"))?.post(url).header("Authorization", authorization);
    let mut form = vec![("grant_type", "client_credentials".to_owned())];
    form.extend(options.text("sasl_scope").map(|scope| ("scope", scope.into())));
    let label = format!("OAuth token request {url}");
    let (status, body) = http::send(&label, move || request.send_form(form))?;
    let response: Value = serde_json::from_slice(&body).unwrap_or_default();
    let token = response["access_token"].as_str().filter(|_| status.is_success());
    let seconds = response["expires_in"].as_u64().or_else(|| response["expires_in"].as_str()?.parse().ok());
    let lifetime = seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs).clamp(POLL_INTERVAL, MAX_LIFETIME);
    Ok((token.ok_or_else(|| http::unexpected(&label, status, "a token"))?.into(), lifetime))
}
