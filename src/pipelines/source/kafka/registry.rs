//! Fetches and caches schemas from a Confluent-compatible registry.

use super::client::read_secret;
use super::http;
use crate::pipelines::source::Trouble;
use orochi_formats::Malformed;
use orochi_formats::avro::AvroSchema;
use orochi_formats::options::Options;
use orochi_formats::typed::Declared;
use serde::Deserialize;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long the registry is not asked again after an error, or for an ID that it does not know.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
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

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// Registries assign no negative ones.
    Number(i32),
    Guid([u8; 16]),
}

impl std::fmt::Display for SchemaId {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Guid(bytes) => write!(f, "{}", pgrx::Uuid::from_bytes(*bytes)),
        }
    }
}

pub enum Schema {
    Avro(Box<AvroSchema>),
    Json(Rc<Declared>),
}

pub struct Registry {
    agent: ureq::Agent,
    url: String,
    authorization: Option<String>,
    schemas: HashMap<SchemaId, (Result<Schema, Malformed>, Instant)>,
    outage: Option<(Trouble, Instant)>,
}

impl Registry {
    pub fn new(options: &Options) -> Result<Self, Trouble> {
        let agent = http::agent(options.text("schema_registry_ca_file"))?;
        let password = options.text("schema_registry_password_file").map(read_secret).transpose()?;
        let authorization = match (options.text("schema_registry_username"), password) {
            (Some(user), Some(password)) => Some(http::basic_authorization(user, &password)),
            (None, None) => None,
            _ => {
                let what =
                    "options \"schema_registry_username\" and \"schema_registry_password_file\" must be set together";
                return Err(Trouble::failing(what));
            }
        };
        let url = options.text("schema_registry").unwrap_or_default().trim_end_matches('/').into();
        Ok(Self { agent, url, authorization, schemas: HashMap::new(), outage: None })
    }

    /// The outer error is the registry's, the inner one the message's.
    pub fn schema(&mut self, id: SchemaId) -> Result<Result<&Schema, Malformed>, Trouble> {
        if self.schemas.get(&id).is_none_or(|(schema, fetched)| schema.is_err() && fetched.elapsed() >= RETRY_INTERVAL)
        {
            if let Some((trouble, _)) = self.outage.as_ref().filter(|(_, since)| since.elapsed() < RETRY_INTERVAL) {
                return Err(trouble.clone());
            }
            let schema = self.fetch(id).inspect_err(|trouble| self.outage = Some((trouble.clone(), Instant::now())))?;
            if self.schemas.len() >= MAX_CACHED_SCHEMAS {
                self.schemas.retain(|_, (schema, _)| schema.is_ok());
            }
            if self.schemas.len() >= MAX_CACHED_SCHEMAS {
                self.schemas.clear();
            }
            self.schemas.insert(id, (schema, Instant::now()));
        }
        Ok(self.schemas[&id].0.as_ref().map_err(Malformed::clone))
    }

    fn fetch(&self, id: SchemaId) -> Result<Result<Schema, Malformed>, Trouble> {
        let response = match id {
            SchemaId::Number(_) => self.get(&format!("schemas/ids/{id}"))?,
            SchemaId::Guid(_) => self.get(&format!("schemas/guids/{id}"))?,
        };
        if let (Some("JSON"), Some(text)) = (response.schema_type.as_deref(), &response.schema) {
            let schema = serde_json::from_str(text)
                .map_err(|error| Trouble::failing(format!("could not parse JSON schema {id}: {error}")))?;
            return Ok(Ok(Schema::Json(Rc::new(Declared::from_json_schema(&schema)))));
        }
        let is_avro = response.schema_type.as_deref().is_none_or(|kind| kind == "AVRO");
        let Some(root) = response.schema.as_ref().filter(|_| is_avro) else {
            return Ok(Err(Malformed::Invalid(format!("the registry has no Avro or JSON schema with ID {id}"))));
        };
        let mut references = Vec::new();
        self.fetch_references(&response, &mut Vec::new(), &mut references)?;
        let schema = AvroSchema::parse(root, &references);
        schema
            .map(|schema| Ok(Schema::Avro(Box::new(schema))))
            .map_err(|error| Trouble::failing(format!("could not parse Avro schema {id}: {error}")))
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
        let url = format!("{}/{path}", self.url);
        let mut request = self.agent.get(&url);
        if let Some(authorization) = &self.authorization {
            request = request.header("Authorization", authorization);
        }
        let label = format!("schema registry request {url}");
        let (status, body) = http::send(&label, move || request.call())?;
        let response: Response = serde_json::from_slice(&body).unwrap_or_default();
        if status == ureq::http::StatusCode::NOT_FOUND && path.starts_with("subjects/") && !path.contains('?') {
            // Messages outlive the soft deletion of a version that their schema refers to.
            self.get(&format!("{path}?deleted=true"))
        } else if status.is_success() && response.schema.is_some() || response.error_code == SCHEMA_NOT_FOUND {
            Ok(response)
        } else {
            Err(http::unexpected(&label, status, "a schema"))
        }
    }
}
