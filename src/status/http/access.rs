//! Which requests are answered.

use base64::Engine;
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, StatusCode, header};
use std::net::IpAddr;
use subtle::ConstantTimeEq;

pub fn check(request: &Parts, token: Option<&str>) -> Result<(), (StatusCode, &'static str)> {
    match token {
        Some(token) if !credentials(request).is_some_and(|sent| sent.ct_eq(token.as_bytes()).into()) => {
            Err((StatusCode::UNAUTHORIZED, "send the token as a bearer token, or as the password of any user"))
        }
        None if !names_loopback(request) => Err((
            StatusCode::FORBIDDEN,
            "without orochi.http_token_file, the host must be localhost or a loopback address",
        )),
        _ if !matches!(request.method, Method::GET | Method::HEAD) => {
            Err((StatusCode::METHOD_NOT_ALLOWED, "this endpoint is read-only"))
        }
        _ => Ok(()),
    }
}

/// Browsers can only prompt for basic authentication.
fn credentials(request: &Parts) -> Option<Vec<u8>> {
    let (scheme, value) = request.headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(value.trim().into()),
        "basic" => {
            let pair = base64::engine::general_purpose::STANDARD.decode(value.trim()).ok()?;
            pair.splitn(2, |byte| *byte == b':').nth(1).map(Vec::from)
        }
        _ => None,
    }
}

/// Prevents DNS rebinding: a web page whose domain resolves to loopback still sends that domain. Only non-browsers omit the header.
fn names_loopback(request: &Parts) -> bool {
    let is_loopback = |host: &str| {
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    let mut hosts = request.headers.get_all(header::HOST).iter();
    hosts.all(|host| Authority::try_from(host.as_bytes()).is_ok_and(|authority| is_loopback(authority.host())))
}
