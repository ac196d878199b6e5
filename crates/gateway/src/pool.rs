//! Connections to the cluster for asynchronous handlers. A `Connection` blocks, so each runs on its
//! own thread.
//!
//! Short queries share a fixed number of connections; if too many are waiting, the client gets an
//! error and should retry. Queries that also read from storage use separate connections, so that
//! unresponsive storage never delays others, such as token checks. Long operations, such as file
//! transfers, get a new connection.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::body::{Body, Bytes};
use client::{Cluster, Connection};
use ledger::Name;
use node::channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use crate::events::Feed;
use crate::problem::Problem;
use crate::token::{AccessToken, TokenOwner};

/// Maximum number of tokens whose connections are kept open.
const TOKENS_MAX: usize = 64;
/// Maximum number of tokens per account whose connections are kept open. Operators are exempt.
const TOKENS_PER_ACCOUNT_MAX: usize = 4;
/// Maximum number of queries that wait for each kind of shared connection.
const QUEUE_MAX: usize = 256;
/// Concurrency limits. The tokens of an account share its transfers and event streams, because it
/// can create many tokens.
struct TokenLimits {
    /// Number of shared connections of each kind, for one token.
    connections: usize,
    /// Maximum number of concurrent transfers, each of which has its own connection.
    transfers: usize,
    event_streams: usize,
}
const OPERATORS: TokenLimits = TokenLimits {
    connections: 8,
    transfers: 64,
    event_streams: 256,
};
const OTHERS: TokenLimits = TokenLimits {
    connections: 2,
    transfers: 16,
    event_streams: 32,
};
/// Maximum number of response pieces buffered for a client.
const PIECES_MAX: usize = 8;
const PIECE_SIZE: usize = 256 << 10;
/// A client that reads nothing for this long is disconnected.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the masters' answer to a read.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the masters' answer to a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for storage. This leaves time to try a second node, which happens after 3 s.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(5);

type QueuedQuery = Box<dyn FnOnce(&mut Connection) + Send>;

#[derive(Clone)]
pub struct Pool {
    cluster: Arc<Cluster>,
    /// For short queries that need only the masters.
    pub masters: SharedConnections,
    /// For short queries that also read from storage.
    pub storage: SharedConnections,
    limits: &'static TokenLimits,
    transfers: Arc<Semaphore>,
    event_streams: Arc<Semaphore>,
    pub feed: Feed,
    runtime: Handle,
}

impl Pool {
    pub fn open(cluster: Cluster) -> Self {
        Self::with_limits(cluster, &OPERATORS)
    }

    fn with_limits(cluster: Cluster, limits: &'static TokenLimits) -> Self {
        let cluster = Arc::new(cluster);
        Self {
            masters: SharedConnections::start(&cluster, limits.connections, CHANGE_TIMEOUT),
            storage: SharedConnections::start(&cluster, limits.connections, STORAGE_TIMEOUT),
            limits,
            transfers: Arc::new(Semaphore::new(limits.transfers)),
            event_streams: Arc::new(Semaphore::new(limits.event_streams)),
            feed: Feed::new(cluster.clone()),
            runtime: Handle::current(),
            cluster,
        }
    }

    /// Runs a query that may take long, on a connection of its own.
    pub async fn transfer<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Connection) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let permit = self.permit()?;
        let cluster = self.cluster.clone();
        let (sender, answer) = oneshot::channel();
        thread::spawn(move || {
            let connection = Connection::open((*cluster).clone()).map_err(Problem::from);
            let _ = sender.send(connection.and_then(|mut connection| query(&mut connection)));
            drop(permit);
        });
        answered(answer).await
    }

    /// Returns a body that `write` produces, on a connection of its own, as fast as the client
    /// accepts it.
    pub fn stream(
        &self,
        write: impl FnOnce(&mut Connection, &mut dyn Write) -> Result<(), Problem> + Send + 'static,
    ) -> Result<Body, Problem> {
        let permit = self.permit()?;
        let (sender, pieces) = mpsc::channel(PIECES_MAX);
        let cluster = self.cluster.clone();
        let runtime = self.runtime.clone();
        thread::spawn(move || {
            let mut writer = BodyWriter {
                sender,
                piece: Vec::new(),
                runtime,
            };
            let written = Connection::open((*cluster).clone())
                .map_err(Problem::from)
                .and_then(|mut connection| {
                    write(&mut connection, &mut writer)?;
                    writer
                        .flush()
                        .map_err(|error| Problem::internal(error.to_string()))
                });
            if let Err(problem) = written {
                // The status has been sent, so only an incomplete body can signal the error.
                let _ = writer.send(Err(io::Error::other(format!("{problem:?}"))));
            }
            drop(permit);
        });
        Ok(Body::from_stream(ReceiverStream::new(pieces)))
    }

    /// Returns true while a transfer or an event stream is open.
    fn is_busy(&self) -> bool {
        self.transfers.available_permits() < self.limits.transfers
            || self.event_streams.available_permits() < self.limits.event_streams
    }

    fn permit(&self) -> Result<OwnedSemaphorePermit, Problem> {
        self.transfers
            .clone()
            .try_acquire_owned()
            .map_err(|_| Problem::busy("too many transfers"))
    }

    /// Returns a permit that must be held while an event stream is open.
    pub fn event_stream(&self) -> Result<OwnedSemaphorePermit, Problem> {
        self.event_streams
            .clone()
            .try_acquire_owned()
            .map_err(|_| Problem::busy("too many event streams"))
    }
}

