//! The simulated shell of a load balancer, which has no durable state.

use loadbalancer::core::{Action, CoreConfig, Event, LoadBalancer, Timings};
use wire::{Duration, PeerId};

use crate::context::{SimSettings, TurnContext};
use crate::network;

#[derive(Debug)]
pub struct LoadBalancerShell {
    pub core: LoadBalancer,
    /// Decisions for the trace.
    pub notes: Vec<String>,
}

impl LoadBalancerShell {
    pub fn start(identity: &SimSettings, context: &TurnContext<'_>) -> Self {
        let mut timings = Timings::default();
        if identity.is_random {
            // A job that only a broken worker can run must still end within the simulation.
            timings.pause_max = Duration::from_millis(100);
        }
        let config = CoreConfig {
            generation: identity.generation,
            node: identity.node,
            boot: identity.boot,
            name: identity.name.clone(),
            endpoint: network::endpoint(identity.host),
            public_key: identity.key,
            pid: 1,
            masters: identity
                .masters
                .iter()
                .map(|host| crate::context::master(*host))
                .collect(),
            timings,
        };
        Self {
            core: LoadBalancer::new(config, context.now),
            notes: Vec::new(),
        }
    }

    pub fn receive(&mut self, from: PeerId, frames: &[Vec<u8>], context: &mut TurnContext<'_>) {
        let Some(frame) = frames.first() else { return };
        self.step(Event::Received { from, frame }, context);
    }

    pub fn peer_gone(&mut self, peer: PeerId, context: &mut TurnContext<'_>) {
        self.step(Event::PeerGone { peer }, context);
    }

    pub fn tick(&mut self, context: &mut TurnContext<'_>) {
        self.step(Event::Tick, context);
    }

    fn step(&mut self, event: Event<'_>, context: &mut TurnContext<'_>) {
        let mut actions = Vec::new();
        self.core.step(event, context.now, &mut actions);
        for action in actions {
            match action {
                Action::Send { to, frame } => context.send(to, frame),
                Action::Connect { address } => {
                    let peer = crate::context::connect(&address);
                    self.step(
                        Event::Connecting {
                            peer,
                            address: &address,
                        },
                        context,
                    );
                }
                Action::Disconnect { .. } => {}
                Action::Remember { contacts } => context.generation = Some(contacts.generation),
                Action::Note(note) => context.note(&mut self.notes, || note),
            }
        }
    }
}
