//! Credentials from the configured provider, cached and refreshed before they expire.
//!
//! No provider has a default endpoint or file, so only what the settings name is ever contacted or read.

mod metadata;
mod profile;
mod sts;

use super::config::{Authentication, BucketConfig, Provider};
use super::fault::Fault;
use aws_credential_types::Credentials;
use aws_credential_types::provider::{ProvideCredentials, error::CredentialsError, future};
use aws_sdk_s3::config::SharedHttpClient;
use std::io::Read;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use sts::Sts;

/// Temporary credentials are refreshed this long before they expire, or halfway there if that is later.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);
/// Others are reloaded this often, because a profile's keys can be rotated.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Size limit of a token, profile or certificate file, and of a metadata response.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

/// The first credentials of a chain of roles.
enum Source {
    Keys(Credentials),
    WebIdentity { role: Role, token_file: String },
    Instance,
    Container,
}

/// An IAM role to assume.
struct Role {
    arn: String,
    external_id: Option<String>,
    session_name: Option<String>,
}

/// The credentials that the S3 client signs with.
#[derive(Debug, Clone, Default)]
pub struct Current(Arc<Mutex<Option<Credentials>>>);

impl Current {
    fn get(&self) -> Option<Credentials> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl ProvideCredentials for Current {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::ready(self.get().ok_or_else(CredentialsError::not_loaded_no_source))
    }
}

/// Keeps [`Current`] valid.
pub struct Refresher {
    settings: Authentication,
    sts: Sts,
    pub current: Current,
    due: tokio::sync::Mutex<Instant>,
}

impl Refresher {
    pub fn new(config: &BucketConfig, http: SharedHttpClient) -> Self {
        let (settings, sts) = (config.authentication.clone(), Sts::new(config, http));
        Self { settings, sts, current: Current::default(), due: Instant::now().into() }
    }

    /// Loads new credentials if they are due. While the provider fails, the old ones are used until they expire.
    pub async fn refresh(&self) -> Result<(), Fault> {
        let mut due = self.due.lock().await;
        if Instant::now() < *due {
            return Ok(());
        }
        let lifetime = |of: &Credentials| Some(of.expiry()?.duration_since(SystemTime::now()).unwrap_or_default());
        let wait = match self.load().await {
            Ok(loaded) => {
                let wait = lifetime(&loaded).map_or(RELOAD_INTERVAL, |left| left - REFRESH_MARGIN.min(left / 2));
                *self.current.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(loaded);
                wait
            }
            Err(fault) => {
                self.current.get().as_ref().and_then(lifetime).filter(|left| !left.is_zero()).ok_or(fault)? / 4
            }
        };
        *due = Instant::now() + wait;
        Ok(())
    }

    /// Forces a refresh, after S3 has rejected the credentials.
    pub async fn invalidate(&self) {
        *self.due.lock().await = Instant::now();
    }

    async fn load(&self) -> Result<Credentials, Fault> {
        let (source, roles) = self.chain()?;
        let mut credentials = match source {
            Source::Keys(keys) => keys,
            Source::WebIdentity { role, token_file } => {
                self.sts.web_identity(role, read_file(&token_file)?.trim()).await?
            }
            Source::Instance => metadata::load(&self.settings, metadata::instance).await?,
            Source::Container => metadata::load(&self.settings, metadata::container).await?,
        };
        for role in roles {
            credentials = self.sts.assume(role, credentials).await?;
        }
        Ok(credentials)
    }

    /// The source, and the roles to assume with it in order.
    fn chain(&self) -> Result<(Source, Vec<Role>), Fault> {
        let settings = self.settings.clone();
        let mut role = settings.role_arn.map(|arn| Role { arn, external_id: settings.external_id, session_name: None });
        let mut roles = Vec::new();
        let source = match settings.credentials {
            Provider::Keys => {
                let (access, secret) = settings.access_key.zip(settings.secret_key).ok_or(Fault::NotSet)?;
                Source::Keys(keys(access, secret, settings.session_token, None))
            }
            Provider::Profile => {
                let profiles = profile::Profiles::read(&settings.profile_files.ok_or(Fault::NotSet)?)?;
                profiles.resolve(settings.profile.as_deref().unwrap_or("default"), &mut roles)?
            }
            Provider::WebIdentity => {
                let (role, token_file) = role.take().zip(settings.token_file).ok_or(Fault::NotSet)?;
                Source::WebIdentity { role, token_file }
            }
            Provider::Instance => Source::Instance,
            Provider::Container => Source::Container,
        };
        roles.extend(role);
        Ok((source, roles))
    }
}

fn keys(access: String, secret: String, token: Option<String>, expiry: Option<SystemTime>) -> Credentials {
    Credentials::new(access, secret, token, expiry, "orochi")
}

/// Reads a file that a setting names.
pub fn read_file(path: &str) -> Result<String, Fault> {
    let mut text = String::new();
    let why = match std::fs::File::open(path).and_then(|file| file.take(MAX_DOCUMENT_BYTES).read_to_string(&mut text)) {
        Ok(len) if (len as u64) < MAX_DOCUMENT_BYTES => return Ok(text),
        Ok(_) => format!("file \"{path}\" is larger than {MAX_DOCUMENT_BYTES} bytes"),
        Err(error) => format!("could not read file \"{path}\": {error}"),
    };
    Err(Fault::Misconfigured { why })
}
