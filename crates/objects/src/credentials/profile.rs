//! Profiles in AWS credentials and config files.

use super::{Role, Source, keys, read_file};
use crate::fault::Fault;
use std::collections::HashMap;

/// Length limit of a chain of `source_profile`, which also ends cycles.
const MAX_ROLES: usize = 8;

/// Properties by profile name.
#[derive(Default)]
pub struct Profiles(HashMap<String, HashMap<String, String>>);

impl Profiles {
    /// Reads comma-separated files. Later ones take precedence.
    pub fn read(paths: &str) -> Result<Self, Fault> {
        let mut profiles = Self::default();
        for path in paths.split(',') {
            profiles.parse(&read_file(path.trim())?);
        }
        Ok(profiles)
    }

    fn parse(&mut self, text: &str) {
        let mut section = "";
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
            if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                section = name.trim().strip_prefix("profile ").unwrap_or(name).trim();
            } else if let Some((key, value)) = line.split_once('=') {
                let end = [" #", " ;", "\t#", "\t;"].iter().filter_map(|comment| value.find(comment)).min();
                let value = value[..end.unwrap_or(value.len())].trim().to_owned();
                self.0.entry(section.to_owned()).or_default().insert(key.trim().to_lowercase(), value);
            }
        }
    }

    /// Follows a profile to its source, and puts the roles on the way into `roles` in the order in which they are assumed.
    pub fn resolve(&self, name: &str, roles: &mut Vec<Role>) -> Result<Source, Fault> {
        let invalid = |problem: &str| Fault::Misconfigured { why: format!("profile \"{name}\" {problem}") };
        let properties = self.0.get(name).ok_or_else(|| invalid("does not exist"))?;
        let get = |key: &str| properties.get(key).filter(|value| !value.is_empty()).cloned();
        let arn = match (get("aws_access_key_id").zip(get("aws_secret_access_key")), get("role_arn")) {
            // Keys take precedence in a source profile, so a profile can be its own source.
            (Some((access, secret)), arn) if arn.is_none() || !roles.is_empty() => {
                return Ok(Source::Keys(keys(access, secret, get("aws_session_token"), None)));
            }
            (_, Some(arn)) => arn,
            _ => return Err(invalid("has neither keys nor role_arn; SSO and credential_process are not supported")),
        };
        let role = Role { arn, external_id: get("external_id"), session_name: get("role_session_name") };
        if let Some(token_file) = get("web_identity_token_file") {
            return Ok(Source::WebIdentity { role, token_file });
        }
        roles.insert(0, role);
        match (get("source_profile"), get("credential_source").as_deref()) {
            _ if roles.len() > MAX_ROLES => Err(invalid(&format!("is in a chain of more than {MAX_ROLES} roles"))),
            (Some(source), None) => self.resolve(&source, roles),
            (None, Some("Ec2InstanceMetadata")) => Ok(Source::Instance),
            (None, Some("EcsContainer")) => Ok(Source::Container),
            _ => Err(invalid("needs either source_profile, or credential_source Ec2InstanceMetadata or EcsContainer")),
        }
    }
}
