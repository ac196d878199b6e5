//! A worker that receives any message from load balancers and masters, and whose actions may have
//! any outcome.

use fuzz::plan::{field, set_field};
use fuzz::{Plan, sample};
use wire::result::Bundle;
use wire::{ClientKey, Instant, Kind, MasterAddress, NodeId, PeerId, Role, WallTime};
use worker::core::{
    Action, CoreConfig, Disturbance, Event, Parcel, RunEnd, ServerAddress, Usage, Worker,
};
use worker::core::{DiskResource, DiskUsage, StartTrouble};

use crate::{assert_valid, for_each_plan};

const MASTER: PeerId = PeerId(1);
const BALANCERS: [PeerId; 2] = [PeerId(11), PeerId(12)];
const PEERS: [PeerId; 4] = [MASTER, BALANCERS[0], BALANCERS[1], PeerId(30)];

fn server(endpoint: &str) -> ServerAddress {
    ServerAddress {
        endpoint: endpoint.into(),
        key: None,
    }
}

fn a_worker(node: NodeId) -> Worker {
    let mut settings = CoreConfig::new(node, sample::BOOT, 2);
    let address = MasterAddress {
        endpoint: "master".into(),
        key: ClientKey([1; 32]),
    };
    settings.masters = vec![(MASTER, address)];
    settings.load_balancers = vec![server("lb1"), server("lb2")];
    let mut worker = Worker::new(settings, Instant(0));
    let mut actions = Vec::new();
    worker.step(
        Event::Tick {
            at: WallTime(sample::WALL),
        },
        Instant(0),
        &mut actions,
    );
    for (peer, endpoint) in BALANCERS.into_iter().zip(["lb1", "lb2"]) {
        worker.step(
            Event::Connected { peer, endpoint },
            Instant(0),
            &mut actions,
        );
    }
    worker
}

/// Returns the most likely sender.
fn likely_sender(frame: &[u8]) -> PeerId {
    match frame.first().copied().and_then(Kind::from_number) {
        Some(kind) if kind.senders() == [Role::LoadBalancer] => BALANCERS[0],
        _ => MASTER,
    }
}

/// Completes an action with one of its possible results. Does nothing for actions that have no
/// result.
fn perform(
    worker: &mut Worker,
    order: &Action,
    plan: &mut Plan<'_>,
    now: Instant,
    actions: &mut Vec<Action>,
) {
    let file = sample::stored_file(b"outputs");
    let bundle = Bundle {
        file: file.file,
        stdout_length: 7,
        ..Bundle::default()
    };

    let parcel;
    let event = match *order {
        Action::Stage { job } if plan.one_in(5) => Event::StageFailed {
            job,
            is_temporary: plan.one_in(3),
        },
        Action::Stage { job } => Event::Staged { job },
        Action::Start { run, .. } | Action::StartAgain { run, .. } if plan.one_in(5) => {
            use StartTrouble::{EngineAway, NoMount, NoResources, SlotNotReady};
            let trouble = *plan.pick(&[NoResources, EngineAway, NoMount, SlotNotReady]);
            Event::StartFailed {
                run,
                trouble,
                at: WallTime(sample::WALL),
            }
        }
        Action::Start { run, .. } | Action::StartAgain { run, .. } => {
            let usage = Usage {
                duration_us: plan.number(),
                cpu_us: plan.number(),
                max_rss_kib: plan.number(),
            };
            let end = match plan.byte() % 6 {
                0 => RunEnd::Code(plan.byte()),
                1 => RunEnd::Signal(9),
                2 => RunEnd::OutOfMemory,
                3 => RunEnd::NotStarted { exit_code: 127 },
                _ => RunEnd::Code(0),
            };
            Event::Exited {
                run,
                end,
                usage,
                at: WallTime(sample::WALL),
            }
        }
        Action::Collect { run, .. } if plan.one_in(9) => Event::CleanFailed {
            run,
            is_kept: plan.one_in(2),
        },
        Action::Clean { run, is_kept, .. } => Event::Collected { run, is_kept },
        Action::Collect { run, .. } => Event::Collected {
            run,
            is_kept: plan.one_in(2),
        },
        Action::Upload { run, .. } => {
            let is_refused = plan.one_in(5);
            parcel = Parcel {
                run,
                bundle: (!is_refused).then_some(bundle),
                is_refused,
            };
            let file = (!is_refused).then_some(&file);
            Event::Uploaded {
                references: &[],
                contents: None,
                file,
                parcels: std::slice::from_ref(&parcel),
            }
        }
        _ => return,
    };

    worker.step(event, now, actions);
}

/// Reports a change of the disk, or the disturbance of a run.
fn disturb(worker: &mut Worker, plan: &mut Plan<'_>, now: Instant, actions: &mut Vec<Action>) {
    match plan.byte() % 3 {
        0 => worker.step(
            Event::DiskLow {
                is_low: plan.one_in(2),
            },
            now,
            actions,
        ),
        1 => {
            let usage = DiskUsage {
                resource: DiskResource::Bytes,
                free: plan.number(),
                free_min: plan.number(),
                outbox: plan.number(),
                runs: [(u64::from(plan.byte() % 8), plan.number())].into(),
            };
            worker.step(Event::DiskMeasured { usage: &usage }, now, actions);
        }
        _ => worker.step(
            Event::Disturbed {
                run: u64::from(plan.byte() % 8),
                by: Disturbance::Temporary,
            },
            now,
            actions,
        ),
    }
}

#[test]
fn a_worker_survives_any_message() {
    let samples = sample::frames();
    let opening = &*sample::worker_opening().leak();

    for_each_plan!(5_000, |plan: &mut Plan<'_>| {
        plan.open_with(opening);
        let mut worker = a_worker(sample::WORKER);
        let mut now = Instant(0);
        let mut actions = Vec::new();
        let mut ordered = Vec::new();
        let mut requests = vec![1];
        let mut batches = vec![1];

        while !plan.is_over() {
            match plan.byte() % 16 {
                0..3 => {
                    now.0 += plan.number().min(6_000_000);
                    worker.step(
                        Event::Tick {
                            at: WallTime(sample::WALL + now.0),
                        },
                        now,
                        &mut actions,
                    );
                }
                3..8 if !ordered.is_empty() => {
                    let order = ordered.remove(plan.below(ordered.len()));
                    perform(&mut worker, &order, plan, now, &mut actions);
                }
                8 => disturb(&mut worker, plan, now, &mut actions),
                _ => {
                    let mut frame = plan.frame(&samples);
                    if frame.first() != Some(&(wire::Kind::NodeWelcome as u8)) && !plan.one_in(4) {
                        set_field(&mut frame, "request", *plan.pick(&requests));
                        set_field(&mut frame, "batch", *plan.pick(&batches));
                    }
                    let from = if plan.one_in(16) {
                        *plan.pick(&PEERS)
                    } else {
                        likely_sender(&frame)
                    };
                    worker.step(
                        Event::Received {
                            from,
                            frame: &frame,
                        },
                        now,
                        &mut actions,
                    );
                }
            }
            worker.check_invariants();

            for action in actions.drain(..) {
                match action {
                    Action::Send { frame, .. } => {
                        assert_valid(&frame);
                        requests.extend(field(&frame, "request"));
                        batches.extend(field(&frame, "batch").filter(|batch| *batch > 0));
                    }
                    order => ordered.push(order),
                }
            }
        }
    });
}
