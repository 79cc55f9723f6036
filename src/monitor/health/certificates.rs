//! Expiry of the certificates with which this server accepts connections and logs in to other servers.
//!
//! Of a CA bundle, only the issuers of this server's own certificates count. It may also hold a retired CA, or unrelated ones.

use super::{HealthRow, Status};
use crate::monitor::metrics::MetricRow;
use crate::pg::server::config_files;
use crate::pg::server::replication::setting;
use openssl::asn1::Asn1Time;
use openssl::pkey::PKey;
use openssl::x509::{X509, X509VerifyResult};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs};

const CHECK: &str = "certificate";
const DAY_SECONDS: i64 = 86_400;
const WARN_SECONDS: i64 = 30 * DAY_SECONDS;
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);
/// Limits the search for issuers, which can sign each other.
const MAX_CHAIN_LENGTH: usize = 8;
const RELOAD: &str = "Run: SELECT pg_reload_conf();";

struct CertificateFile {
    /// The setting or libpq variable that names it.
    source: &'static str,
    /// The relevant certificate that expires first; `None` if the file is unreadable.
    certificate: Option<X509>,
    /// The server still uses the previous contents.
    needs_reload: bool,
}

fn read(path: &Path) -> Vec<X509> {
    fs::read(path).ok().and_then(|pem| X509::stack_from_pem(&pem).ok()).unwrap_or_default()
}

fn remaining_seconds(certificate: &X509) -> i64 {
    let remaining = Asn1Time::days_from_now(0).and_then(|now| now.diff(certificate.not_after()));
    remaining.map_or(0, |time| i64::from(time.days) * DAY_SECONDS + i64::from(time.secs))
}

/// A renewed CA can have the name of its predecessor, with or without its key.
fn issuer<'a>(bundle: &'a [X509], subject: &X509) -> Option<&'a X509> {
    let has_signed = |issuer: &&X509| {
        issuer.issued(subject) == X509VerifyResult::OK
            && issuer.public_key().and_then(|key| subject.verify(&key)).unwrap_or(false)
    };
    bundle.iter().filter(has_signed).max_by_key(|issuer| remaining_seconds(issuer))
}

/// A bundle that has issued none of `subjects` is usable until its last CA expires.
fn first_expiring_issuer(bundle: &[X509], subjects: &[X509]) -> Option<X509> {
    let chain = |subject| std::iter::successors(issuer(bundle, subject), |next| issuer(bundle, next));
    let issuers = subjects.iter().flat_map(|subject| chain(subject).take(MAX_CHAIN_LENGTH));
    issuers.cloned().min_by_key(remaining_seconds).or_else(|| bundle.iter().cloned().max_by_key(remaining_seconds))
}

fn has_changed_since_reload(path: &Path) -> bool {
    let loaded_at = UNIX_EPOCH + POSTGRES_EPOCH + Duration::from_micros(config_files::loaded_at().unsigned_abs());
    fs::metadata(path).and_then(|file| file.modified()).is_ok_and(|at| (loaded_at..SystemTime::now()).contains(&at))
}

/// libpq treats a missing file as none.
fn libpq_file(variable: &str, default: &str) -> Option<PathBuf> {
    let named = env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from);
    named.or_else(|| Some(env::home_dir()?.join(".postgresql").join(default))).filter(|path| path.exists())
}

fn files() -> Vec<CertificateFile> {
    let server_file = |name| Some(setting(name)).filter(|path| !path.is_empty() && setting(c"ssl") == "on");
    let chains = [
        ("ssl_cert_file", server_file(c"ssl_cert_file").map(PathBuf::from)),
        ("PGSSLCERT", libpq_file("PGSSLCERT", "postgresql.crt")),
    ];
    let bundles = [
        ("ssl_ca_file", server_file(c"ssl_ca_file").map(PathBuf::from)),
        ("PGSSLROOTCERT", libpq_file("PGSSLROOTCERT", "root.crt")),
    ];
    let (mut files, mut own) = (Vec::new(), Vec::new());
    let mut add = |source: &'static str, path: &Path, certificate| {
        // libpq reads its files for each connection.
        let needs_reload = source.starts_with("ssl_") && has_changed_since_reload(path);
        files.push(CertificateFile { source, certificate, needs_reload });
    };
    for (source, path) in chains.into_iter().filter_map(|(source, path)| Some((source, path?))) {
        let chain = read(&path);
        add(source, &path, chain.iter().cloned().min_by_key(remaining_seconds));
        own.extend(chain);
    }
    for (source, path) in bundles.into_iter().filter_map(|(source, path)| Some((source, path?))) {
        add(source, &path, first_expiring_issuer(&read(&path), &own));
    }
    files
}

/// `None` if a file is unreadable, or the key is encrypted.
fn key_matches() -> Option<bool> {
    let key = PKey::private_key_from_pem_passphrase(&fs::read(setting(c"ssl_key_file")).ok()?, b"").ok()?;
    Some(read(Path::new(&setting(c"ssl_cert_file"))).first()?.public_key().ok()?.public_eq(&key))
}

impl CertificateFile {
    fn finding(&self) -> HealthRow {
        let warn =
            |detail: &str, hint: &str| HealthRow::new(CHECK, Status::Warn, detail).hint(format!("{hint} {RELOAD}"));
        let Some(certificate) = &self.certificate else {
            return warn("The file has no readable certificate.", "Restore it before the server restarts.");
        };
        let (remaining, date) = (remaining_seconds(certificate), certificate.not_after());
        let (validity, renew) = (format!("The certificate expires on {date}."), "Renew it, and replace the file.");
        if remaining <= 0 {
            let detail = format!("The certificate expired on {date}, so connections that verify it fail.");
            HealthRow { status: Status::Fail, ..warn(&detail, renew) }
        } else if self.source == "ssl_cert_file" && key_matches() == Some(false) {
            warn("The certificate does not match ssl_key_file, so the server cannot load it.", "Install its key.")
        } else if self.needs_reload {
            warn("The file has changed, but the server still uses the previous certificate.", "Reload the server.")
        } else if remaining < WARN_SECONDS {
            warn(&validity, renew)
        } else {
            HealthRow::new(CHECK, Status::Ok, validity)
        }
    }
}

pub fn check(rows: &mut Vec<HealthRow>) {
    rows.extend(files().iter().map(|file| file.finding().object(file.source)));
}

pub fn measure(rows: &mut Vec<MetricRow>) {
    for CertificateFile { source, certificate, needs_reload } in files() {
        let mut add = |name, value, help| rows.push(MetricRow::new(name, value, help).label("file", source));
        let remaining = certificate.as_ref().map_or(0, remaining_seconds) as f64;
        add("certificate_remaining_seconds", remaining, "Time until the certificate expires; 0 if it is unreadable.");
        add("certificate_needs_reload", needs_reload.into(), "1 if the file has changed since the last reload.");
    }
}
