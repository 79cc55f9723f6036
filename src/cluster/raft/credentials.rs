//! The cluster secret, and the role as which sessions log in to other nodes.
//!
//! The role has no privileges, and its password is derived from the secret. Logging in is not enough to act for other roles: that takes the answer to a challenge.

use super::directory::Directory;
use crate::cluster::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::random;
use crate::pg::server::{self, authentication, database};
use pgrx::{PgSqlErrorCode, Spi, pg_sys, spi};
use std::cell::RefCell;
use std::ffi::{CStr, CString};

pub const ROLE: &CStr = c"orochi_node";

thread_local! {
    /// The role and password that this process has verified, which takes milliseconds.
    static VERIFIED: RefCell<Option<(pg_sys::Oid, CString)>> = const { RefCell::new(None) };
}

/// 256 random bits in hexadecimal digits.
pub fn random_token() -> String {
    (0..4).map(|_| format!("{:016x}", random::number())).collect()
}

pub(super) fn secret() -> Result<String, OrochiError> {
    Directory::default().secret().map_err(|error| OrochiError::NotDone {
        what: "could not read the cluster secret".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: format!("{error}."),
        hint: Some("Check orochi_cluster in the data directory."),
    })
}

fn sign(message: &str) -> Result<String, OrochiError> {
    authentication::hmac(&secret()?, message)
}

/// The password of [`ROLE`].
pub fn password() -> Result<CString, OrochiError> {
    Ok(CString::new(sign("password")?).unwrap_or_default())
}

/// The answer to a challenge. It names the node, so it cannot be relayed to another one.
pub fn proof(node: NodeId, challenge: &str) -> Result<String, OrochiError> {
    sign(&format!("challenge {node} {challenge}"))
}

/// Creates the role on this server, or repairs its password and its CONNECT privilege. The caller is a superuser.
pub fn ensure_role() -> Result<(), OrochiError> {
    // SAFETY: a catalog lookup by a terminated name.
    let find = || unsafe { pg_sys::get_role_oid(ROLE.as_ptr(), true) };
    let (name, password) = (ROLE.to_string_lossy(), password()?);
    let current = Some((find(), password.clone()));
    if VERIFIED.with_borrow(|verified| *verified == current) || authentication::has_password(ROLE, &password) {
        VERIFIED.set(current);
    } else {
        let mode = pg_sys::ExclusiveLock as pg_sys::LOCKMODE;
        // SAFETY: within a transaction. No role has this OID, so the lock only serializes `add_node` with the maintenance worker.
        unsafe { pg_sys::LockSharedObject(pg_sys::AuthIdRelationId, pg_sys::InvalidOid, 0, mode) };
        let verifier = spi::quote_literal(authentication::scram_verifier(ROLE, &password));
        run_locally(&match find() {
            pg_sys::InvalidOid => format!("CREATE ROLE {name} LOGIN NOINHERIT PASSWORD {verifier}"),
            _ => format!("ALTER ROLE {name} PASSWORD {verifier}"),
        })?;
    }
    if !authentication::may_connect(find()) {
        let database = spi::quote_identifier(database::name(database::current()).unwrap_or_default());
        run_locally(&format!("GRANT CONNECT ON DATABASE {database} TO {name}"))?;
    }
    Ok(())
}

fn run_locally(statement: &str) -> Result<(), OrochiError> {
    server::with_setting(c"orochi.enable_ddl_propagation", Some(c"off"), || Spi::run(statement))
        .map_err(|error| OrochiError::Internal(format!("could not set up the cluster role: {error}")))
}
