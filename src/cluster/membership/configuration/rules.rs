//! What cannot be set cluster-wide: per-server settings, and values with which a server would not start or replicate.

use super::secrets;
use super::values::{MANAGED, at_next_start, number_at_next_start};
use crate::cluster::membership::changes::refuse;
use crate::pg::error::OrochiError;
use crate::pg::server::config_files::ConfigFiles;
use crate::pg::server::parameter::{self, Parameter};
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode::*;
use std::path::Path;

/// Nodes must not share a WAL archive, because their WAL files have the same names.
const PER_SERVER: [&str; 12] = [
    "port",
    "listen_addresses",
    "cluster_name",
    "archive_command",
    "archive_cleanup_command",
    "restore_command",
    "recovery_end_command",
    "orochi.machine",
    "orochi.nofailover",
    "orochi.advertise_host",
    "orochi.http_address",
    "orochi.http_port",
];
const PATH_SUFFIXES: [&str; 7] = ["_file", "_keyfile", "_files", "_dir", "_directory", "_directories", "_library_path"];
const RESERVED: [&str; 9] = [
    "synchronous_standby_names",
    "primary_conninfo",
    "primary_slot_name",
    "synchronized_standby_slots",
    "sync_replication_slots",
    "hot_standby",
    "recovery_min_apply_delay",
    "allow_alter_system",
    MANAGED,
];
/// The workers are PostgreSQL's logical replication launcher, and Orochi's launcher, cluster and maintenance workers.
const CLUSTER_MINIMUMS: [(&str, i32); 4] = [
    ("max_wal_senders", 1),
    ("max_replication_slots", 1),
    ("max_prepared_transactions", 1),
    ("max_worker_processes", 4),
];
/// Their checks depend on the database or session, so a failure here says nothing about the next start.
const SESSION_DEPENDENT: [&str; 5] = [
    "default_tablespace",
    "default_table_access_method",
    "default_text_search_config",
    "temp_tablespaces",
    "temp_buffers",
];

/// The canonical name of a setting that can be changed cluster-wide.
pub fn resolve(name: &str) -> Result<String, OrochiError> {
    let found = Parameter::find(name);
    let name = found.map_or_else(|| name.to_ascii_lowercase(), Parameter::name);
    let is_path = found.is_none_or(Parameter::is_string) && PATH_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    let (detail, hint) = if PER_SERVER.contains(&name.as_str()) || is_path {
        ("Each server needs its own value.", Some("Use ALTER SYSTEM or postgresql.conf on each server."))
    } else if RESERVED.contains(&name.as_str()) || name.starts_with("recovery_target") {
        ("Orochi manages this setting, or depends on its value.", None)
    } else if found.is_some_and(Parameter::is_read_only) {
        ("It cannot be changed with ALTER SYSTEM.", None)
    } else {
        if found.is_none() {
            parameter::validate(&name, "");
        }
        // The parser of configuration files accepts fewer custom names than ALTER SYSTEM writes.
        if name.matches('.').count() <= 1 && !name.contains('$') {
            return Ok(name);
        }
        ("A configuration file cannot contain this name.", None)
    };
    let what = format!("parameter \"{name}\" cannot be changed cluster-wide");
    Err(refuse(what, ERRCODE_CANT_CHANGE_RUNTIME_PARAM, detail, hint))
}

fn invalid(name: &str, detail: impl Into<String>) -> OrochiError {
    refuse(format!("invalid value for parameter \"{name}\""), ERRCODE_INVALID_PARAMETER_VALUE, detail, None)
}

pub fn check_value(name: &str, value: &str) -> Result<(), OrochiError> {
    if value.contains('\n') {
        Err(invalid(name, "The value must not contain a newline."))
    } else if secrets::is_secret(name) {
        subtransaction::attempt(|| parameter::validate(name, value))
            .map_err(|_| invalid(name, "The reason is not shown, because it may quote a secret."))
    } else {
        parameter::validate(name, value);
        Ok(())
    }
}

