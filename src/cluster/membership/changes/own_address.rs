//! The address under which a server registers itself in its cluster.
//!
//! Without `orochi.advertise_host`, it is an IP address of the current connection. If logins there fail, as they do with
//! `sslmode=verify-full` and a certificate for a host name, it is the name of that IP address.

use super::{Address, connect, valid_address};
use crate::cluster::metadata::map;
use crate::pg::error::OrochiError;
use crate::pg::{server, spi};
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting};
use std::ffi::{CStr, CString};
use std::net::{IpAddr, ToSocketAddrs};
use std::ptr::{null, null_mut};

static ADVERTISE_HOST: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

pub(super) fn define_setting() {
    GucRegistry::define_string_guc(
        c"orochi.advertise_host",
        c"Host name or IP address under which this server registers itself in a cluster.",
        c"Empty means the IP address of the current connection, or its name if logins need that.",
        &ADVERTISE_HOST,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// From `orochi.advertise_host`.
pub fn advertised() -> Result<Option<Address>, OrochiError> {
    let Some(host) = ADVERTISE_HOST.get().filter(|host| !host.is_empty()) else { return Ok(None) };
    let host = host.to_string_lossy();
    valid_address(&host, server::port().into()).map(Some).map_err(|_| OrochiError::InvalidOption {
        what: format!("invalid value for parameter \"orochi.advertise_host\": \"{host}\""),
        hint: "Specify a single host name or IP address.".into(),
    })
}

/// A node's address in the cluster map, or else the advertised one.
pub(super) fn declared() -> Result<Option<Address>, OrochiError> {
    let map = map::current().ok().flatten();
    match map.as_ref().and_then(|map| map.node(map.me)) {
        Some(node) => Ok(Some(Address { host: node.host.clone(), port: node.port })),
        None => advertised(),
    }
}

/// The address to which the client has connected; `None` on a Unix socket.
pub fn connected() -> Option<Address> {
    let host = spi::one("SELECT pg_catalog.host(pg_catalog.inet_server_addr())", &[])?;
    Some(Address { host, port: server::port() })
}

/// For a server that founds a cluster without another node. Its `pg_hba.conf` need not admit the server itself.
pub fn of_founder() -> Result<Option<Address>, OrochiError> {
    Ok(advertised()?.or_else(|| connected().map(|address| reachable(address.clone()).unwrap_or(address))))
}

/// The first of an IP address and its name that accepts a login, or why the address does not.
pub(super) fn reachable(address: Address) -> Result<Address, String> {
    let user = server::user_name();
    let Err(failure) = connect(&address, &user) else { return Ok(address) };
    by_name(&address)
        .filter(|named| connect(named, &user).is_ok())
        .ok_or_else(|| format!("{address}: {}", failure.message))
}

/// Replaces an IP address with its name, if that resolves to the same address.
pub fn by_name(address: &Address) -> Option<Address> {
    let ip: IpAddr = address.host.parse().ok()?;
    let host = reverse_lookup(ip)?;
    let is_confirmed = (host.as_str(), address.port).to_socket_addrs().ok()?.any(|found| found.ip() == ip);
    valid_address(&host, address.port.into()).ok().filter(|_| is_confirmed)
}

fn reverse_lookup(ip: IpAddr) -> Option<String> {
    let text = CString::new(ip.to_string()).ok()?;
    let (mut parsed, mut name) = (null_mut(), [0u8; libc::NI_MAXHOST as usize]);
    // SAFETY: on success, getaddrinfo returns at least one entry, which is freed after its last use. The buffer has the stated length.
    let status = unsafe {
        if libc::getaddrinfo(text.as_ptr(), null(), null(), &raw mut parsed) != 0 {
            return None;
        }
        let (socket, length, buffer) = ((*parsed).ai_addr, (*parsed).ai_addrlen, name.as_mut_ptr().cast());
        let status = libc::getnameinfo(socket, length, buffer, libc::NI_MAXHOST, null_mut(), 0, libc::NI_NAMEREQD);
        libc::freeaddrinfo(parsed);
        status
    };
    Some(CStr::from_bytes_until_nul(&name).ok().filter(|_| status == 0)?.to_str().ok()?.to_owned())
}
