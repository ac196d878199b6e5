//! The real cores of one master, one load balancer and any number of workers, in virtual time and
//! without faults.
//!
//! Unlike the simulator, it checks no invariants and has no storage, so it can simulate weeks of
//! time or 10,000 workers.

use std::collections::{BTreeSet, VecDeque};

use loadbalancer::core::LoadBalancer;
use sim::client::tenants;
use sim::hardware::Hardware;
use wire::job::JobBody;
use wire::{
    AccountId, BootNonce, ChangeAccess, ClientKey, Duration, FixedPart, Instant, JobId,
    MasterAddress, NodeId, PeerId, Record, Role, SubmitJob, ToClient, WallTime,
};
use worker::core::ServerAddress;

use crate::stand_in::StandIn;
use crate::workload::WorkloadJob;

const LATENCY: Duration = Duration::from_micros(200);
const WALL_AT_START_US: u64 = 1_800_000_000_000_000;
/// The same limit as in the load balancer's shell.
const EVENTS_PER_TURN_MAX: usize = 256;

/// Each process has a number, which is also the ID of every connection to it. Workers are numbered
/// after these three.
const MASTER: PeerId = PeerId(1);
const BALANCER: PeerId = PeerId(2);
const CLIENT: PeerId = PeerId(3);
const FIRST_WORKER: u64 = 4;

struct VirtualMessage {
    at: Instant,
    from: PeerId,
    to: PeerId,
    key: ClientKey,
    frame: Vec<u8>,
}

/// The start of a program.
#[derive(Clone, Copy, Debug)]
pub struct ProgramStart {
    /// The index of the program's job among the submitted jobs.
    pub job: usize,
    pub at: Instant,
}

/// The real time that the turns of one core have taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct TurnTimes {
    pub all: Duration,
    pub longest: Duration,
    /// The part of `all` spent in timers, including dispatching.
    pub ticks: Duration,
}

pub struct VirtualCluster {
    pub now: Instant,
    pub balancer: LoadBalancer,
    pub starts: Vec<ProgramStart>,
    pub master_times: TurnTimes,
    pub balancer_times: TurnTimes,
    /// The reasons for which the master has refused requests.
    pub refusals: Vec<String>,
    master: master::core::Core,
    workers: Vec<StandIn>,
    heartbeat_interval: Duration,
    balancer_boots: u32,
    /// Undelivered messages, in the order of arrival.
    letters: VecDeque<VirtualMessage>,
    wakes: BTreeSet<(Instant, PeerId)>,
    /// The entry of each process in `wakes`.
    wake_of: Vec<Option<Instant>>,
    accounts: BTreeSet<AccountId>,
    submitted: usize,
    requests: u64,
}

fn node_of(process: PeerId) -> NodeId {
    NodeId::from_halves(1, process.0)
}

fn key_of(process: PeerId) -> ClientKey {
    let mut key = [0xff; 32];
    key[..8].copy_from_slice(&process.0.to_le_bytes());
    ClientKey(key)
}

fn masters() -> Vec<(PeerId, MasterAddress)> {
    vec![(
        MASTER,
        MasterAddress {
            endpoint: "master".into(),
            key: key_of(MASTER),
        },
    )]
}

fn a_balancer(boots: u32, heartbeat_interval: Duration, now: Instant) -> LoadBalancer {
    let timings = loadbalancer::core::Timings {
        heartbeat_interval: heartbeat_interval / 5,
        grace: heartbeat_interval * 5,
        ..Default::default()
    };
    let config = loadbalancer::core::CoreConfig {
        generation: 0,
        node: node_of(BALANCER),
        boot: BootNonce::new(boots, 0),
        name: "balancer".into(),
        endpoint: "balancer".into(),
        public_key: key_of(BALANCER),
        pid: 0,
        masters: masters(),
        timings,
    };
    LoadBalancer::new(config, now)
}

impl TurnTimes {
    fn add(&mut self, messages: Duration, tick: Duration) {
        self.all += messages + tick;
        self.longest = self.longest.max(messages + tick);
        self.ticks += tick;
    }
}

