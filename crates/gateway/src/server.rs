//! The HTTP server: accepts connections, checks tokens, and passes requests to the handlers of
//! their routes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, RawPathParams, Request, State};
use axum::http::header::{ACCEPT, ALLOW, CONTENT_TYPE, SET_COOKIE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, any, get, on};
use axum_server::tls_rustls::{RustlsAcceptor, RustlsConfig};
use axum_server::{Handle, Server};
use client::{Cluster, Connection};
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::IntervalStream;
use wire::{ErrorCode, Scope};

use crate::access::{AccessControl, BegunSession};
use crate::call::{BodyKind, Call, Handler, Route, parse_query};
use crate::config::{Config, Error};
use crate::field::{FieldType, JsonBody, ObjectType};
use crate::images::Importer;
use crate::listener::{LimitedAddress, LimitedListener};
use crate::person::Person;
use crate::pool::{Pool, TokenPools};
use crate::problem::Problem;
use crate::proxy::Proxy;
use crate::reply::{self, ApiResult};
use crate::token::TokenOwner;
use crate::uploads::{self, UploadDir};
use crate::{body, dashboard, events, openapi, route, signer};

/// The head of a request has to arrive within this time.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the token of a streamed response is checked again.
const TOKEN_INTERVAL: Duration = Duration::from_secs(10);
/// How long open requests may continue after SIGTERM or SIGINT.
const GRACE: Duration = Duration::from_secs(2);
/// Headers of every response. They allow only the dashboard's own scripts, forbid embedding by
/// other sites, and stop proxies from buffering logs and events.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'self'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
    ("x-accel-buffering", "no"),
];

/// Time between checks that the masters have a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Gateway {
    /// The connections for the gateway's own requests, and for all requests of a personal gateway.
    pool: Pool,
    tokens: TokenPools,
    access: AccessControl,
    uploads: UploadDir,
    proxy: Option<Proxy>,
    /// `None` for a shared gateway.
    person: Option<Person>,
}

impl Gateway {
    pub(crate) fn new(config: &Config, cluster: Cluster, person: Option<Person>) -> Self {
        Self {
            access: AccessControl::new(config, signer::secret(&cluster)),
            tokens: TokenPools::new(cluster.clone()),
            pool: Pool::open(cluster),
            uploads: UploadDir::new(config.upload_dir(), config.upload_size_max),
            proxy: config.proxy.clone(),
            person,
        }
    }

    /// Returns the account that a request acts for, if the request is authorized for `scope`.
    async fn caller(
        &self,
        headers: &HeaderMap,
        scope: Scope,
        is_read: bool,
    ) -> Result<TokenOwner, Problem> {
        match &self.person {
            // `guard` has already admitted the request, and the masters check the user's
            // permissions.
            Some(person) => Ok(person.caller),
            None => {
                self.access
                    .check_token(&self.pool, headers, scope, is_read)
                    .await
            }
        }
    }

    /// Returns the connections that act for a caller.
    fn pool_of(&self, caller: &TokenOwner) -> Pool {
        match self.person {
            Some(_) => self.pool.clone(),
            None => self.tokens.of(caller),
        }
    }
}

/// Serves requests until SIGTERM or SIGINT.
pub fn run(config: &Config) -> Result<(), Error> {
    config.proxy.as_ref().map_or(Ok(()), check_proxy)?;
    let mut cluster = Cluster::load(&config.cluster)?;
    cluster.masters = node::settings::masters(cluster.masters)?;

    // Fails only if a default provider is already installed.
    #[expect(
        deprecated,
        reason = "the alternative takes longer to build than this whole workspace: it is C"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();

    runtime()?.block_on(serve(config, cluster))
}

pub(crate) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
}

fn check_proxy(proxy: &Proxy) -> Result<(), Error> {
    let others = [
        "/dashboard/",
        "/session",
        "/healthz",
        "/readyz",
        "/openapi.json",
    ];
    proxy
        .check(route::all().map(|route| route.path).chain(others))
        .map_err(|why| format!("settings: proxy: {why}").into())
}

