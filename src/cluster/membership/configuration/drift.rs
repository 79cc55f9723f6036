//! Computes this server's [`Fingerprint`] for heartbeats, and explains a standby's drift.

use super::{rules, secrets, values};
use crate::cluster::failover::fence::peers::Peer;
use crate::cluster::membership::message::Status;
use crate::cluster::membership::view;
use crate::cluster::transport::credentials;
use crate::objects;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::TimestampTz;
use crate::pg::server::config_files::{self, ConfigFiles};
use crate::pg::server::parameter::{self, Parameter};
use crate::pg::server::{replication, worker};
use orochi_raft::drift::{Fingerprint, Rule, SETTINGS, Value};
use orochi_raft::failover::Exchange;
use orochi_raft::runtime::lock;
use std::borrow::Cow;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

/// How often to look for changes that came without a reload.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the fingerprint current in the cluster worker.
#[derive(Default)]
pub struct Monitor {
    polled_at: Option<Instant>,
    loaded_at: TimestampTz,
    /// What the fingerprint was computed from: the reload, the files and the key.
    inputs: (TimestampTz, [Option<SystemTime>; 2], String),
}

impl Monitor {
    /// Between transactions.
    pub fn refresh(&mut self, exchange: &Mutex<Exchange>) {
        let loaded_at = config_files::loaded_at();
        if loaded_at == self.loaded_at && self.polled_at.is_some_and(|at| at.elapsed() < POLL_INTERVAL) {
            return;
        }
        (self.loaded_at, self.polled_at) = (loaded_at, Some(Instant::now()));
        // `health()` reports an unreadable secret.
        let Ok(key) = credentials::secret() else { return };
        let inputs = (loaded_at, config_files::modified_at(), key);
        if inputs != self.inputs {
            let current = worker::in_transaction(|| fingerprint(&inputs.2)).or_raise();
            lock(exchange).configuration = current;
            self.inputs = inputs;
        }
    }
}

fn fingerprint(key: &str) -> Result<Fingerprint, OrochiError> {
    let files = ConfigFiles::read();
    let mut result = Fingerprint { key: secrets::digest(key, "", "")?, ..Fingerprint::default() };
    for (position, &(name, rule)) in SETTINGS.iter().enumerate() {
        let parameter = Parameter::find(name)
            .ok_or_else(|| OrochiError::Internal(format!("parameter \"{name}\" does not exist")))?;
        let running = match name {
            "archive_command" if replication::setting(c"archive_mode") == "off" => String::new(),
            "archive_command" => parameter.current() + &replication::setting(c"archive_library"),
            "orochi.s3_prefix" => objects::settings::prefix(),
            _ => objects::settings::secret_named(name).unwrap_or_else(|| parameter.current()),
        };
        let running = encode(key, parameter, rule, &running)?;
        if parameter.needs_restart() && files.error.is_none() {
            let pending = encode(key, parameter, rule, &values::at_next_start(&files, name))?;
            result.pending.extend((pending != running).then_some((position, pending)));
        }
        result.running.push(running);
    }
    Ok(result)
}

fn encode(key: &str, parameter: Parameter, rule: Rule, value: &str) -> Result<Value, OrochiError> {
    let number = parameter.number(value).map(i32::cast_unsigned);
    let digest = |text: &str| secrets::digest(key, &parameter.name(), text);
    match (rule, number) {
        _ if value.is_empty() => Ok(Value::new()),
        (Rule::Enabled, _) => Ok(vec![(number != Some(0)).into()]),
        (Rule::Includes, _) => {
            parameter::split_paths(value).iter().flatten().map(|path| digest(rules::library_name(path))).collect()
        }
        (Rule::Equal, None) => Ok(vec![digest(value)?]),
        _ => Ok(Value::from_iter(number)),
    }
}

/// Why a standby's settings make it unfit to replace its primary: a detail and a hint. It names no values.
pub fn drift_problem(status: &Status, standby: &Peer) -> Option<(Cow<'static, str>, &'static str)> {
    let primary = status.peers.primary_of(standby.node?).filter(|primary| primary.member != standby.member)?;
    let fingerprint = |peer: &Peer| view::beat_of(status, peer.member).map(|beat| &beat.replication.configuration);
    let drift = fingerprint(standby)?.drift_from(fingerprint(primary)?);
    let names = Vec::from_iter(drift.iter().map(|(name, _)| *name)).join(", ");
    let detail = if drift.iter().all(|(_, rule)| *rule == Rule::Limit) {
        format!("The standby's limits are lower than the primary's, or will be when one of them restarts: {names}.")
    } else {
        format!("The standby's settings differ from the primary's in a way that would break a failover: {names}.")
    };
    let hint = "Compare them with orochi.cluster_settings(name), and align them with orochi.set_cluster_setting() or on the standby. \
        Then restart the servers that orochi.pending_restarts() lists, in that order.";
    (!drift.is_empty()).then(|| (detail.into(), hint))
}