/// An error in the files can make a reload ignore all changes, and prevents the next start.
pub fn check_files(files: &ConfigFiles) -> Result<(), OrochiError> {
    let is_checked = |name: &str| !name.contains('.') && !SESSION_DEPENDENT.contains(&name);
    let invalid = files.entries().find(|(name, value)| is_checked(name) && !parameter::is_valid(name, value));
    let detail = match (&files.error, invalid) {
        (Some(error), _) => format!("The parser reported: {error}."),
        (None, Some((name, _))) => format!("Parameter \"{name}\" is unknown or has an invalid value."),
        (None, None) => return Ok(()),
    };
    Err(refuse("a configuration file contains errors".into(), ERRCODE_CONFIG_FILE_ERROR, detail, None))
}

/// Checks that the new value in `files` can take effect, including what PostgreSQL checks only at startup or login.
pub fn check_effect(files: &ConfigFiles, name: &str, in_cluster: bool) -> Result<(), OrochiError> {
    let not_ready = |detail| {
        refuse(
            format!("parameter \"{name}\" cannot be changed"),
            ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail,
            None,
        )
    };
    if Parameter::find(name).is_some_and(Parameter::is_from_command_line) {
        return Err(not_ready("The server's command line overrides it."));
    }
    if Parameter::find("allow_alter_system").is_some_and(|it| it.current() == "off") {
        return Err(not_ready("allow_alter_system is off."));
    }
    startup_problem(files, name, in_cluster).map_or(Ok(()), |detail| Err(invalid(name, detail)))
}

fn startup_problem(files: &ConfigFiles, name: &str, in_cluster: bool) -> Option<String> {
    let number = |name: &str| number_at_next_start(files, name);
    if let Some((_, minimum)) =
        CLUSTER_MINIMUMS.iter().find(|(it, least)| in_cluster && *it == name && number(name) < *least)
    {
        return Some(format!("A cluster member needs at least {minimum}."));
    }
    match name {
        "max_connections" | "superuser_reserved_connections" | "reserved_connections" => (number("max_connections")
            <= number("superuser_reserved_connections") + number("reserved_connections"))
        .then(|| "max_connections must exceed the number of reserved connections.".into()),
        "wal_level" | "max_wal_senders" | "archive_mode" | "summarize_wal" if number("wal_level") == 0 => {
            let user =
                ["max_wal_senders", "archive_mode", "summarize_wal"].into_iter().find(|user| number(user) > 0)?;
            Some(format!("{user} requires wal_level to be replica or logical."))
        }
        "ssl" if number("ssl") > 0 => {
            let paths = ["ssl_cert_file", "ssl_key_file"].map(|file| at_next_start(files, file));
            paths.iter().find(|path| !Path::new(path).is_file()).map(|path| format!("File \"{path}\" does not exist."))
        }
        "shared_preload_libraries" | "session_preload_libraries" | "local_preload_libraries" | "archive_library" => {
            library_problem(files, name)
        }
        _ => None,
    }
}

/// `$libdir/orochi.so` and `orochi` are the same library.
pub fn library_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path).trim_end_matches(".so")
}

fn library_problem(files: &ConfigFiles, name: &str) -> Option<String> {
    let Some(libraries) = parameter::split_paths(&at_next_start(files, name)) else {
        return Some("List syntax is invalid.".into());
    };
    if name == "shared_preload_libraries" && !libraries.iter().any(|path| library_name(path) == "orochi") {
        return Some("The list must include orochi.".into());
    }
    let is_plugin = name == "local_preload_libraries";
    let search_path = if is_plugin { "$libdir/plugins".into() } else { at_next_start(files, "dynamic_library_path") };
    let exists = |path: &str| {
        let path = path.replacen("$libdir", &parameter::library_directory(), 1);
        Path::new(&path).is_file() || Path::new(&format!("{path}.so")).is_file()
    };
    let is_loadable = |library: &str| match library.rsplit_once('/') {
        Some((directory, _)) => exists(library) && (!is_plugin || directory == search_path),
        None => search_path.split(':').any(|directory| exists(&format!("{directory}/{library}"))),
    };
    libraries
        .iter()
        .find(|library| !is_loadable(library))
        .map(|library| format!("Library \"{library}\" is not installed."))
}
