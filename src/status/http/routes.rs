//! The paths of the HTTP endpoint.

use super::access;
use super::collection::{Collections, Output};
use super::collector::Kind;
use super::settings::{self, Config};
use super::worker::MainThread;
use crate::monitor::metrics::{self, MetricRow};
use crate::monitor::prometheus::{self, Sample};
use crate::status::page;
use crate::status::role::Role;
use bytes::Bytes;
use http_body_util::Full;
use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

type Response = hyper::Response<Full<Bytes>>;

const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub struct Routes {
    config: Config,
    main: MainThread,
    scrapes: Collections,
    pages: Collections,
}

impl Routes {
    pub fn new(config: Config, main: MainThread) -> Self {
        let [scrapes, pages] =
            [Kind::Metrics, Kind::Page].map(|kind| Collections::new(kind, main.clone(), kind.timeout(config.timeout)));
        Self { config, main, scrapes, pages }
    }

    pub async fn respond(&self, request: &Parts) -> Response {
        if let Err((status, reason)) = access::check(request, self.config.token.as_deref()) {
            return plain(status, reason);
        }
        let deadline = |kind: Kind| Instant::now() + kind.timeout(self.config.timeout);
        let response = match request.uri.path() {
            "/ready" => self.check(Role::is_ready).await,
            "/primary" => self.check(|role| role == Role::Primary).await,
            "/metrics" => self.metrics(deadline(Kind::Metrics)).await,
            "/" => self.page(request.uri.query(), deadline(Kind::Page)).await,
            "/style.css" => Some(response(StatusCode::OK, "text/css; charset=utf-8", page::STYLE)),
            _ => Some(plain(StatusCode::NOT_FOUND, "the paths are /, /metrics, /ready and /primary")),
        };
        response.unwrap_or_else(|| plain(StatusCode::SERVICE_UNAVAILABLE, "unresponsive"))
    }

    async fn check(&self, accepts: fn(Role) -> bool) -> Option<Response> {
        let role = self.main.call(Role::current).await?;
        Some(plain(if accepts(role) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, role.name()))
    }

    async fn metrics(&self, deadline: Instant) -> Option<Response> {
        // Counters need no database, so they survive a failed collection.
        let read = || {
            let mut counters = Vec::new();
            metrics::measure_counters(&mut counters);
            (settings::databases(), counters)
        };
        let (databases, counters) = self.main.call(read).await?;
        let started = Vec::from_iter(databases.into_iter().map(|name| (self.scrapes.join(&name), name)));
        let mut outputs = Vec::new();
        for (collection, name) in started {
            outputs.push((name, collection.output_at(deadline).await));
        }
        let render =
            || prometheus::render(counters.into_iter().map(Sample::from).chain(outputs.into_iter().flat_map(samples)));
        Some(response(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", spawn_blocking(render).await.ok()?))
    }

    async fn page(&self, query: Option<&str>, deadline: Instant) -> Option<Response> {
        let databases = self.main.call(settings::databases).await?;
        let is_selected = |name: &&String| query.is_none_or(|query| query == page::query_string(name));
        let Some(database) = databases.iter().find(is_selected).cloned() else {
            return Some(plain(StatusCode::NOT_FOUND, "the database is not in orochi.http_databases"));
        };
        let output = self.pages.join(&database).output_at(deadline).await;
        let render = move || page::render(&database, &databases, std::array::from_fn(|index| output.result(index)));
        Some(response(StatusCode::OK, "text/html; charset=utf-8", spawn_blocking(render).await.ok()?))
    }
}

fn samples((database, output): (String, Output)) -> impl Iterator<Item = Sample> {
    let collected = output.result::<Vec<Sample>>(0);
    let up =
        MetricRow::new("database_up", collected.is_ok().into(), "1 if the database's gauges were collected in time.");
    collected.into_iter().flatten().chain([up.label("database", database).into()])
}

fn plain(status: StatusCode, text: &str) -> Response {
    response(status, "text/plain; charset=utf-8", format!("{text}\n"))
}

fn response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let common = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    let specific = match status {
        StatusCode::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, "Basic realm=\"Orochi\"")),
        StatusCode::METHOD_NOT_ALLOWED => Some((header::ALLOW, "GET, HEAD")),
        _ => None,
    };
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .extend(common.into_iter().chain(specific).map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
