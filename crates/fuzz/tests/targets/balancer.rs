//! A load balancer that receives any message from masters, workers and unknown peers.

use std::sync::atomic::{AtomicBool, Ordering};

use fuzz::plan::{field, set_field};
use fuzz::{Plan, sample};
use loadbalancer::core::{Action, CoreConfig, Event, LoadBalancer, Timings};
use wire::{ClientKey, Instant, Kind, MasterAddress, Message, PeerId};

use crate::{assert_valid, for_each_plan};

const MASTERS: [PeerId; 2] = [PeerId(1), PeerId(2)];
const PEERS: [PeerId; 5] = [PeerId(1), PeerId(2), PeerId(11), PeerId(12), PeerId(13)];

fn master(peer: PeerId) -> MasterAddress {
    MasterAddress {
        endpoint: format!("tcp://127.0.0.1:{}", peer.0),
        key: ClientKey([9; 32]),
    }
}

fn a_load_balancer() -> LoadBalancer {
    let config = CoreConfig {
        generation: 0,
        node: sample::BALANCER,
        boot: sample::BOOT,
        name: "lb1".into(),
        endpoint: "tcp://127.0.0.1:1".into(),
        public_key: ClientKey([9; 32]),
        pid: 100,
        masters: MASTERS.iter().map(|peer| (*peer, master(*peer))).collect(),
        timings: Timings::default(),
    };
    LoadBalancer::new(config, Instant(0))
}

/// Returns the most likely sender.
fn likely_sender(frame: &[u8]) -> PeerId {
    let is_master = |kind: Kind| kind.senders() == [wire::Role::Master];
    match frame.first().copied().and_then(Kind::from_number) {
        Some(kind) if is_master(kind) || kind == Kind::Error => MASTERS[0],
        _ if frame.get(1..17) == Some(&sample::WORKER.0[..]) => PEERS[2],
        _ => PEERS[3],
    }
}

#[test]
fn a_load_balancer_survives_any_message() {
    let samples = sample::frames();
    let opening = &*sample::balancer_opening().leak();
    let has_reserved = AtomicBool::new(false);

    for_each_plan!(4_000, |plan: &mut Plan<'_>| {
        plan.open_with(opening);
        let mut load_balancer = a_load_balancer();
        let mut now = Instant(0);
        let mut actions = Vec::new();
        load_balancer.step(Event::Tick, now, &mut actions);

        // Values that the next answer should contain: a request number, and the log index of the
        // last watch.
        let mut requests = vec![1];
        let mut after = 0;
        while !plan.is_over() {
            let mut frame = plan.frame(&samples);
            let from = if plan.one_in(16) {
                *plan.pick(&PEERS)
            } else {
                likely_sender(&frame)
            };
            if frame.first() != Some(&(Kind::NodeWelcome as u8)) && !plan.one_in(4) {
                set_field(&mut frame, "request", *plan.pick(&requests));
                if frame.first() == Some(&(Kind::WatchBatch as u8)) {
                    set_field(&mut frame, "request", requests[0]);
                    set_field(&mut frame, "after", after);
                    set_field(&mut frame, "index", after + 1);
                }
            }

            let event = match plan.byte() % 16 {
                0 => Event::PeerGone {
                    peer: *plan.pick(&PEERS),
                },
                1..6 => {
                    now.0 += plan.number().min(6_000_000);
                    Event::Tick
                }
                _ => Event::Received {
                    from,
                    frame: &frame,
                },
            };
            load_balancer.step(event, now, &mut actions);
            if plan.one_in(3) {
                load_balancer.step(Event::Tick, now, &mut actions);
            }
            load_balancer.check_invariants();

            for action in std::mem::take(&mut actions) {
                let frame = match action {
                    Action::Send { frame, .. } => frame,
                    Action::Connect { address } => {
                        let peer = MASTERS[1];
                        load_balancer.step(
                            Event::Connecting {
                                peer,
                                address: &address,
                            },
                            now,
                            &mut actions,
                        );
                        continue;
                    }
                    Action::Disconnect { .. } | Action::Remember { .. } | Action::Note(_) => {
                        continue;
                    }
                };

                assert_valid(&frame);
                if let Ok(Message::WorkerRequest(request, _)) = Message::decode(&frame) {
                    has_reserved.fetch_or(request.job_uuid == sample::RESERVED, Ordering::Relaxed);
                }
                requests.extend(field(&frame, "request"));
                if frame[0] == Kind::Watch as u8 {
                    after = field(&frame, "after").unwrap_or(0);
                    requests = field(&frame, "request").into_iter().collect();
                }
            }
        }
    });

    assert!(
        has_reserved.into_inner(),
        "the opening did not lead to a busy state"
    );
}
