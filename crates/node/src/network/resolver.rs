//! Resolves host names on threads of their own.
//!
//! libzmq would resolve a name in its only I/O thread, so a DNS server that does not answer would
//! stall every connection of the process. Therefore libzmq gets only numeric addresses.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};

use crate::system::bell::Bell;
use crate::system::channel::{Receiver, Sender, unbounded};

/// A host name, and its addresses.
pub(crate) type NameLookup = (String, io::Result<Vec<IpAddr>>);

pub(crate) struct Resolver {
    /// Names whose lookup is in progress. Each has one thread, so a slow name delays no other.
    pending: BTreeSet<String>,
    tx: Sender<NameLookup>,
    rx: Receiver<NameLookup>,
    bell: Bell,
}

impl Resolver {
    /// Creates a resolver that rings `bell` whenever a lookup finishes.
    pub(crate) fn new(bell: Bell) -> Self {
        let (tx, rx) = unbounded();
        Self {
            pending: BTreeSet::new(),
            tx,
            rx,
            bell,
        }
    }

    /// Starts a lookup, unless one is already in progress for this name.
    pub(crate) fn start(&mut self, name: &str) {
        if self.pending.contains(name) {
            return;
        }

        let host = name.to_owned();
        let tx = self.tx.clone();
        let bell = self.bell.clone();
        let look_up = move || {
            let addresses = resolve(&host);
            // The endpoint may have been closed meanwhile.
            let _ = tx.send((host, addresses));
            bell.ring();
        };

        match std::thread::Builder::new()
            .name("resolver".into())
            .spawn(look_up)
        {
            Ok(_) => drop(self.pending.insert(name.to_owned())),
            Err(error) => {
                tracing::warn!(name, %error, "cannot start a thread to resolve a host name")
            }
        }
    }

    /// Returns the next lookup that has ended.
    pub(crate) fn next(&mut self) -> Option<NameLookup> {
        let lookup = self.rx.try_recv().ok()?;
        self.pending.remove(&lookup.0);
        Some(lookup)
    }
}

/// Blocks until a name is resolved. Its IPv4 addresses come first.
pub(crate) fn resolve(name: &str) -> io::Result<Vec<IpAddr>> {
    let all: BTreeSet<IpAddr> = (name, 0)
        .to_socket_addrs()?
        .map(|address| address.ip())
        .collect();
    Ok(all.into_iter().collect())
}