async fn serve(config: &Config, cluster: Cluster) -> Result<(), Error> {
    Importer::start(config, cluster.clone(), tokio::runtime::Handle::current());
    let gateway = Arc::new(Gateway::new(config, cluster.clone(), None));
    let handle = stop_on_signals()?;

    let listener = LimitedListener::bind(config.listen)
        .await
        .map_err(|error| format!("{}: {error}", config.listen))?;
    std::thread::spawn(move || log_losses_of_leader(cluster));

    let tls = config.certificate.as_deref().zip(config.key.as_deref());
    let scheme = if tls.is_some() { "https" } else { "http" };
    println!("ready: {scheme}://{}", listener.address()?);
    serve_http(gateway, listener, handle, tls).await
}

/// Returns a handle whose server stops at SIGTERM or SIGINT.
pub(crate) fn stop_on_signals() -> std::io::Result<Handle<LimitedAddress>> {
    let handle = Handle::new();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stopping = handle.clone();
    tokio::spawn(async move {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
        stopping.graceful_shutdown(Some(GRACE));
    });
    Ok(handle)
}

/// Serves HTTP or HTTPS. `tls` holds the paths of the certificate and its key.
pub(crate) async fn serve_http(
    gateway: Arc<Gateway>,
    listener: LimitedListener,
    handle: Handle<LimitedAddress>,
    tls: Option<(&Path, &Path)>,
) -> Result<(), Error> {
    let app = app(gateway).into_make_service_with_connect_info::<LimitedAddress>();

    // The timeout for the request head starts only with its first bytes, so a client that sends
    // nothing needs a separate timeout.
    let mut server = Server::<LimitedAddress>::from_listener(listener)
        .handle(handle)
        .first_request_timeout(HEAD_TIMEOUT);
    server
        .http_builder()
        .http1()
        .timer(hyper_util::rt::TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT);
    match tls {
        Some((certificate, key)) => {
            let tls = RustlsConfig::from_pem_file(certificate, key).await?;
            // HTTP/2 is disabled: the time limit above only exists for HTTP/1.
            let mut http1_only = (*tls.get_inner()).clone();
            http1_only.alpn_protocols = vec![b"http/1.1".to_vec()];
            tls.reload_from_config(Arc::new(http1_only));
            server.acceptor(RustlsAcceptor::new(tls)).serve(app).await?;
        }
        None => server.serve(app).await?,
    }
    Ok(())
}

/// Logs a warning each time the masters lose their leader. Otherwise only the clients whose
/// requests fail would notice.
fn log_losses_of_leader(cluster: Cluster) {
    let Ok(mut connection) = Connection::open(cluster) else {
        return;
    };
    let mut was_lost = false;
    loop {
        std::thread::sleep(LEADER_CHECK_INTERVAL);
        let is_lost = connection.own_account().is_err();
        match (std::mem::replace(&mut was_lost, is_lost), is_lost) {
            (false, true) => {
                tracing::warn!(
                    "the masters have no reachable leader: waiting for one. See: zg doctor"
                )
            }
            (true, false) => tracing::info!("the masters have a leader again"),
            (false, false) | (true, true) => {}
        }
    }
}

pub(crate) fn app(gateway: Arc<Gateway>) -> Router {
    let mut paths: BTreeMap<&str, Vec<&'static Route>> = BTreeMap::new();
    for route in route::all() {
        paths.entry(route.path).or_default().push(route);
    }

    let mut router = Router::new();
    for (path, routes) in paths {
        router = router.route(path, methods_of(routes));
    }

    if gateway.person.is_none() {
        let session = axum::routing::post(begin_session).delete(end_session);
        router = router.route("/session", session);
    }

    let router = router
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/openapi.json", get(describe))
        .merge(dashboard::routes())
        .fallback(not_found)
        .with_state(gateway.clone());

    // Wrap the router: a layer inside it would run too late to rewrite the path.
    Router::new()
        .fallback_service(router)
        .layer(middleware::from_fn_with_state(gateway, guard))
}