impl VirtualCluster {
    /// Starts a cluster, and returns when all workers can get chunks. Workers send heartbeats at
    /// this interval, which is 1 s in a real cluster; the other periodic messages and time-outs are
    /// scaled with it.
    pub fn start(hardware: &[Hardware], heartbeat_interval: Duration) -> Self {
        let now = Instant(0);
        let mut config = master::CoreConfig::new(node_of(MASTER), BootNonce::new(1, 0), [7; 32]);
        config.endpoint = "master".into();
        config.public_key = key_of(MASTER);
        config.timings.grace_ms = heartbeat_interval * 5;
        config.timings.load_balancer_silence_ms = heartbeat_interval * 3 / 5;
        config.timings.tick_ms = (heartbeat_interval * 3 / 100).min(Duration::from_secs(1));

        let mut cluster = Self {
            now,
            balancer: a_balancer(1, heartbeat_interval, now),
            starts: Vec::new(),
            master_times: TurnTimes::default(),
            balancer_times: TurnTimes::default(),
            refusals: Vec::new(),
            master: master::core::Core::new(config, Default::default(), now)
                .expect("an empty log is valid"),
            workers: Vec::new(),
            heartbeat_interval,
            balancer_boots: 1,
            letters: VecDeque::new(),
            wakes: BTreeSet::new(),
            wake_of: vec![None; FIRST_WORKER as usize + hardware.len()],
            accounts: BTreeSet::new(),
            submitted: 0,
            requests: 0,
        };

        cluster.set_wake(MASTER, Some(now));
        cluster.set_wake(BALANCER, Some(now));
        cluster.run_until(|cluster| cluster.balancer.epoch().is_some());

        for machine in hardware {
            // Spread the heartbeats over the interval.
            cluster.run_for(heartbeat_interval / hardware.len() as u32);
            cluster.add_worker(machine);
        }
        cluster.run_for(heartbeat_interval * 2);
        assert!(cluster.knows_all_workers(), "the workers have not joined");
        cluster
    }

    fn add_worker(&mut self, machine: &Hardware) {
        let process = PeerId(FIRST_WORKER + self.workers.len() as u64);
        let config = worker::core::CoreConfig {
            name: format!("w{}", self.workers.len() + 1),
            public_key: key_of(process),
            memory: machine.memory,
            offer: machine.offer.clone(),
            masters: masters(),
            load_balancers: vec![ServerAddress {
                endpoint: "balancer".into(),
                key: None,
            }],
            heartbeat_interval: self.heartbeat_interval,
            ..worker::core::CoreConfig::new(node_of(process), BootNonce::new(1, 0), machine.cpus)
        };
        self.workers.push(StandIn::new(config, self.now));
        self.worker_turn(
            process,
            [worker::core::Event::Connected {
                peer: BALANCER,
                endpoint: "balancer",
            }],
        );
    }

    pub fn knows_all_workers(&self) -> bool {
        let mut workers = (FIRST_WORKER..).take(self.workers.len());
        workers.all(|process| self.balancer.credit_of(node_of(PeerId(process))).is_some())
    }

    /// Replaces the load balancer with a new one that has no state.
    pub fn restart_balancer(&mut self) {
        self.balancer_boots += 1;
        self.balancer = a_balancer(self.balancer_boots, self.heartbeat_interval, self.now);
        self.letters.retain(|letter| letter.to != BALANCER);
        self.set_wake(BALANCER, Some(self.now));
    }

    /// Creates the account, unless it exists.
    pub fn add_account(&mut self, account: AccountId) {
        if self.accounts.insert(account) {
            for change in tenants::creation(account) {
                self.requests += 1;
                let fixed = ChangeAccess {
                    request: self.requests,
                    ..ChangeAccess::DEFAULT
                };
                self.send(
                    CLIENT,
                    MASTER,
                    ClientKey::default(),
                    fixed.frame(node_of(CLIENT), &change.to_record()),
                );
                self.run_for(LATENCY * 4);
            }
        }
    }

    /// Submits a job. Its account must exist.
    pub fn submit(&mut self, job: &WorkloadJob) {
        self.requests += 1;
        // A uuid of version 7, whose last bytes are the position of the job.
        let job_uuid = JobId::from_halves(
            (self.wall().0 / 1_000) << 16 | 7 << 12,
            1 << 63 | self.submitted as u64,
        );
        self.submitted += 1;
        let fixed = SubmitJob {
            job_uuid,
            request: self.requests,
            chunk_count: job.chunks,
            ..SubmitJob::DEFAULT
        };
        let frame = fixed.frame(node_of(CLIENT), &JobBody::encode(b"", &[], &job.spec()));
        self.send(CLIENT, MASTER, tenants::key_of(job.account), frame);
    }

    pub fn has_live_jobs(&self) -> bool {
        !self.master.state().jobs_live.is_empty()
    }

