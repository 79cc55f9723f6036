//! The SQL functions for cluster-wide settings.

use super::limits::ClusterLimits;
use super::protocol::{Description, Request, Servers};
use super::{coordinator, participant, rules, secrets};
use crate::audit;
use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::membership::changes;
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server;
use pgrx::prelude::*;
use serde_json::json;
use std::collections::BTreeSet;

fn required<'a>(value: Option<&'a str>, argument: &str) -> &'a str {
    value.ok_or_else(|| OrochiError::NullArgument { argument: argument.into() }).or_raise()
}

fn change(action: &str, name: &str, value: Option<&str>) -> bool {
    audit::immediate(action, |operation| {
        operation.object(name);
        changes::require_superuser().or_raise();
        server::forbid_in_transaction_block(c"a change of cluster settings");
        let name = rules::resolve(name).or_raise();
        // Not earlier: the value of a misspelt name may be a secret.
        if let Some(value) = value {
            operation.details(json!({"value": secrets::masked(&name, value)}));
            rules::check_value(&name, value).or_raise();
        }
        let needs_restart = coordinator::change(&name, value).or_raise();
        if needs_restart {
            notice!("parameter \"{name}\" takes effect after the restarts that orochi.pending_restarts() lists");
        }
        needs_restart
    })
}

#[pg_extern(sql = false)]
fn set_cluster_setting(name: Option<&str>, value: Option<&str>) -> bool {
    secrets::hide_activity();
    change("set_cluster_setting", required(name, "name"), Some(required(value, "value")))
}

#[pg_extern(sql = false)]
fn reset_cluster_setting(name: Option<&str>) -> bool {
    change("reset_cluster_setting", required(name, "name"), None)
}

#[pg_extern(sql = false)]
fn cluster_setting_request(request: &str) -> String {
    changes::require_superuser().or_raise();
    // The parser's message could quote a secret.
    let request =
        serde_json::from_str(request).map_err(|_| OrochiError::InvalidData { what: "invalid request".into() });
    json!(participant::handle(request.or_raise(), true)).to_string()
}

fn servers() -> Servers {
    changes::require_superuser().and_then(|()| Servers::current()).or_raise()
}

/// Drops the servers that do not answer, with a warning.
fn describe(servers: &mut Servers, names: &BTreeSet<String>) -> Vec<(Peer, Description)> {
    let mut found = Vec::new();
    for peer in std::mem::take(&mut servers.peers) {
        match servers.open(&peer).and_then(|session| session.ask(Request::Describe(names.clone()))) {
            Ok(description) => {
                found.push((peer.clone(), description));
                servers.peers.push(peer);
            }
            Err(refusal) => {
                let what = format!("could not read the settings of member {}", peer.member);
                refusal.into_error(&what, "The result omits this server. Check orochi.health().").warn();
            }
        }
    }
    found
}

#[pg_extern(sql = false)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn cluster_settings(
    setting_name: Option<&str>,
) -> TableIterator<
    'static,
    (
        name!(node, Option<i32>),
        name!(member, i64),
        name!(role, &'static str),
        name!(name, String),
        name!(setting, Option<String>),
        name!(configured, Option<String>),
        name!(pending_restart, bool),
        name!(managed, bool),
    ),
> {
    let (mut servers, mut names) = (servers(), BTreeSet::from_iter(setting_name.map(str::to_ascii_lowercase)));
    if names.is_empty() {
        names = describe(&mut servers, &names).into_iter().flat_map(|(_, it)| it.settings.into_keys()).collect();
    }
    let (mut found, mut rows) = (describe(&mut servers, &names), Vec::new());
    for name in names {
        rows.extend(found.iter_mut().filter_map(|(peer, description)| {
            let it = description.settings.remove(&name)?;
            let (node, member) = (peer.node.map(NodeId::cast_signed), peer.member.cast_signed());
            Some((
                node,
                member,
                peer.role.name(),
                name.clone(),
                it.running,
                it.configured,
                it.is_pending,
                it.is_managed,
            ))
        }));
    }
    TableIterator::new(rows)
}

#[pg_extern(sql = false)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn pending_restarts() -> TableIterator<
    'static,
    (
        name!(step, i32),
        name!(node, Option<i32>),
        name!(member, i64),
        name!(role, &'static str),
        name!(host, String),
        name!(port, i32),
        name!(settings, Vec<String>),
    ),
> {
    let found = describe(&mut servers(), &BTreeSet::new());
    let limits = ClusterLimits(found.iter().map(|(peer, description)| (peer, &description.limits)).collect());
    let mut pending = Vec::from_iter(found.iter().map(|(peer, description)| {
        let names = description.settings.iter().filter(|(_, it)| it.is_pending).map(|(name, _)| name.clone());
        (peer, Vec::from_iter(names))
    }));
    pending.retain(|(_, names)| !names.is_empty());
    pending.sort_by_key(|(peer, _)| {
        (peer.node, (peer.role == Role::Primary) == limits.can_restart_standbys_first(peer.node))
    });
    for node in BTreeSet::from_iter(pending.iter().filter_map(|(peer, _)| peer.node)) {
        if !limits.has_restart_order(Some(node)) {
            warning!("in any order of restarts, a standby of node {node} will have a lower limit than its primary");
        }
    }
    TableIterator::new(Vec::from_iter((1..).zip(pending).map(|(step, (peer, names))| {
        let (node, member) = (peer.node.map(NodeId::cast_signed), peer.member.cast_signed());
        (step, node, member, peer.role.name(), peer.host.clone(), peer.port.into(), names)
    })))
}

extension_sql_file!("schema.sql", name = "cluster_configuration", requires = ["cluster_nodes"]);
