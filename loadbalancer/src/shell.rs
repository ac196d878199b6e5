//! Runs a load balancer: delivers messages to the core, and performs its actions.

use std::error::Error;

use node::metrics::{About, Exporter};
use node::{
    Announcer, Bind, Certificate, Clock, Endpoint, EndpointConfig, NodeIdentity, PeerClass, signal,
};
use wire::{Duration, Instant, Role};

use crate::config::Config;
use crate::core::{self, Action, Event, LoadBalancer};

mod metrics;

/// Maximum number of messages that are processed before the next tick. Dispatch runs once per tick,
/// for all of them together.
const EVENTS_PER_TURN_MAX: usize = 256;
/// Time to send the last messages before the process exits.
const LINGER: Duration = Duration::from_millis(200);

/// Runs until SIGTERM or SIGINT. Prints `ready: CONTROL`, with the address of the control socket,
/// when workers can connect.
pub fn run(config: &Config) -> Result<(), Box<dyn Error>> {
    if config.masters.is_empty() {
        return Err("no masters: add [[masters]] to the settings or set ZG_MASTERS".into());
    }

    let identity = NodeIdentity::open(&config.dir, config.node)?;
    let certificate = Certificate::load(&config.certificate)?;
    let public_key = certificate.public;
    let mut endpoint = Endpoint::open(EndpointConfig {
        binds: vec![Bind {
            address: config.bind.clone(),
            class: PeerClass::Control,
        }],
        address: config.address.clone(),
        certificates_dir: config.certificates_dir.clone(),
        ..EndpointConfig::new(identity.node, identity.boot, certificate)
    })?;
    let stop = signal::Stop::install(&endpoint.bell());
    let masters = endpoint.connect_masters(&config.masters, &config.dir)?;

    let about = About {
        role: Role::LoadBalancer,
        name: config.name.clone(),
        dir: config.dir.clone(),
    };
    let exporter = Exporter::start(config.metrics, about, endpoint.bell())?;

    let announcer = Announcer::new(
        config.address.as_deref(),
        config.masters.iter().map(|master| &*master.endpoint),
    );
    let control = announcer.endpoint(config.endpoint.as_deref(), &endpoint.bound()[0]);
    tracing::info!(node = %identity.node, boot = ?identity.boot, dir = %config.dir.display(), "load balancer is up");
    println!("ready: {control}");

    let core_config = core::CoreConfig {
        node: identity.node,
        boot: identity.boot,
        name: config.name.clone(),
        endpoint: control,
        public_key,
        pid: std::process::id(),
        masters,
        generation: endpoint.generation(),
        timings: config.timings,
    };
    serve(core_config, &mut endpoint, &exporter, &stop)?;

    tracing::info!("load balancer stopped");
    endpoint.close(LINGER);
    Ok(())
}

/// Runs the core until a stop is requested, or until this node must leave the cluster or start
/// afresh.
fn serve(
    core_config: core::CoreConfig,
    endpoint: &mut Endpoint,
    exporter: &Exporter,
    stop: &signal::Stop,
) -> Result<(), Box<dyn Error>> {
    let clock = Clock::new();
    let mut load_balancer = LoadBalancer::new(core_config, clock.now());
    let mut messages = Vec::new();
    let mut actions = Vec::new();
    let mut due = Vec::new();

    while !stop.requested() {
        endpoint.wait(load_balancer.next_deadline());
        let now = clock.now();

        endpoint.drain(EVENTS_PER_TURN_MAX, &mut |from, _, frames| {
            messages.extend(frames.into_iter().next().map(|frame| (from, frame)))
        });
        for (from, frame) in messages.drain(..) {
            load_balancer.step(
                Event::Received {
                    from,
                    frame: &frame,
                },
                now,
                &mut actions,
            );
        }
        load_balancer.step(Event::Tick, now, &mut actions);

        while !actions.is_empty() {
            std::mem::swap(&mut actions, &mut due);
            for action in due.drain(..) {
                perform(endpoint, action, &mut load_balancer, now, &mut actions);
            }
        }

        endpoint.check_membership(load_balancer.master_link())?;
        exporter.publish(|to| {
            metrics::report(&load_balancer, to);
            endpoint.traffic().write_metrics(to);
        });
    }
    Ok(())
}

/// Performs an action, and reports its result to the core.
fn perform(
    endpoint: &mut Endpoint,
    action: Action,
    core: &mut LoadBalancer,
    now: Instant,
    actions: &mut Vec<Action>,
) {
    match action {
        Action::Send { to, frame } => match endpoint.send(to, frame) {
            Ok(()) => {}
            Err(node::SendError::Unreachable) => {
                core.step(Event::PeerGone { peer: to }, now, actions)
            }
            // The core repeats important messages until they are answered.
            Err(node::SendError::Full) => {
                tracing::debug!(?to, "dropped a message: the peer's queue is full")
            }
        },
        Action::Connect { address } => {
            if let Some(peer) = endpoint.connect_master(&address) {
                core.step(
                    Event::Connecting {
                        peer,
                        address: &address,
                    },
                    now,
                    actions,
                );
            }
        }
        Action::Disconnect { peer } => endpoint.disconnect(peer),
        Action::Remember { contacts } => endpoint.remember(&contacts),
        Action::Note(note) => tracing::info!("{note}"),
    }
}
