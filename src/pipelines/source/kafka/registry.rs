//! Decodes Avro messages with schemas from a Confluent-compatible registry.
//!
//! A message is a zero byte, a big-endian schema ID of four bytes, and the value.

use super::client::read_secret;
use crate::pg::check_for_interrupts;
use crate::pipelines::source::Trouble;
use base64::prelude::{BASE64_STANDARD, Engine};
use orochi_formats::Malformed;
use orochi_formats::avro::AvroSchema;
use orochi_formats::options::Options;
use serde::Deserialize;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use ureq::tls::{PemItem, RootCerts, TlsConfig, TlsProvider};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the registry is not asked again after an error, or for an ID that it does not know.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: u64 = 4 << 20;
const MAX_CACHED_SCHEMAS: usize = 256;
const MAX_REFERENCES: usize = 100;
/// The registry's error code for an unknown ID. Any other 404 means a wrong URL.
const SCHEMA_NOT_FOUND: i64 = 40403;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    schema: Option<String>,
    #[serde(rename = "schemaType")]
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    error_code: i64,
}

#[derive(Deserialize)]
struct Reference {
    subject: String,
    version: i64,
}

pub struct Registry {
    agent: ureq::Agent,
    url: String,
    authorization: Option<String>,
    schemas: HashMap<u32, (Result<AvroSchema, Malformed>, Instant)>,
    outage: Option<(Trouble, Instant)>,
}

impl Registry {
    pub fn new(options: &Options) -> Result<Self, Trouble> {
        let roots = match options.text("schema_registry_ca_file").map(read_secret).transpose()? {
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
        let password = options.text("schema_registry_password_file").map(read_secret).transpose()?;
        let authorization = match (options.text("schema_registry_username"), password) {
            (Some(user), Some(password)) => {
                Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))))
            }
            (None, None) => None,
            _ => {
                let what =
                    "options \"schema_registry_username\" and \"schema_registry_password_file\" must be set together";
                return Err(Trouble::failing(what));
            }
        };
        let url = options.text("schema_registry").unwrap_or_default().trim_end_matches('/').into();
        Ok(Self { agent: config.build().into(), url, authorization, schemas: HashMap::new(), outage: None })
    }

    /// Converts a message to JSON. The outer error is the registry's, the inner one the message's.
    pub fn decode(&mut self, message: &[u8]) -> Result<Result<Vec<u8>, Malformed>, Trouble> {
        let [0, a, b, c, d, ref datum @ ..] = *message else {
            return Ok(Err(Malformed::Invalid("invalid Avro message: it does not start with a schema ID".into())));
        };
        let id = u32::from_be_bytes([a, b, c, d]);
        if self.schemas.get(&id).is_none_or(|(schema, fetched)| schema.is_err() && fetched.elapsed() >= RETRY_INTERVAL)
        {
            if let Some((trouble, _)) = self.outage.as_ref().filter(|(_, since)| since.elapsed() < RETRY_INTERVAL) {
                return Err(trouble.clone());
            }
            let schema = self.fetch(id).inspect_err(|trouble| self.outage = Some((trouble.clone(), Instant::now())))?;
            if self.schemas.len() >= MAX_CACHED_SCHEMAS {
                self.schemas.clear();
            }
            self.schemas.insert(id, (schema, Instant::now()));
        }
        Ok(self.schemas[&id].0.as_ref().map_err(Malformed::clone).and_then(|schema| schema.to_json(datum)))
    }

    fn fetch(&self, id: u32) -> Result<Result<AvroSchema, Malformed>, Trouble> {
        let response = self.get(&format!("schemas/ids/{id}"))?;
        let is_avro = response.schema_type.as_deref().is_none_or(|kind| kind == "AVRO");
        let Some(root) = response.schema.as_ref().filter(|_| is_avro) else {
            return Ok(Err(Malformed::Invalid(format!("the registry has no Avro schema with ID {id}"))));
        };
        let mut references = Vec::new();
        self.fetch_references(&response, &mut Vec::new(), &mut references)?;
        let schema = AvroSchema::parse(root, &references);
        schema.map(Ok).map_err(|error| Trouble::failing(format!("could not parse Avro schema {id}: {error}")))
    }

    /// Appends the schemas that one refers to, dependencies first.
    fn fetch_references(
        &self,
        of: &Response,
        visited: &mut Vec<String>,
        schemas: &mut Vec<String>,
    ) -> Result<(), Trouble> {
        for Reference { subject, version } in of.references.iter().flatten() {
            let escape =
                |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") };
            let path = format!("subjects/{}/versions/{version}", subject.bytes().map(escape).collect::<String>());
            if visited.len() > MAX_REFERENCES {
                return Err(Trouble::failing(format!("an Avro schema has more than {MAX_REFERENCES} references")));
            } else if !visited.contains(&path) {
                let response = self.get(&path)?;
                visited.push(path);
                self.fetch_references(&response, visited, schemas)?;
                schemas.extend(response.schema);
            }
        }
        Ok(())
    }

    fn get(&self, path: &str) -> Result<Response, Trouble> {
        check_for_interrupts();
        let url = format!("{}/{path}", self.url);
        let mut request = self.agent.get(&url);
        if let Some(authorization) = &self.authorization {
            request = request.header("Authorization", authorization);
        }
        let failed = |error: &dyn std::fmt::Display| format!("schema registry request {url} failed: {error}");
        // ureq's resolver starts a thread, which must inherit a mask that blocks PostgreSQL's signals.
        let thread = crate::pg::server::process::spawn_thread("schema registry", move || {
            let mut response = request.call()?;
            Ok::<_, ureq::Error>((
                response.status(),
                response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_vec()?,
            ))
        });
        let result = thread.map_err(|error| Trouble::waiting(failed(&error)))?.join();
        let (status, body) = result
            .map_err(|_| Trouble::failing(failed(&"internal error")))?
            .map_err(|error| Trouble { what: failed(&error), waiting: !matches!(error, ureq::Error::NativeTls(_)) })?;
        let response: Response = serde_json::from_slice(&body).unwrap_or_default();
        if status.is_success() && response.schema.is_some() || response.error_code == SCHEMA_NOT_FOUND {
            return Ok(response);
        }
        let waiting = status.is_server_error() || status == ureq::http::StatusCode::TOO_MANY_REQUESTS;
        Err(Trouble { what: failed(&format_args!("HTTP {status} without a schema")), waiting })
    }
}