/// One pool per token. Its connections act for the token's owner, and the masters and storage nodes
/// authorize them like any other client. The gateway itself has no access to the data of accounts.
pub struct TokenPools {
    cluster: Cluster,
    pools: Mutex<BTreeMap<(Name, AccessToken), Pool>>,
}

impl TokenPools {
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            pools: Mutex::default(),
        }
    }

    pub fn of(&self, caller: &TokenOwner) -> Pool {
        let mut pools = self.pools.lock();
        let key = (caller.account, caller.token);
        if let Some(pool) = pools.get(&key) {
            return pool.clone();
        }
        if pools.len() >= TOKENS_MAX {
            pools.retain(|_, pool| pool.is_busy());
        }

        let limits = if caller.is_operator {
            &OPERATORS
        } else {
            &OTHERS
        };
        let mut pool = Pool::with_limits(self.cluster.with_token(caller.token.0), limits);

        let keys = pools.keys().copied();
        let of_account: Vec<_> = keys
            .filter(|(account, _)| *account == caller.account)
            .collect();
        if let Some(other) = of_account.first() {
            pool.transfers = pools[other].transfers.clone();
            pool.event_streams = pools[other].event_streams.clone();
            // Open requests with the evicted token continue, and its next request gets new
            // connections.
            if of_account.len() >= TOKENS_PER_ACCOUNT_MAX && !caller.is_operator {
                pools.remove(other);
            }
        }

        pools.insert(key, pool.clone());
        pool
    }
}

/// Fails if the query was dropped, because there was no connection or its thread panicked.
async fn answered<T>(answer: oneshot::Receiver<Result<T, Problem>>) -> Result<T, Problem> {
    answer.await.unwrap_or_else(|_| {
        Err(Problem::internal(
            "internal error; the gateway's log has the cause",
        ))
    })
}

/// A queue of queries, served by several connections with one thread each.
#[derive(Clone)]
pub struct SharedConnections(Sender<QueuedQuery>);

impl SharedConnections {
    fn start(cluster: &Arc<Cluster>, connections: usize, timeout: Duration) -> Self {
        let (sender, queue) = bounded(QUEUE_MAX);
        for _ in 0..connections {
            let cluster = cluster.clone();
            let queue = queue.clone();
            thread::spawn(move || run_queries(&cluster, &queue, timeout));
        }
        Self(sender)
    }

    pub async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Connection) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let (sender, answer) = oneshot::channel();
        let query = move |connection: &mut Connection| drop(sender.send(query(connection)));
        self.0
            .try_send(Box::new(query))
            .map_err(|_| Problem::busy("too many requests"))?;
        answered(answer).await
    }
}

fn run_queries(cluster: &Cluster, queue: &Receiver<QueuedQuery>, timeout: Duration) {
    let mut connection = None;
    for query in queue {
        if connection.is_none() {
            connection = Connection::open(cluster.clone())
                .inspect_err(|error| tracing::error!("{error}"))
                .ok();
            if let Some(connection) = &mut connection {
                connection.timeout = timeout;
                connection.query_timeout = READ_TIMEOUT;
            }
        }
        // Without a connection the query is dropped, and its caller gets an error.
        let Some(connection) = &mut connection else {
            continue;
        };
        query(connection);
    }
}

/// Splits written bytes into pieces of a response body. Blocks while the client is slow.
struct BodyWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    piece: Vec<u8>,
    runtime: Handle,
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.piece.extend(bytes);
        if self.piece.len() >= PIECE_SIZE {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    /// Fails if the client has disconnected, even if there is nothing to send.
    fn flush(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return if self.sender.is_closed() {
                Err(io::ErrorKind::BrokenPipe.into())
            } else {
                Ok(())
            };
        }
        let piece = Bytes::from(std::mem::take(&mut self.piece));
        self.send(Ok(piece))
    }
}

impl BodyWriter {
    fn send(&self, piece: io::Result<Bytes>) -> io::Result<()> {
        // A timeout can only be created within the runtime, hence the async block.
        let sent = self.runtime.block_on(async {
            tokio::time::timeout(CLIENT_TIMEOUT, self.sender.send(piece)).await
        });
        let gone = || io::Error::from(io::ErrorKind::BrokenPipe);
        sent.map_err(|_| gone())?.map_err(|_| gone())
    }
}
