//! Serves the dashboard from files that are compiled into the program. The dashboard uses only the
//! REST API.

use axum::Router;
use axum::http::header::CACHE_CONTROL;
use axum::response::Response;
use axum::routing::get;

use crate::reply;

/// Pairs the name of each file with its content.
macro_rules! embedded {
    ($($name:literal)*) => { &[$(($name, include_bytes!(concat!("dashboard/", $name)))),*] };
}

const FILES: &[(&str, &[u8])] = embedded![
    "icon.svg" "style.css"
    "api.js" "chunk.js" "chunks.js" "curves.js" "element.js" "explanation.js" "feed.js" "files.js"
    "filter.js" "graph.js" "history.js" "job.js" "jobs.js" "ledger.js" "log.js" "main.js"
    "metrics.js" "nodes.js" "overview.js" "preview.js" "results.js" "run.js" "scatter.js"
    "search.js" "session.js" "shares.js" "tasks.js" "text.js" "timeline.js" "usage.js" "wall.js"
];

pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let index = include_bytes!("dashboard/index.html");
    let html = "text/html; charset=utf-8";
    let mut router = Router::new().route("/", get(move || async move { file(html, index) }));

    for &(name, bytes) in FILES {
        let content_type = match name.rsplit('.').next() {
            Some("svg") => "image/svg+xml",
            Some("css") => "text/css; charset=utf-8",
            _ => "text/javascript; charset=utf-8",
        };
        let respond = move || async move { file(content_type, bytes) };
        router = router.route(&format!("/dashboard/{name}"), get(respond));
    }
    router
}

fn file(content_type: &'static str, bytes: &'static [u8]) -> Response {
    let mut response = reply::bytes(content_type, bytes);
    // Browsers check for a new version each time: a gateway may have been updated.
    reply::set(&mut response, CACHE_CONTROL, "no-cache");
    response
}
