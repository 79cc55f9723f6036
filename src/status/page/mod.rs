//! The status page: its sections and layout. It has no scripts, and loads only its style sheet.

mod table;

use super::reports::{self, Report};
use super::{load, storage};
use serde_json::Value;
use table::Format::{Badge, Bytes, Code, Duration, Key, Name, Number, Ratio, Share, Text};
use table::{Column, escape, text};

pub const STYLE: &str = include_str!("style.css");

/// In the order of collection. The last four can wait for other nodes; the Raft worker can be slow too.
pub const REPORTS: [Report; 11] = [
    reports::server,
    reports::shard_balance,
    reports::recent_moves,
    reports::pipelines,
    reports::mirrors,
    storage::by_tier,
    reports::members,
    reports::health,
    load::busiest_tenants,
    load::busiest_shards,
    load::slowest_statements,
];

type Rows = Result<Vec<Value>, String>;

struct Section {
    id: &'static str,
    title: &'static str,
    scope: &'static str,
    when_empty: &'static str,
    columns: &'static [Column],
}

const HEALTH: Section = Section {
    id: "health",
    title: "Health",
    scope: "cluster",
    when_empty: "Nothing needs repair.",
    columns: &[
        ("Status", "status", Badge),
        ("Check", "check", Name),
        ("Object", "object", Text),
        ("Finding", "detail", Text),
        ("Repair", "hint", Text),
    ],
};
const NODES: Section = Section {
    id: "nodes",
    title: "Nodes and standbys",
    scope: "cluster",
    when_empty: "Run ALTER EXTENSION orochi UPDATE to list them.",
    columns: &[
        ("Node", "node", Name),
        ("Role", "role", Text),
        ("State", "state", Badge),
        ("Address", "address", Text),
        ("Machine", "machine", Text),
        ("Raft", "raft", Text),
        ("Replication lag", "lag_bytes", Bytes),
        ("Note", "detail", Text),
    ],
};
const TENANTS: Section = Section {
    id: "tenants",
    title: "Busiest tenants",
    scope: "cluster, last minute",
    when_empty: "No statement was confined to one distribution key.",
    columns: &[
        ("Key", "key", Key),
        ("Tables", "table_names", Text),
        ("Shard", "shard", Number),
        ("Node", "node", Number),
        ("Reads", "reads", Number),
        ("Writes", "writes", Number),
        ("Time", "exec_time", Duration),
        ("Share", "share", Share),
    ],
};
const SHARD_LOAD: Section = Section {
    id: "shard_load",
    title: "Busiest shards",
    scope: "cluster, last minute",
    when_empty: "No statement has used a shard.",
    columns: &[
        ("Group", "colocation_group", Name),
        ("Tables", "table_names", Text),
        ("Shard", "shard", Number),
        ("Node", "node", Number),
        ("Reads", "reads", Number),
        ("Writes", "writes", Number),
        ("Time", "exec_time", Duration),
        ("Share", "share", Share),
    ],
};
const STATEMENTS: Section = Section {
    id: "statements",
    title: "Top statements",
    scope: "cluster, since the last reset",
    when_empty: "No statements.",
    columns: &[
        ("Statement", "redacted", Code),
        ("Role", "role_name", Text),
        ("Calls", "calls", Number),
        ("Rows", "rows", Number),
        ("Mean time", "mean_exec_time", Duration),
        ("Total time", "total_exec_time", Duration),
    ],
};
const SHARDS: Section = Section {
    id: "shards",
    title: "Shard balance",
    scope: "cluster",
    when_empty: "This server is not part of a cluster.",
    columns: &[
        ("Node", "node", Name),
        ("Placement", "state", Text),
        ("Shards", "shards", Number),
        ("Share", "share", Share),
    ],
};
const MOVES: Section = Section {
    id: "moves",
    title: "Shard moves",
    scope: "cluster",
    when_empty: "No shard has been moved.",
    columns: &[
        ("Group", "group", Name),
        ("Shard", "shard", Number),
        ("Nodes", "route", Text),
        ("Size", "bytes", Bytes),
        ("State", "state", Badge),
        ("Error", "error", Text),
    ],
};
const PIPELINES: Section = Section {
    id: "pipelines",
    title: "Pipelines",
    scope: "this server",
    when_empty: "No pipelines.",
    columns: &[
        ("Name", "pipeline", Name),
        ("Status", "status", Badge),
        ("Source", "source_type", Text),
        ("Target", "target", Text),
        ("Rows", "rows", Number),
        ("Rejected", "rejected", Number),
        ("Lag in messages", "lag_messages", Number),
        ("Lag", "lag_bytes", Bytes),
    ],
};
const MIRRORS: Section = Section {
    id: "mirrors",
    title: "Mirrors",
    scope: "this server",
    when_empty: "No mirrors.",
    columns: &[
        ("Name", "mirror", Name),
        ("Status", "status", Badge),
        ("Tables", "tables", Number),
        ("Ready", "tables_ready", Number),
        ("Changes", "changes", Number),
        ("Lag", "lag", Text),
        ("Retained WAL", "retained_wal_bytes", Bytes),
    ],
};
const TIERS: Section = Section {
    id: "tiers",
    title: "Tiers",
    scope: "this server",
    when_empty: "No hypertables or columnar tables.",
    columns: &[
        ("Table", "table", Name),
        ("Tier", "tier", Badge),
        ("Chunks", "chunks", Number),
        ("On disk", "local_bytes", Bytes),
        ("In S3", "object_bytes", Bytes),
    ],
};
const COMPRESSION: Section = Section {
    id: "compression",
    title: "Compression",
    scope: "this server",
    when_empty: "No columnar stripes.",
    columns: &[
        ("Table", "table", Name),
        ("Tier", "tier", Badge),
        ("Before", "uncompressed_bytes", Bytes),
        ("After", "compressed_bytes", Bytes),
        ("Ratio", "ratio", Ratio),
    ],
};

