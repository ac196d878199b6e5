//! Serves the dashboard from files that are compiled into the program. The dashboard uses only the
//! REST API.

use axum::Router;
use axum::http::header::CACHE_CONTROL;
use axum::response::Response;
use axum::routing::get;

use crate::reply;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and content.
const FILES: [(&str, &str, &[u8]); 31] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_bytes!("dashboard/index.html"),
    ),
    (
        "/dashboard/style.css",
        "text/css; charset=utf-8",
        include_bytes!("dashboard/style.css"),
    ),
    (
        "/dashboard/icon.svg",
        "image/svg+xml",
        include_bytes!("dashboard/icon.svg"),
    ),
    (
        "/dashboard/api.js",
        SCRIPT,
        include_bytes!("dashboard/api.js"),
    ),
    (
        "/dashboard/chunk.js",
        SCRIPT,
        include_bytes!("dashboard/chunk.js"),
    ),
    (
        "/dashboard/chunks.js",
        SCRIPT,
        include_bytes!("dashboard/chunks.js"),
    ),
    (
        "/dashboard/curves.js",
        SCRIPT,
        include_bytes!("dashboard/curves.js"),
    ),
    (
        "/dashboard/element.js",
        SCRIPT,
        include_bytes!("dashboard/element.js"),
    ),
    (
        "/dashboard/explanation.js",
        SCRIPT,
        include_bytes!("dashboard/explanation.js"),
    ),
    (
        "/dashboard/feed.js",
        SCRIPT,
        include_bytes!("dashboard/feed.js"),
    ),
    (
        "/dashboard/files.js",
        SCRIPT,
        include_bytes!("dashboard/files.js"),
    ),
    (
        "/dashboard/graph.js",
        SCRIPT,
        include_bytes!("dashboard/graph.js"),
    ),
    (
        "/dashboard/history.js",
        SCRIPT,
        include_bytes!("dashboard/history.js"),
    ),
    (
        "/dashboard/job.js",
        SCRIPT,
        include_bytes!("dashboard/job.js"),
    ),
    (
        "/dashboard/jobs.js",
        SCRIPT,
        include_bytes!("dashboard/jobs.js"),
    ),
    (
        "/dashboard/ledger.js",
        SCRIPT,
        include_bytes!("dashboard/ledger.js"),
    ),
    (
        "/dashboard/main.js",
        SCRIPT,
        include_bytes!("dashboard/main.js"),
    ),
    (
        "/dashboard/log.js",
        SCRIPT,
        include_bytes!("dashboard/log.js"),
    ),
    (
        "/dashboard/metrics.js",
        SCRIPT,
        include_bytes!("dashboard/metrics.js"),
    ),
    (
        "/dashboard/nodes.js",
        SCRIPT,
        include_bytes!("dashboard/nodes.js"),
    ),
    (
        "/dashboard/overview.js",
        SCRIPT,
        include_bytes!("dashboard/overview.js"),
    ),
    (
        "/dashboard/preview.js",
        SCRIPT,
        include_bytes!("dashboard/preview.js"),
    ),
    (
        "/dashboard/results.js",
        SCRIPT,
        include_bytes!("dashboard/results.js"),
    ),
    (
        "/dashboard/run.js",
        SCRIPT,
        include_bytes!("dashboard/run.js"),
    ),
    (
        "/dashboard/scatter.js",
        SCRIPT,
        include_bytes!("dashboard/scatter.js"),
    ),
    (
        "/dashboard/shares.js",
        SCRIPT,
        include_bytes!("dashboard/shares.js"),
    ),
    (
        "/dashboard/tasks.js",
        SCRIPT,
        include_bytes!("dashboard/tasks.js"),
    ),
    (
        "/dashboard/text.js",
        SCRIPT,
        include_bytes!("dashboard/text.js"),
    ),
    (
        "/dashboard/timeline.js",
        SCRIPT,
        include_bytes!("dashboard/timeline.js"),
    ),
    (
        "/dashboard/usage.js",
        SCRIPT,
        include_bytes!("dashboard/usage.js"),
    ),
    (
        "/dashboard/wall.js",
        SCRIPT,
        include_bytes!("dashboard/wall.js"),
    ),
];

pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES
        .iter()
        .fold(Router::new(), |router, (path, content_type, bytes)| {
            router.route(path, get(move || async move { file(content_type, bytes) }))
        })
}

fn file(content_type: &'static str, bytes: &'static [u8]) -> Response {
    let mut response = reply::bytes(content_type, bytes);
    // Browsers check for a new version each time: a gateway may have been updated.
    reply::set(&mut response, CACHE_CONTROL, "no-cache");
    response
}
