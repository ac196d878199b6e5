//! Serves the dashboard from files that are compiled into the program. The dashboard uses only the
//! REST API.

use axum::Router;
use axum::http::header::CACHE_CONTROL;
use axum::response::Response;
use axum::routing::get;

use crate::reply;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and content.
const FILES: [(&str, &str, &[u8]); 29] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_bytes!("page/index.html"),
    ),
    (
        "/page/style.css",
        "text/css; charset=utf-8",
        include_bytes!("page/style.css"),
    ),
    (
        "/page/icon.svg",
        "image/svg+xml",
        include_bytes!("page/icon.svg"),
    ),
    ("/page/api.js", SCRIPT, include_bytes!("page/api.js")),
    ("/page/chunk.js", SCRIPT, include_bytes!("page/chunk.js")),
    ("/page/chunks.js", SCRIPT, include_bytes!("page/chunks.js")),
    (
        "/page/element.js",
        SCRIPT,
        include_bytes!("page/element.js"),
    ),
    (
        "/page/explanation.js",
        SCRIPT,
        include_bytes!("page/explanation.js"),
    ),
    ("/page/feed.js", SCRIPT, include_bytes!("page/feed.js")),
    ("/page/files.js", SCRIPT, include_bytes!("page/files.js")),
    ("/page/graph.js", SCRIPT, include_bytes!("page/graph.js")),
    (
        "/page/history.js",
        SCRIPT,
        include_bytes!("page/history.js"),
    ),
    ("/page/job.js", SCRIPT, include_bytes!("page/job.js")),
    ("/page/jobs.js", SCRIPT, include_bytes!("page/jobs.js")),
    ("/page/ledger.js", SCRIPT, include_bytes!("page/ledger.js")),
    ("/page/main.js", SCRIPT, include_bytes!("page/main.js")),
    ("/page/log.js", SCRIPT, include_bytes!("page/log.js")),
    ("/page/nodes.js", SCRIPT, include_bytes!("page/nodes.js")),
    (
        "/page/overview.js",
        SCRIPT,
        include_bytes!("page/overview.js"),
    ),
    (
        "/page/preview.js",
        SCRIPT,
        include_bytes!("page/preview.js"),
    ),
    (
        "/page/results.js",
        SCRIPT,
        include_bytes!("page/results.js"),
    ),
    ("/page/run.js", SCRIPT, include_bytes!("page/run.js")),
    (
        "/page/scatter.js",
        SCRIPT,
        include_bytes!("page/scatter.js"),
    ),
    ("/page/shares.js", SCRIPT, include_bytes!("page/shares.js")),
    ("/page/tasks.js", SCRIPT, include_bytes!("page/tasks.js")),
    ("/page/text.js", SCRIPT, include_bytes!("page/text.js")),
    (
        "/page/timeline.js",
        SCRIPT,
        include_bytes!("page/timeline.js"),
    ),
    ("/page/usage.js", SCRIPT, include_bytes!("page/usage.js")),
    ("/page/wall.js", SCRIPT, include_bytes!("page/wall.js")),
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
