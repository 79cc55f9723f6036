//! The cluster secret, and the role as which sessions log in to other nodes.
//!
//! The role has no privileges, and its password is derived from the secret. Logging in is not enough to act for other roles: that takes the answer to a challenge.

use crate::cluster::metadata::map::NodeId;
use crate::pg::catalog::{Catalog, lookup};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::random;
use crate::pg::server::{self, authentication, database};
use crate::pg::{LockMode, pg_sys, spi};
use pgrx::PgSqlErrorCode;
use serde::Deserialize;
use std::cell::RefCell;
use std::ffi::{CStr, CString};
use std::{fs, io};

pub const ROLE: &CStr = crate::cluster::failover::fence::sessions::PARTICIPANT_ROLE;

/// Written when the server joins its cluster.
const MEMBER_FILE: &str = "orochi_cluster/member.json";
/// Optional: the operator's replacement for the secret.
const SECRET_FILE: &str = "orochi_cluster/secret";
/// Optional: the secrets that other servers may have during a rotation, one per line.
const ACCEPTED_FILE: &str = "orochi_cluster/accepted_secrets";
const MIN_SECRET_LENGTH: usize = 32;

#[derive(Deserialize)]
struct Member {
    secret: Option<String>,
    /// The cluster's random name, which only superusers can read. It is the secret of clusters created before version 0.3.0.
    cluster: String,
    /// The superuser who has founded the cluster.
    user: String,
}

impl Member {
    fn read() -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(MEMBER_FILE)?)?)
    }
}

thread_local! {
    /// The role and password that this process has verified, which takes milliseconds.
    static VERIFIED: RefCell<Option<(Oid, CString)>> = const { RefCell::new(None) };
}

/// 256 random bits in hexadecimal digits.
pub fn random_token() -> String {
    (0..4).map(|_| format!("{:016x}", random::number())).collect()
}

fn read_secret() -> io::Result<String> {
    match fs::read_to_string(SECRET_FILE) {
        Ok(secret) if secret.trim().len() >= MIN_SECRET_LENGTH => Ok(secret.trim().into()),
        Ok(_) => Err(io::Error::other(format!("{SECRET_FILE} has fewer than {MIN_SECRET_LENGTH} characters"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let member = Member::read()?;
            Ok(member.secret.unwrap_or(member.cluster))
        }
        Err(error) => Err(error),
    }
}

pub fn secret() -> Result<String, OrochiError> {
    read_secret().map_err(unreadable)
}

/// Identifies the cluster without revealing its id, which may be the secret.
pub fn cluster_fingerprint() -> Result<String, OrochiError> {
    match Member::read() {
        // A map that Raft does not manage has only the operator's secret.
        Err(error) if error.kind() == io::ErrorKind::NotFound => sign("cluster"),
        member => authentication::hmac(&member.map_err(unreadable)?.cluster, "cluster"),
    }
}

/// The role as which Raft connects, so every node admits it.
pub fn cluster_superuser() -> Option<String> {
    Some(Member::read().ok()?.user)
}

fn unreadable(error: io::Error) -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not read the cluster secret".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: format!("{error}."),
        hint: Some("Check orochi_cluster in the data directory."),
    }
}

fn sign(message: &str) -> Result<String, OrochiError> {
    authentication::hmac(&secret()?, message)
}

/// The signature with this server's secret, followed by those with the other accepted ones.
fn accepted_signatures(message: &str) -> Result<Vec<String>, OrochiError> {
    let (own, listed) = (secret()?, fs::read_to_string(ACCEPTED_FILE).unwrap_or_default());
    let others = listed.lines().map(str::trim).filter(|secret| secret.len() >= MIN_SECRET_LENGTH && *secret != own);
    [own.as_str()].into_iter().chain(others).map(|secret| authentication::hmac(secret, message)).collect()
}

/// What other nodes may have instead of [`password`].
pub fn alternative_passwords() -> Result<Vec<CString>, OrochiError> {
    Ok(accepted_signatures("password")?.into_iter().skip(1).filter_map(|text| CString::new(text).ok()).collect())
}

/// The password of [`ROLE`].
pub fn password() -> Result<CString, OrochiError> {
    Ok(CString::new(sign("password")?).unwrap_or_default())
}

/// The answer to a challenge. It names the node, so it cannot be relayed to another one.
pub fn proof(node: NodeId, challenge: &str) -> Result<String, OrochiError> {
    sign(&challenge_message(node, challenge))
}

pub fn is_valid_proof(node: NodeId, challenge: &str, proof: &str) -> Result<bool, OrochiError> {
    Ok(accepted_signatures(&challenge_message(node, challenge))?.iter().any(|accepted| accepted == proof))
}

fn challenge_message(node: NodeId, challenge: &str) -> String {
    format!("challenge {node} {challenge}")
}

/// Entitles a session to a released participant. The coordinator chooses the nonce, so no server can ask for a particular proof.
pub fn resumption_proof(nonce: &str) -> Result<String, OrochiError> {
    sign(&format!("resume {nonce}"))
}

/// Creates the role on this server, or repairs its password and its CONNECT privilege. The caller is a superuser.
pub fn ensure_role() -> Result<(), OrochiError> {
    let find = || lookup::role(ROLE).unwrap_or(Oid::INVALID);
    let (name, password) = (ROLE.to_string_lossy(), password()?);
    let current = Some((find(), password.clone()));
    if VERIFIED.with_borrow(|verified| *verified == current) || authentication::has_password(ROLE, &password) {
        VERIFIED.set(current);
    } else {
        let mode = LockMode::Exclusive.raw();
        // SAFETY: within a transaction. No role has this OID, so the lock only serializes `add_node` with the maintenance worker.
        unsafe { pg_sys::LockSharedObject(Catalog::Role.oid(), Oid::INVALID, 0, mode) };
        let verifier = spi::quote_literal(authentication::scram_verifier(ROLE, &password));
        run_locally(&match find() {
            Oid::INVALID => format!("CREATE ROLE {name} LOGIN NOINHERIT PASSWORD {verifier}"),
            _ => format!("ALTER ROLE {name} PASSWORD {verifier}"),
        });
    }
    if !authentication::may_connect(find()) {
        let database = spi::quote_identifier(database::name(database::current()).unwrap_or_default());
        run_locally(&format!("GRANT CONNECT ON DATABASE {database} TO {name}"));
    }
    Ok(())
}

fn run_locally(statement: &str) {
    server::with_setting(c"orochi.enable_ddl_propagation", Some(c"off"), || spi::run(statement));
}
