//! The ZeroMQ context that all endpoints of a process share, with the thread that authenticates
//! CURVE connections.
//!
//! It is created with the first endpoint and dropped with the last one.

use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::security::zap::{self, Domains};
use crate::system::bell::eventfd;
use crate::transport::error::EndpointError;

/// Earlier releases have vulnerabilities that unauthenticated peers can exploit.
const VERSION_MIN: (i32, i32, i32) = (4, 3, 4);

static CURRENT: Mutex<Weak<SharedContext>> = Mutex::new(Weak::new());

pub(crate) struct SharedContext {
    pub(crate) context: zmq::Context,
    pub(crate) domains: Domains,
    stop: File,
    handler: Option<JoinHandle<()>>,
}

impl SharedContext {
    /// Returns the context of the process, and creates it if there is none.
    pub(crate) fn open() -> Result<Arc<SharedContext>, EndpointError> {
        let mut current = CURRENT.lock();
        if let Some(context) = current.upgrade() {
            return Ok(context);
        }
        let context = Arc::new(SharedContext::start()?);
        *current = Arc::downgrade(&context);
        Ok(context)
    }

    fn start() -> Result<SharedContext, EndpointError> {
        let version = zmq::version();
        if version < VERSION_MIN {
            return Err(EndpointError::LibraryTooOld {
                found: format!("{}.{}.{}", version.0, version.1, version.2),
            });
        }
        if zmq::has("curve") != Some(true) {
            return Err(EndpointError::LibraryWithoutCurve);
        }
        raise_file_limit();
        tracing::debug!(?version, "libzmq");

        let context = zmq::Context::new();
        let socket = context.socket(zmq::REP)?;
        socket.set_linger(0)?;
        // Bound here, before any socket needs it. The thread only takes it over.
        socket.bind(zap::ENDPOINT)?;
        let domains = Domains::default();
        let stop = File::from(eventfd().map_err(EndpointError::Thread)?);
        let stop_requested = stop.try_clone().map_err(EndpointError::Thread)?;
        let zap_domains = domains.clone();
        let handler = std::thread::Builder::new()
            .name("zap".into())
            .spawn(move || {
                let _guard = AbortOnPanic;
                let stop_requested = OwnedFd::from(stop_requested);
                if let Err(error) = zap::serve(&socket, &stop_requested, &zap_domains) {
                    // Without the handler, no further connection can be authenticated, so the
                    // process must restart.
                    tracing::error!(%error, "the ZAP handler failed");
                    std::process::abort();
                }
            })
            .map_err(EndpointError::Thread)?;
        Ok(SharedContext {
            context,
            domains,
            stop,
            handler: Some(handler),
        })
    }
}

impl Drop for SharedContext {
    fn drop(&mut self) {
        // An eventfd write of 1 cannot fail while its count is 0.
        let _ = self.stop.write_all(&1u64.to_ne_bytes());
        if let Some(handler) = self.handler.take() {
            let _ = handler.join();
        }
    }
}

/// Aborts the process if the thread that holds it panics.
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                thread = std::thread::current().name(),
                "a thread failed: aborting, restart to recover"
            );
            std::process::abort();
        }
    }
}

/// Raises the limit of open files as far as allowed, because libzmq aborts the process when it runs
/// out of descriptors.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            ..limit
        },
    ) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}
