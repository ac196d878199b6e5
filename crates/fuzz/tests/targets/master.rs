//! A single master that receives any message, with a disk that may be slow or full.

use std::collections::VecDeque;

use fuzz::{Plan, sample};
use master::CoreConfig;
use master::core::{Action, Core, Event, Recovered, Ticket};
use wire::{Duration, Instant, PeerId, Role, WallTime};

use crate::{assert_valid, for_each_plan};

const PEERS: [PeerId; 4] = [PeerId(1), PeerId(2), PeerId(3), PeerId(4)];
const ROLES: [Role; 6] = [
    Role::Master,
    Role::LoadBalancer,
    Role::Worker,
    Role::Storage,
    Role::Gateway,
    Role::Client,
];

/// A pending write.
enum Unwritten {
    Log(Ticket),
    Snapshot(Ticket),
}

struct SingleMaster {
    core: Core,
    now: Instant,
    unwritten: VecDeque<Unwritten>,
}

impl SingleMaster {
    fn new() -> Self {
        let mut config = CoreConfig::new(sample::MASTER, sample::BOOT, sample::RECEIPT_KEY);
        config.timings.results_interval_ms = Duration::ZERO;
        config.timings.snapshot_entries = 5;
        config.limits.backlog_max = 8;
        config.genesis = Some(sample::genesis());
        let now = Instant(1_000_000);
        let core = Core::new(config, Recovered::default(), now).expect("an empty disk is valid");
        let mut master = Self {
            core,
            now,
            unwritten: VecDeque::new(),
        };
        master.step(Event::Tick);
        while master.write_one() {
            master.step(Event::Tick);
        }
        assert!(master.core.is_ready());
        assert_eq!(
            master.core.state().cluster(),
            sample::CLUSTER,
            "the samples are signed for this cluster"
        );
        master
    }

    fn step(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        self.core.step(
            event,
            self.now,
            WallTime(sample::WALL + self.now.0),
            &mut actions,
        );
        self.core.check_invariants(&mut None);
        for action in actions {
            match action {
                Action::Send { frame, .. } => assert_valid(&frame),
                Action::Persist(persist) => {
                    self.unwritten.push_back(Unwritten::Log(persist.ticket))
                }
                Action::SaveSnapshot { ticket, .. } => {
                    self.unwritten.push_back(Unwritten::Snapshot(ticket))
                }
                Action::Halt { why } => panic!("a single master halted: {why}"),
                _ => {}
            }
        }
    }

    fn open_with(&mut self, opening: &[Vec<u8>]) {
        for frame in opening {
            self.step(Event::Received {
                from: PEERS[0],
                role: None,
                key: sample::KEYS[0],
                frame,
            });
            self.step(Event::Tick);
            while self.write_one() {
                self.step(Event::Tick);
            }
        }
        assert_eq!(
            self.core.state().jobs_live.len(),
            4,
            "two jobs and two copies"
        );
    }

    /// Completes the oldest write. Returns false if there is none.
    fn write_one(&mut self) -> bool {
        match self.unwritten.pop_front() {
            Some(Unwritten::Log(ticket)) => self.step(Event::Persisted { ticket }),
            Some(Unwritten::Snapshot(ticket)) => self.step(Event::SnapshotSaved { ticket }),
            None => return false,
        }
        true
    }
}

#[test]
fn a_master_survives_any_message() {
    let samples = sample::frames();
    let opening = sample::master_opening();

    for_each_plan!(600, |plan: &mut Plan<'_>| {
        let mut master = SingleMaster::new();
        if !plan.one_in(4) {
            master.open_with(&opening);
        }

        while !plan.is_over() {
            match plan.byte() % 16 {
                0 | 1 => {
                    master.now.0 += plan.number().min(6_000_000);
                    master.step(Event::Tick);
                }
                2..5 => {
                    while master.write_one() {}
                    master.step(Event::Tick);
                }
                5 => drop(master.write_one()),
                6 => match plan.byte() % 4 {
                    0 => master.step(Event::PeerGone {
                        peer: *plan.pick(&PEERS),
                    }),
                    1 => master.step(Event::DiskFull),
                    _ => master.step(Event::DiskLow {
                        is_low: plan.one_in(2),
                    }),
                },
                _ => {
                    let frame = plan.frame(&samples);
                    let from = *plan.pick(&PEERS);
                    let role = (!plan.one_in(2)).then(|| *plan.pick(&ROLES));
                    let key = if plan.one_in(2) {
                        sample::KEYS[0]
                    } else {
                        *plan.pick(&sample::KEYS)
                    };
                    master.step(Event::Received {
                        from,
                        role,
                        key,
                        frame: &frame,
                    });
                }
            }
        }

        // The master must still work.
        while master.write_one() {
            master.step(Event::Tick);
        }
        assert!(master.core.is_ready());
    });
}
