//! Gives code on a participant the client's process ID, query and connection.

use super::functions::{Kind, StateFunction};
use super::subject::Subject;
use super::{Answer, not_redirected, refusal};
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant::{self, callback, relay};
use crate::cluster::transport;
use crate::pg::error::OrochiError;
use crate::pg::server::client_info::{self, Property};
use crate::pg::server::parameter::Parameter;

const PLACE: &str = "in code that runs on another node than the client's";

fn is_remote() -> bool {
    participant::is_for_client() && map::cluster_version() >= Version::V3
}

pub(super) fn answer(
    function: &StateFunction,
    subject: Subject,
    argument: Option<&str>,
) -> Result<Answer, OrochiError> {
    let is_unknown =
        |name: &String| transport::is_coordinator_only(name) && Parameter::find(name).is_some_and(|it| !it.is_set());
    let property = match function.kind {
        Kind::Query if relay::depth() > 0 && !participant::is_active() => Some(Property::Query),
        _ if !is_remote() || subject == Subject::ThisNode => None,
        _ if subject == Subject::Conflict => {
            let detail = "The query reads pg_stat_activity, which does not list the client's session there.";
            return Err(refusal(
                function,
                PLACE,
                detail,
                "Use current_query(), session_user, inet_client_addr() or current_setting().",
            ));
        }
        Kind::ProcessId => return Ok(Answer::Text(Some(client_info::process().to_string()))),
        Kind::Query => Some(Property::Query),
        Kind::ServerAddress => Some(Property::ServerAddress),
        Kind::ServerPort => Some(Property::ServerPort),
        Kind::Encoding => Some(Property::Setting("client_encoding".into())),
        Kind::HasReplicationOrigin => Some(Property::HasReplicationOrigin),
        _ => argument.map(str::to_ascii_lowercase).filter(is_unknown).map(Property::Setting),
    };
    property.map_or(Ok(Answer::Original), |property| callback::client_property(property).map(Answer::Text))
}

fn client_only(function: &StateFunction) -> OrochiError {
    let hint = "Call it in a separate statement, outside triggers, policies and distributed functions.";
    refusal(function, PLACE, "It concerns the sessions of one server.", hint)
}

/// A process ID from elsewhere could be that of an unrelated session here.
pub fn check_signal(function: &StateFunction, subject: Subject) -> Result<(), OrochiError> {
    if is_remote() && subject != Subject::ThisNode { Err(client_only(function)) } else { Ok(()) }
}

pub fn check_original(function: &StateFunction) -> Result<(), OrochiError> {
    match function.kind {
        _ if !is_remote() => Ok(()),
        Kind::ClientOnly => Err(client_only(function)),
        _ => Err(not_redirected(function)),
    }
}
