//! The SQL functions of the load statistics. `schema.sql` declares them.

use super::gather::{self, Gathered, Request};
use super::{shards, statements, store, tenants};
use crate::cluster::membership::directory::Directory;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server;
use pgrx::prelude::*;
use serde::Serialize;

pgrx::extension_sql_file!("schema.sql", name = "load_statistics", requires = ["shard_moves"]);

const RESET: Request<()> = Request { name: "reset", execute: store::reset };
const RESET_STATEMENTS: Request<()> = Request { name: "reset statements", execute: statements::reset_locally };

fn unknown(name: &str) -> OrochiError {
    OrochiError::InvalidOption {
        what: format!("unknown kind of load statistics: \"{name}\""),
        hint: "Use the views orochi.stat_statements, orochi.stat_shards and orochi.stat_tenants.".into(),
    }
}

/// Answers another server, which expects this member at this address.
#[pg_extern(sql = false)]
fn load_request(name: &str, member: i64) -> Vec<u8> {
    if !server::is_superuser() {
        OrochiError::Forbidden { what: "must be superuser to request a server's load statistics".into() }.raise();
    }
    if Directory::default().saved_identity().is_none_or(|identity| identity.member != member.cast_unsigned()) {
        OrochiError::WrongObject { what: format!("this server is not member {member} of a cluster") }.raise();
    }
    match name {
        _ if name == shards::REQUEST.name => shards::REQUEST.serve(),
        _ if name == tenants::REQUEST.name => tenants::REQUEST.serve(),
        _ if name == statements::REQUEST.name => statements::REQUEST.serve(),
        _ if name == RESET.name => RESET.serve(),
        _ if name == RESET_STATEMENTS.name => RESET_STATEMENTS.serve(),
        _ => unknown(name).raise(),
    }
}

/// The rows of a view for the current user, as JSON in UTF-8.
#[pg_extern(sql = false)]
fn load_rows(name: &str) -> Vec<u8> {
    match name {
        "shards" => with_warnings(&shards::gather()),
        "tenants" => with_warnings(&tenants::gather(server::current_user())),
        "statements" => with_warnings(&statements::gather().or_raise()),
        _ => unknown(name).raise(),
    }
}

fn with_warnings(gathered: &Gathered<impl Serialize>) -> Vec<u8> {
    for server in &gathered.missing {
        server.error("read the statistics").warn();
    }
    gather::to_json(&gathered.rows)
}

#[pg_extern(sql = false)]
fn reset_load_stats(statements: NotNull<bool>) {
    let mut requests = vec![RESET];
    if statements.0 {
        statements::require_extension().or_raise();
        requests.push(RESET_STATEMENTS);
    }
    for server in requests.iter().flat_map(|request| request.ask_all().missing) {
        server.error("reset the statistics").warn();
    }
}