impl Section {
    fn render(&self, rows: &Rows, footer: &str) -> String {
        let Self { id, title, scope, when_empty, columns } = self;
        let body = match rows {
            Err(error) => format!(r#"<p class="error">{}</p>"#, escape(error)),
            Ok(rows) if rows.is_empty() => format!("<p>{when_empty}</p>"),
            Ok(rows) => table::render(columns, rows),
        };
        format!("<section id=\"{id}\"><h2>{title} <small>{scope}</small></h2>{body}{footer}</section>\n")
    }

    fn render_with_notes(&self, rows: &Rows) -> String {
        let notes = rows.iter().flatten().filter_map(|row| row[load::NOTE].as_str());
        let footer = String::from_iter(notes.map(|note| format!("<p>{}</p>", escape(note))));
        self.render(&filter(rows, |row| row[load::NOTE].is_null()), &footer)
    }
}

/// Selects a database's page.
pub fn query_string(database: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    format!("database={}", String::from_iter(database.bytes().map(encode)))
}

/// Takes the results of [`REPORTS`], and does not call PostgreSQL.
pub fn render(database: &str, databases: &[String], results: [Rows; REPORTS.len()]) -> String {
    let is_complete = results.iter().all(Result::is_ok);
    let [server, shards, moves, pipelines, mirrors, tiers, members, health, tenants, shard_load, statements] = results;
    let has = |rows: &Rows, field: &str, value: &str| rows.iter().flatten().any(|row| row[field] == value);
    let (tone, verdict) = if has(&health, "status", "fail") || has(&members, "state", "unreachable") {
        ("bad", "Degraded")
    } else if !is_complete {
        ("warn", "Incomplete")
    } else if has(&health, "status", "warn") {
        ("warn", "Needs attention")
    } else {
        ("good", "Healthy")
    };
    let passed = filter(&health, |row| row["status"] == "ok").map_or(String::new(), |rows| {
        format!(
            "<details><summary>{} checks passed</summary>{}</details>",
            rows.len(),
            table::render(HEALTH.columns, &rows)
        )
    });
    let sections = [
        HEALTH.render(&filter(&health, |row| row["status"] != "ok"), &passed),
        NODES.render(&members, ""),
        TENANTS.render_with_notes(&tenants),
        SHARD_LOAD.render_with_notes(&shard_load),
        STATEMENTS.render_with_notes(&statements),
        SHARDS.render(&shards, ""),
        MOVES.render(&moves, ""),
        PIPELINES.render(&pipelines, ""),
        MIRRORS.render(&mirrors, ""),
        TIERS.render(&tiers, ""),
        COMPRESSION.render(&filter(&tiers, |row| !row["ratio"].is_null() || row["chunks"].is_null()), ""),
    ];
    let link = |name: &String| {
        let current = if name == database { r#" aria-current="page""# } else { "" };
        format!(r#"<a href="?{}"{current}>{}</a>"#, query_string(name), escape(name))
    };
    format!(
        include_str!("page.html"),
        tone = tone,
        verdict = verdict,
        server = escape(&String::from_iter(server.iter().flatten().map(describe_server))),
        databases = String::from_iter(databases.iter().map(link)),
        sections = sections.concat(),
        version = env!("CARGO_PKG_VERSION"),
    )
}

fn filter(rows: &Rows, keep: fn(&Value) -> bool) -> Rows {
    rows.clone().map(|rows| rows.into_iter().filter(keep).collect())
}

fn describe_server(server: &Value) -> String {
    let node = server["node"].as_u64().map_or(String::new(), |node| format!("Node {node} · "));
    format!("{node}{} · port {} · PostgreSQL {}", text(&server["role"]), server["port"], text(&server["postgresql"]))
}
