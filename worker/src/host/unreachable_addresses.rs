//! A thread that detects which of the cluster's addresses this worker cannot reach.
//!
//! ZeroMQ retries a connection silently, and a worker connects to storage only when it needs a
//! file. Without this thread, a worker behind a firewall would look healthy.

use std::time::Duration;
use std::{io, thread};

use node::Via;
use node::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use node::reachability::{Dialed, dial, host_and_port};
use wire::capability_report::Unreachable;

use crate::core::NeededEndpoint;

/// Time between two rounds while all addresses are reachable.
const INTERVAL: Duration = Duration::from_secs(60);
/// Time between two rounds while any address is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Pause before an address that has failed is dialed again. Its node may just be restarting.
const SECOND_TRY_DELAY: Duration = Duration::from_secs(1);

/// The main loop's handle to the thread, which exits when this is dropped.
pub(crate) struct Dialer {
    needed: Vec<NeededEndpoint>,
    orders: Sender<Vec<NeededEndpoint>>,
    reports: Receiver<Vec<Unreachable>>,
}

impl Dialer {
    pub(crate) fn start(via: Via) -> io::Result<Self> {
        let (orders, orders_rx) = unbounded();
        let (reports_tx, reports) = unbounded();
        thread::Builder::new()
            .name("dialer".into())
            .spawn(move || run(&orders_rx, &reports_tx, &via))?;

        Ok(Self {
            needed: Vec::new(),
            orders,
            reports,
        })
    }

    /// Sets the endpoints to dial. Returns the unreachable ones if they have changed.
    pub(crate) fn change(&mut self, needed: &[NeededEndpoint]) -> Option<Vec<Unreachable>> {
        if self.needed != needed {
            self.needed = needed.to_vec();
            self.dial_now();
        }
        self.reports.try_iter().last()
    }

    /// Starts the next round without waiting for its time.
    pub(crate) fn dial_now(&self) {
        let _ = self.orders.send(self.needed.clone());
    }
}

fn run(orders: &Receiver<Vec<NeededEndpoint>>, reports: &Sender<Vec<Unreachable>>, via: &Via) {
    let Ok(mut needed) = orders.recv() else {
        return;
    };

    let mut reported: Option<Vec<Unreachable>> = None;
    loop {
        needed = orders.try_iter().last().unwrap_or(needed);
        let unreachable = dial_all(&needed, via);
        let pause = if unreachable.is_empty() {
            INTERVAL
        } else {
            RETRY_INTERVAL
        };

        if reported.as_ref() != Some(&unreachable) {
            log_changes(&needed, &reported.unwrap_or_default(), &unreachable);
            let _ = reports.send(unreachable.clone());
            reported = Some(unreachable);
        }

        match orders.recv_timeout(pause) {
            Ok(newer) => needed = newer,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Dials all endpoints at the same time, because a firewall may drop packets silently.
fn dial_all(needed: &[NeededEndpoint], via: &Via) -> Vec<Unreachable> {
    thread::scope(|scope| {
        let threads: Vec<_> = needed
            .iter()
            .flat_map(|needed| {
                thread::Builder::new().spawn_scoped(scope, || dial_twice(needed, via))
            })
            .collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().expect("no thread panics"))
            .collect()
    })
}

fn dial_twice(needed: &NeededEndpoint, via: &Via) -> Option<Unreachable> {
    let address = host_and_port(&needed.endpoint)?;
    if dial(&needed.endpoint, via) == Dialed::Open {
        return None;
    }

    thread::sleep(SECOND_TRY_DELAY);
    let dialed = dial(&needed.endpoint, via);
    (dialed != Dialed::Open).then(|| Unreachable {
        node: needed.node,
        address: address.to_owned(),
        why: dialed.to_string(),
    })
}

fn log_changes(needed: &[NeededEndpoint], before: &[Unreachable], after: &[Unreachable]) {
    for NeededEndpoint {
        role,
        name,
        endpoint,
        ..
    } in needed
    {
        let Some(address) = host_and_port(endpoint) else {
            continue;
        };

        let has_failed = before.iter().any(|it| it.address == address);
        match after.iter().find(|it| it.address == address) {
            Some(Unreachable { why, .. }) if !has_failed => tracing::warn!(
                "cannot reach {role} {name} at {address}: {why}. If it runs, open the port in the \
                 firewall, or set address in its settings.toml"
            ),
            None if has_failed => tracing::info!("{role} {name} at {address} is reachable again"),
            Some(_) | None => {}
        }
    }
}
