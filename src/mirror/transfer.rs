//! Takes a mirror, as JSON, into a dump or to another node. Its position belongs to the same snapshot as the rows of its targets.

use super::catalog::{self, Mirror, State};
use super::source::require_privilege;
use super::target::Target;
use super::{remote, sql, supervisor};
use crate::audit;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::cluster::session::hosted::rows;
use crate::cluster::transport::node_query;
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server::{self, identity};
use pgrx::prelude::*;
use serde_json::{Value, json};

/// The mirrors that the current user may see, without their passwords.
#[pg_extern(sql = false)]
fn mirrors_to_dump() -> SetOfIterator<'static, String> {
    let query = "SELECT to_json((orochi_internal.export_mirror(mirror_id) - '{connection,error}'::text[])::text) FROM orochi_internal.mirror
        WHERE state <> 'cut over' AND (pg_has_role($1, owner, 'USAGE') OR pg_has_role($1, 'pg_read_all_data', 'USAGE')) ORDER BY name";
    let mut dumped: Vec<String> = catalog::query(query, &[server::current_user().into()]);
    for node in rows::dumped_nodes() {
        dumped.extend(rows::read(node, "SELECT orochi_internal.mirrors_to_dump()", &[]).or_raise());
    }
    SetOfIterator::new(dumped)
}

/// The mirror is paused: its targets may be incomplete yet, and the dumped database may still be using the slot.
#[pg_extern(sql = false)]
fn restore_mirror(dumped: &str) {
    server::forbid_if_read_only(c"orochi_internal.restore_mirror()");
    let user = server::current_user();
    require_privilege(user);
    let parsed: Value = serde_json::from_str(dumped).unwrap_or_default();
    let name = parsed["name"].as_str().unwrap_or_default();
    audit::transactional("restore_mirror", |operation| {
        operation.object(name);
        sql::check_new(name);
        let import = "SELECT orochi_internal.import_mirror(d || jsonb_build_object('state', 'paused', 'owns_slot', false, 'is_restored', true, 'connection', d -> 'source',
            'owner', CASE WHEN pg_has_role($2, to_regrole(d ->> 'owner'), 'USAGE') THEN d ->> 'owner' ELSE $2::regrole::text END)) FROM CAST($1 AS jsonb) d";
        catalog::execute(import, &[dumped.into(), user.into()]);
    });
}

#[pg_extern(sql = false)]
fn move_mirror(name: NotNull<&str>, node: NotNull<i32>) {
    server::forbid_if_read_only(c"orochi.move_mirror()");
    audit::transactional("move_mirror", |operation| {
        operation.object(name.0).details(json!({"node": node.0}));
        server::begin_writing();
        let (map, destination) = map::with_node(node.0).or_raise();
        let (host, user) = (remote::host(name.0).unwrap_or(map.me), server::user_name());
        let run = |node, statement, values: &[&str]| {
            server::as_superuser(|| node_query::run(&map, node, statement, values).or_raise())
        };
        let exported = run(host, "SELECT orochi_internal.take_mirror($1, $2)", &[name.0, &user]).concat();
        run(destination, "SELECT orochi_internal.receive_mirror($1)::text", &[&exported]);
    });
}

/// Removes a mirror from this node on behalf of a user, and returns it with its password.
#[pg_extern(sql = false)]
fn take_mirror(name: &str, user: &str) -> String {
    server::forbid_if_read_only(c"orochi_internal.take_mirror()");
    let mirror = server::as_user(identity::role_oid(Some(user)), || Mirror::lock(name));
    supervisor::restart(&mirror);
    let local = mirror.tables().iter().filter_map(Target::find).find(|table| Distribution::of(*table).is_none());
    if let Some(table) = local.filter(|_| mirror.state != State::CutOver) {
        let what = format!("cannot move mirror \"{name}\", because {} is a local table", relations::sql_name(table));
        OrochiError::Unsupported { what, hint: Some("Distribute the table first.") }.raise();
    }
    let exported =
        catalog::query("SELECT to_json(orochi_internal.export_mirror($1)::text)", &[mirror.mirror_id.into()]).remove(0);
    catalog::execute("DELETE FROM orochi_internal.mirror WHERE mirror_id = $1", &[mirror.mirror_id.into()]);
    exported
}

#[pg_extern(sql = false)]
fn receive_mirror(exported: &str) {
    server::forbid_if_read_only(c"orochi_internal.receive_mirror()");
    server::begin_writing();
    let name: String =
        catalog::query("SELECT to_json(orochi_internal.import_mirror($1::jsonb))", &[exported.into()]).remove(0);
    supervisor::restart(&Mirror::lock(&name));
}