/// Serves the routes of one path, and refuses other methods.
fn methods_of(routes: Vec<&'static Route>) -> MethodRouter<Arc<Gateway>> {
    let methods: Vec<&str> = routes.iter().map(|route| route.method.as_str()).collect();
    let methods = methods.join(", ");
    let other = any(move || async move {
        Problem::new(ErrorCode::MethodNotAllowed, &methods).header(ALLOW, &methods)
    });

    let mut handlers = MethodRouter::new();
    for route in routes {
        let handler = move |State(gateway): State<Arc<Gateway>>,
                            parts: RawPathParams,
                            request: Request| async move {
            answer(&gateway, route, parts, request)
                .await
                .into_response()
        };
        let method = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        handlers = handlers.merge(on(method, handler));
    }
    handlers.fallback_service(other.with_state(()))
}

/// Handles a request for an unknown path. The paths of tasks end in a slash, as in the Stevedore
/// API, which they imitate. A request without it is redirected.
async fn not_found(uri: Uri) -> Problem {
    let path = uri.path();
    let is_task = ["/task", "/result"].iter().any(|first| {
        path.strip_prefix(first)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            && !path.ends_with('/')
    });
    if !is_task {
        return Problem::new(ErrorCode::PathUnknown, "no such path");
    }

    let query = uri
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    Problem::new(ErrorCode::Moved, "the path ends in a slash").location(format!("{path}/{query}"))
}

