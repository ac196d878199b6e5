//! The single-user gateway that `zg ui` runs. It acts with the user's key, so the cluster needs no
//! token for it.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;

use client::Connection;
use client::admin::usage::name_in_ledger;
use wire::Scope;
use wire::query::GetOwnAccount;

use crate::config::{Config, Error};
use crate::listener::LimitedListener;
use crate::person::Person;
use crate::proxy::Proxy;
use crate::server::{self, Gateway};
use crate::token::{AccessToken, TokenOwner};

/// A personal gateway that is about to serve.
pub struct PersonalGateway {
    connection: Connection,
    caller: TokenOwner,
    /// The directory for unfinished uploads.
    upload_dir: PathBuf,
}

impl PersonalGateway {
    /// Queries the cluster for the owner of the key of `connection`. `upload_dir` must be private,
    /// or not exist yet.
    pub fn new(
        mut connection: Connection,
        upload_dir: PathBuf,
    ) -> Result<Self, client::ClientError> {
        let own = connection.ask(&GetOwnAccount)?;
        let caller = TokenOwner {
            account: name_in_ledger(own.account),
            is_operator: own.is_operator(),
            scope: if own.is_operator() {
                Scope::Admin
            } else {
                Scope::Write
            },
            ends_at: None,
            // Unused: the connections of a personal gateway use the user's own key.
            token: AccessToken([0; 32]),
        };
        Ok(Self {
            connection,
            caller,
            upload_dir,
        })
    }

    /// Serves on a free port of the loopback address, until SIGTERM or SIGINT. `on_ready` receives
    /// the URL of the dashboard, which contains the token.
    pub fn serve_on_loopback(
        self,
        on_ready: impl FnOnce(&str),
        on_submitted: impl Fn() + Send + Sync + 'static,
    ) -> Result<(), Error> {
        let secret = node::Certificate::new().secret.expect("it was just made");
        let token = wire::hex(&secret[..16]);

        server::runtime()?.block_on(async {
            let listener =
                LimitedListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?;
            let dashboard = format!("http://{}/{token}/", listener.address()?);
            let gateway = self.gateway(
                Some(Proxy::try_from(dashboard.clone())?),
                Some(token),
                Box::new(on_submitted),
            );

            let handle = server::stop_on_signals()?;
            on_ready(&dashboard);
            server::serve_http(gateway, listener, handle, None).await
        })
    }

    /// Serves on a Unix socket until `wait_for_end` returns.
    pub fn serve_on_socket(
        self,
        listener: UnixListener,
        wait_for_end: impl FnOnce(),
    ) -> Result<(), Error> {
        let runtime = server::runtime()?;
        let entered = runtime.enter();
        listener.set_nonblocking(true)?;
        let listener = tokio::net::UnixListener::from_std(listener)?;
        let app = server::app(self.gateway(None, None, Box::new(|| {})));
        runtime.spawn(axum::serve(listener, app).into_future());
        drop(entered);

        wait_for_end();
        runtime.shutdown_background();
        Ok(())
    }

    fn gateway(
        self,
        proxy: Option<Proxy>,
        token: Option<String>,
        on_submitted: Box<dyn Fn() + Send + Sync>,
    ) -> Arc<Gateway> {
        let cluster = self.connection.cluster().clone();
        let config = Config::personal(cluster.dir.clone(), self.upload_dir, proxy);
        let person = Person {
            caller: self.caller,
            token,
            on_submitted,
        };
        Arc::new(Gateway::new(&config, cluster, Some(person)))
    }
}