    pub fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.next_time() <= end {
            self.step();
        }
        self.now = end;
    }

    pub fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            self.step();
        }
    }

    fn next_time(&self) -> Instant {
        let wake = self.wakes.first().expect("every core has a timer").0;
        self.letters
            .front()
            .map_or(wake, |letter| letter.at.min(wake))
            .max(self.now)
    }

    /// Runs one turn of one process, which handles the next messages addressed to it.
    fn step(&mut self) {
        self.now = self.next_time();
        let now = self.now;
        let arrived = self
            .letters
            .front()
            .filter(|letter| letter.at <= now)
            .map(|letter| letter.to);
        let process =
            arrived.unwrap_or_else(|| self.wakes.first().expect("every core has a timer").1);

        let mut letters = Vec::new();
        while letters.len() < EVENTS_PER_TURN_MAX
            && let Some(letter) = self
                .letters
                .pop_front_if(|letter| letter.at <= now && letter.to == process)
        {
            letters.push(letter);
        }

        match process {
            MASTER => self.master_turn(&letters),
            BALANCER => self.balancer_turn(&letters),
            CLIENT => {
                self.refusals.extend(letters.iter().filter_map(|letter| {
                    match ToClient::decode(&letter.frame) {
                        Ok(ToClient::Error(_, detail)) => Some(wire::bytes_text(detail)),
                        _ => None,
                    }
                }))
            }
            _ => {
                let events = letters.iter().map(|it| worker::core::Event::Received {
                    from: it.from,
                    frame: &it.frame,
                });
                self.worker_turn(process, events);
            }
        }
    }

    fn master_turn(&mut self, letters: &[VirtualMessage]) {
        use master::core::{Action, Event};
        let now = self.now;
        let wall = self.wall();
        let mut actions = Vec::new();
        let messages = crate::time(|| {
            for VirtualMessage {
                from, key, frame, ..
            } in letters
            {
                let role = match *from {
                    BALANCER => Role::LoadBalancer,
                    CLIENT => Role::Client,
                    _ => Role::Worker,
                };
                self.master.step(
                    Event::Received {
                        from: *from,
                        role: Some(role),
                        key: *key,
                        frame,
                    },
                    now,
                    wall,
                    &mut actions,
                );
            }
        });
        let tick = crate::time(|| self.master.step(Event::Tick, now, wall, &mut actions));
        self.master_times.add(messages, tick);

        while !actions.is_empty() {
            for action in std::mem::take(&mut actions) {
                let written = match action {
                    Action::Send { to, frame } => {
                        self.send(MASTER, to, ClientKey::default(), frame);
                        continue;
                    }
                    Action::Persist(persist) => Event::Persisted {
                        ticket: persist.ticket,
                    },
                    Action::SaveSnapshot { ticket, .. } => Event::SnapshotSaved { ticket },
                    _ => continue,
                };
                let applying = crate::time(|| self.master.step(written, now, wall, &mut actions));
                let tick = crate::time(|| self.master.step(Event::Tick, now, wall, &mut actions));
                self.master_times.add(applying, tick);
            }
        }

        self.set_wake(MASTER, self.master.next_deadline());
    }

    fn balancer_turn(&mut self, letters: &[VirtualMessage]) {
        use loadbalancer::core::{Action, Event};
        let now = self.now;
        let mut actions = Vec::new();
        let messages = crate::time(|| {
            for VirtualMessage { from, frame, .. } in letters {
                self.balancer
                    .step(Event::Received { from: *from, frame }, now, &mut actions);
            }
        });
        let tick = crate::time(|| self.balancer.step(Event::Tick, now, &mut actions));
        self.balancer_times.add(messages, tick);
        for action in actions {
            if let Action::Send { to, frame } = action {
                self.send(BALANCER, to, ClientKey::default(), frame);
            }
        }
        self.set_wake(BALANCER, self.balancer.next_deadline());
    }

    fn worker_turn<'a>(
        &mut self,
        process: PeerId,
        events: impl IntoIterator<Item = worker::core::Event<'a>>,
    ) {
        use worker::core::Action;
        let now = self.now;
        let wall = self.wall();
        let mut actions = Vec::new();
        let worker = &mut self.workers[(process.0 - FIRST_WORKER) as usize];
        for event in events {
            worker.step(event, now, &mut actions);
        }
        worker.tick(now, wall, &mut actions);
        let deadline = worker.next_deadline();
        self.set_wake(process, deadline);
        for action in actions {
            match action {
                Action::Send { to, frame } => self.send(process, to, ClientKey::default(), frame),
                Action::Start { job, .. } => {
                    let position =
                        u32::from_be_bytes(*job.0.last_chunk().expect("a uuid is longer"));
                    self.starts.push(ProgramStart {
                        job: position as usize,
                        at: now,
                    });
                }
                _ => {}
            }
        }
    }

    fn send(&mut self, from: PeerId, to: PeerId, key: ClientKey, frame: Vec<u8>) {
        self.letters.push_back(VirtualMessage {
            at: self.now + LATENCY,
            from,
            to,
            key,
            frame,
        });
    }

    fn set_wake(&mut self, process: PeerId, at: Option<Instant>) {
        let before = std::mem::replace(&mut self.wake_of[process.0 as usize], at);
        if before != at {
            if let Some(before) = before {
                self.wakes.remove(&(before, process));
            }
            self.wakes.extend(at.map(|at| (at, process)));
        }
    }

    fn wall(&self) -> WallTime {
        WallTime(WALL_AT_START_US + self.now.0)
    }
}