/// Checks the origin of each request, handles the prefix of a proxy, and sets the headers of each
/// response.
async fn guard(State(gateway): State<Arc<Gateway>>, mut request: Request, next: Next) -> Response {
    // This comes first, because a redirect would contain the token.
    if let Some(Err(problem)) = gateway.person.as_ref().map(|it| it.admit(&request)) {
        return problem.into_response();
    }

    let is_bare_prefix = gateway
        .proxy
        .as_ref()
        .is_some_and(|proxy| proxy.prefix == request.uri().path());
    if let Some(uri) = gateway
        .proxy
        .as_ref()
        .and_then(|proxy| proxy.without_prefix(request.uri()))
    {
        *request.uri_mut() = uri;
    }

    let mut response = match gateway
        .access
        .check_origin(request.headers(), request.method())
    {
        // The dashboard uses relative links, which work only if its URL ends in a slash.
        Ok(()) if is_bare_prefix => Problem::new(ErrorCode::Moved, "the path ends in a slash")
            .location("/")
            .into_response(),
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };

    if let Some(proxy) = &gateway.proxy {
        proxy.add_prefix(response.headers_mut());
    }
    for (name, value) in HEADERS {
        let name = HeaderName::from_static(name);
        response
            .headers_mut()
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Responds with an error unless the masters have a leader.
async fn ready(State(gateway): State<Arc<Gateway>>) -> Result<&'static str, Problem> {
    gateway
        .pool
        .masters
        .query(|connection| Ok(connection.status()?))
        .await
        .map(|_| "ready\n")
}

async fn describe(State(gateway): State<Arc<Gateway>>, headers: HeaderMap) -> ApiResult {
    gateway.caller(&headers, Scope::Read, true).await?;
    let server = gateway
        .proxy
        .as_ref()
        .map(|proxy| format!("{}{}", proxy.origin, proxy.prefix));
    reply::json(openapi::document(server.as_deref().unwrap_or("/")))
}

/// Sets the cookie of a session of the dashboard, and returns the session's key.
async fn begin_session(State(gateway): State<Arc<Gateway>>, headers: HeaderMap) -> ApiResult {
    let Gateway { access, pool, .. } = &*gateway;
    let BegunSession { cookie, key } = access.begin_session(pool, &headers).await?;

    let mut response = key.into_response();
    reply::set(&mut response, SET_COOKIE, &cookie);
    Ok(response)
}

/// Ends the session. The browser's cookie is removed even if the masters cannot record the end of
/// the session.
async fn end_session(State(gateway): State<Arc<Gateway>>, headers: HeaderMap) -> Response {
    let Gateway { access, pool, .. } = &*gateway;
    let ended = access.end_session(pool, &headers).await;

    let mut response = ended.map(|()| StatusCode::NO_CONTENT).into_response();
    reply::set(&mut response, SET_COOKIE, &access.no_cookie(&headers));
    response
}

/// Ends a streamed response, which may last for days, when its token becomes invalid.
fn while_allowed(gateway: &Arc<Gateway>, headers: HeaderMap, response: Response) -> Response {
    let gateway = gateway.clone();
    let checks = IntervalStream::new(tokio::time::interval(TOKEN_INTERVAL)).then(move |_| {
        let gateway = gateway.clone();
        let headers = headers.clone();
        async move { gateway.caller(&headers, Scope::Read, true).await }
    });

    // Other errors, such as a missing leader, do not mean that the token is invalid.
    let refused = checks.filter_map(|check| {
        check
            .err()
            .filter(|problem| problem.code() == "unauthorized")
    });
    let refused = refused.map(|problem| Some(Err(axum::Error::new(problem.message().to_owned()))));

    response.map(|body| {
        let pieces = body
            .into_data_stream()
            .map(Some)
            .chain(tokio_stream::once(None));
        Body::from_stream(
            pieces
                .merge(refused)
                .take_while(Option::is_some)
                .filter_map(|piece| piece),
        )
    })
}

/// Answers a request for a route.
async fn answer(
    gateway: &Arc<Gateway>,
    route: &'static Route,
    parts: RawPathParams,
    request: Request,
) -> ApiResult {
    let (head, body) = request.into_parts();
    let is_read = route.method == Method::GET;
    let caller = gateway.caller(&head.headers, route.scope, is_read).await?;
    if let Some(ConnectInfo(peer)) = head.extensions.get::<ConnectInfo<LimitedAddress>>() {
        peer.identify(caller.account);
    }

    let mut call = Call {
        path: head.uri.path().to_owned(),
        parts: parts
            .iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        query: parse_query(&head.uri)?,
        headers: head.headers,
        fields: JsonBody::default(),
        bytes: Vec::new(),
        file: None,
        body: route.body,
        caller,
    };

    // Refuse unknown parameters: a change with a mistyped one could affect more than intended.
    if let Some(name) = call
        .query
        .keys()
        .find(|name| !is_read && route.parameters.iter().all(|known| known.name != *name))
    {
        return Err(Problem::new(
            ErrorCode::FieldUnknown,
            format!("unknown parameter {name}"),
        ));
    }

    receive_body(gateway, &mut call, body).await?;
    let response = run_handler(gateway, route, call).await?;

    let is_submitted =
        response.status() == StatusCode::CREATED && !route.path.starts_with("/api/v1/files");
    if let Some(person) = gateway.person.as_ref().filter(|_| is_submitted) {
        (person.on_submitted)();
    }
    Ok(response)
}

/// Runs the handler of a route on a connection that acts for the caller.
async fn run_handler(gateway: &Arc<Gateway>, route: &'static Route, call: Call) -> ApiResult {
    let pool = gateway.pool_of(&call.caller);
    match route.handler {
        // Storing a large file takes long, so it gets its own connection.
        Handler::Masters(handler) if call.file.is_some() => {
            pool.transfer(move |connection| handler(connection, &call))
                .await
        }
        Handler::Masters(handler) => {
            pool.masters
                .query(move |connection| handler(connection, &call))
                .await
        }
        Handler::Storage(handler) => {
            pool.storage
                .query(move |connection| handler(connection, &call))
                .await
        }
        Handler::Stream(handler) => {
            let headers = call.headers.clone();
            let masters = pool.masters.clone();
            let response = masters
                .query(move |connection| handler(connection, &call, &pool))
                .await?;
            Ok(while_allowed(gateway, headers, response))
        }
        Handler::Events(past) => {
            if call
                .header(ACCEPT.as_str())
                .is_some_and(|types| types.contains("text/event-stream"))
            {
                return stream_events(gateway, call, &pool).await;
            }
            pool.masters
                .query(move |connection| past(connection, &call))
                .await
        }
    }
}

/// The content types that browsers send for forms, and curl for -F and -d.
const FORM_TYPES: [&str; 2] = ["multipart/form-data", "application/x-www-form-urlencoded"];

async fn receive_body(gateway: &Gateway, call: &mut Call, body: Body) -> Result<(), Problem> {
    match call.body {
        BodyKind::Empty => {}
        BodyKind::Json(kind) => {
            call.fields.0 = body::object(&body::read(body).await?)?;
            call.fields.0.values_mut().for_each(body::make_whole);
            // A derived type refuses unknown fields itself.
            if let FieldType::Object(ObjectType { fields, .. }) = kind
                && let Some(name) = call
                    .fields
                    .0
                    .keys()
                    .find(|name| fields.iter().all(|field| field.name != *name))
            {
                return Err(Problem::new(
                    ErrorCode::FieldUnknown,
                    format!("unknown field {name}"),
                ));
            }
        }
        BodyKind::Command(_) => {
            let bytes = body::read(body).await?;
            if !bytes.is_empty() {
                call.fields.0 = body::object(&bytes)?;
            }
        }
        BodyKind::Bytes => call.bytes = body::read(body).await?,
        BodyKind::File => {
            let kind = call.header(CONTENT_TYPE.as_str()).unwrap_or_default();
            if FORM_TYPES.iter().any(|form| kind.starts_with(form)) {
                // A form's body is not the file's content.
                let problem = Problem::new(
                    ErrorCode::ContentTypeUnsupported,
                    format!("a form ({kind}) is not a file"),
                );
                return Err(problem
                    .hint("Send the file itself: curl -X POST -T FILE, or Content-Type: application/octet-stream"));
            }

            let key = call
                .parts
                .get("address")
                .cloned()
                .or_else(|| call.idempotency_key());
            let name = key.map(|key| uploads::name(call.caller.account, &key));
            let masters = gateway.pool_of(&call.caller).masters;
            let stored_max = masters
                .query(|connection| Ok(connection.own_stored_max()?))
                .await?;
            let uploads = gateway.uploads.of(call.caller.account, stored_max)?;
            call.file = Some(
                uploads
                    .receive(name.as_deref(), &call.headers, body)
                    .await?,
            );
        }
    }
    Ok(())
}

async fn stream_events(gateway: &Arc<Gateway>, call: Call, pool: &Pool) -> ApiResult {
    let permit = pool.event_stream()?;
    let last = call
        .header("last-event-id")
        .or(call.query.get("after").map(String::as_str));
    let last = last.and_then(|last| last.parse().ok());

    // Subscribe before reading the missed events, so that no event is lost in between.
    let listener = pool.feed.listen(last);
    let missed = match last {
        Some(last) => {
            pool.masters
                .query(move |connection| Ok(events::events_after(connection, last)?))
                .await?
        }
        None => Vec::new(),
    };

    let response = events::stream(listener, &missed).map(|body| {
        Body::from_stream(body.into_data_stream().map(move |piece| {
            let _held = &permit;
            piece
        }))
    });
    Ok(while_allowed(gateway, call.headers, response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_a_proxy_must_differ_from_the_paths_of_the_gateway() {
        let check =
            |path| check_proxy(&Proxy::try_from(format!("https://example.org{path}")).unwrap());
        assert_eq!(
            ["", "/zg", "/ta", "/api", "/dashboard"].map(|path| check(path).is_ok()),
            [true, true, true, false, false]
        );
    }
}
