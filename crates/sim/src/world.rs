//! The simulated cluster: machines, the network between them, and time.
//!
//! Time jumps from event to event: a message arrives, a deadline passes, a disk operation or a
//! program ends, a fault begins. Each event is one turn of one process, followed by the checks.
//! There is a single random generator, so the seed determines the whole run.

mod change;
mod filter;
mod restore;

use std::collections::BTreeMap;

use wire::{Duration, Instant, NodeId, PeerId, Role};

use crate::checker::Checker;
use crate::client::ClientLoad;
use crate::context::{MachineDisk, SimFrames, TurnContext};
use crate::disk::{MasterDisk, StorageDisk};
use crate::hardware::Hardware;
use crate::machine::Machine;
use crate::network::{self, Envelope, Host, LinkQuality, Network};
use crate::process::RunJournal;
use crate::random::Random;
use crate::role::Process;
use crate::schedule::{FaultStep, Scheduled};
use crate::trace::Trace;

use filter::Filter;

pub use filter::FilterId;
pub use restore::SimBackup;

/// Maximum number of events at one instant. More mean that a core keeps returning a deadline in the
/// past.
const STEPS_AT_ONCE_MAX: u64 = 100_000;

/// Time until a process that replaces itself runs again.
const EXEC_TIME: wire::Duration = wire::Duration::from_millis(20);

/// The size of the cluster, and how it is run.
#[derive(Clone, Debug)]
pub struct Settings {
    pub seed: u64,
    pub masters: usize,
    /// How many masters are listed in the settings of nodes and clients. They have to discover the
    /// remaining masters.
    pub masters_named: usize,
    pub load_balancers: usize,
    pub storages: usize,
    /// Number of replicas that each file should have, if there are enough storage nodes.
    pub replicas: u32,
    pub workers: usize,
    pub clients: usize,
    /// The machines of the first workers. The others have two CPUs.
    pub hardware: Vec<Hardware>,
    /// The random requests of the clients.
    pub workload: Option<ClientLoad>,
    /// Print every event.
    pub is_traced: bool,
    /// Cores check their invariants after one in this many events. These checks take longer than
    /// everything else.
    pub invariants_every: u64,
    /// Probability, in thousandths, that a caller notices the restored connection to a restarted
    /// server.
    pub reconnected_per_mille: u64,
    /// Maximum size in bytes of the past events that a master keeps for watchers; `None` picks a
    /// random size.
    pub event_bytes_max: Option<usize>,
    /// Number of log entries between two snapshots of a master; `None` picks a random number.
    pub snapshot_entries: Option<u64>,
    /// The half-life of recent usage.
    pub half_life: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            seed: 1,
            masters: 1,
            masters_named: usize::MAX,
            load_balancers: 1,
            storages: 1,
            replicas: wire::limit::REPLICAS_DEFAULT,
            workers: 3,
            clients: 2,
            hardware: Vec::new(),
            workload: None,
            is_traced: false,
            invariants_every: 1,
            reconnected_per_mille: 500,
            event_bytes_max: None,
            snapshot_entries: None,
            half_life: wire::recent_use::HALF_LIFE_DEFAULT,
        }
    }
}

#[derive(Debug)]
pub struct World {
    pub now: Instant,
    /// Number of events so far.
    pub steps: u64,
    /// Number of events at the current time.
    steps_now: u64,
    pub settings: Settings,
    pub machines: Vec<Machine>,
    pub network: Network,
    pub link_quality: LinkQuality,
    pub journal: RunJournal,
    pub checker: Checker,
    pub trace: Trace,
    schedule: BTreeMap<(Instant, u64), Scheduled>,
    scheduled_count: u64,
    random: Random,
    /// All sent messages, for scenarios. `None` if they are not recorded.
    pub sent: Option<Vec<SentMessage>>,
    filters: Vec<Filter>,
    /// The machine that is processing its backlog after a pause. It gets no tick until the backlog
    /// is empty.
    draining: Option<Host>,
}

#[derive(Clone, Debug)]
pub struct SentMessage {
    pub at: Instant,
    pub from: Host,
    pub to: Host,
    pub frame: Vec<u8>,
}

pub const MASTER: Host = Host(0);
pub const LOAD_BALANCER: Host = Host(1);
pub const STORAGE: Host = Host(2);
/// The name of jobs that older workers receive with `UNKNOWN_FIELD`.
pub const NEWER_JOB: &[u8] = b"with a newer option";
const UNKNOWN_FIELD: [u8; 2] = [30 << 2, 1];
const FIRST_WORKER: usize = 3;

impl World {
    pub fn new(settings: Settings) -> Self {
        let mut world = Self {
            now: Instant(0),
            steps: 0,
            steps_now: 0,
            settings: settings.clone(),
            machines: Vec::new(),
            network: Network::default(),
            link_quality: LinkQuality::GOOD,
            journal: RunJournal::default(),
            checker: Checker::default(),
            trace: Trace::new(settings.is_traced),
            schedule: BTreeMap::new(),
            scheduled_count: 0,
            random: Random::new(settings.seed),
            sent: None,
            filters: Vec::new(),
            draining: None,
        };
        world.checker.history.replicas = settings.replicas;

        world.add(
            Role::Master,
            "m1".into(),
            MachineDisk::Master(MasterDisk::default()),
        );
        world.add(Role::LoadBalancer, "lb1".into(), MachineDisk::None);
        world.add(
            Role::Storage,
            "s1".into(),
            MachineDisk::Storage(StorageDisk::default()),
        );
        for worker in 1..=settings.workers {
            world.add(Role::Worker, format!("w{worker}"), MachineDisk::None);
        }
        for client in 1..=settings.clients {
            world.add(Role::Client, format!("c{client}"), MachineDisk::None);
        }

        // These masters are added last, so that the other machines keep their indices.
        for master in 2..=settings.masters {
            world.add(
                Role::Master,
                format!("m{master}"),
                MachineDisk::Master(MasterDisk::default()),
            );
        }
        for storage in 2..=settings.storages {
            world.add(
                Role::Storage,
                format!("s{storage}"),
                MachineDisk::Storage(StorageDisk::default()),
            );
        }
        for load_balancer in 2..=settings.load_balancers {
            world.add(
                Role::LoadBalancer,
                format!("lb{load_balancer}"),
                MachineDisk::None,
            );
        }

        for (host, hardware) in world.workers().zip(settings.hardware) {
            world.machines[host.0].hardware = hardware;
        }
        for host in 0..world.machines.len() {
            world.start(Host(host));
        }
        world
    }

    fn add(&mut self, role: Role, name: String, disk: MachineDisk) {
        let host = Host(self.machines.len());
        let node = NodeId::from_halves(self.random.draw(), self.random.draw());
        let machine = Machine::new(host, role, node, name, disk);
        self.machines.push(Machine {
            is_traced: self.settings.is_traced,
            ..machine
        });
    }

    pub fn masters(&self) -> Vec<Host> {
        self.of_role(Role::Master)
    }

    pub fn load_balancers(&self) -> Vec<Host> {
        self.of_role(Role::LoadBalancer)
    }

    pub fn storages(&self) -> Vec<Host> {
        self.of_role(Role::Storage)
    }

    /// Returns the master that leads.
    pub fn leader(&self) -> Option<Host> {
        let leads = |host: &Host| match &self.machines[host.0].process {
            Some(Process::Master(shell)) => {
                shell.core.is_ready() && !self.machines[host.0].is_former
            }
            _ => false,
        };
        self.masters().into_iter().find(leads)
    }

    fn of_role(&self, role: Role) -> Vec<Host> {
        self.machines
            .iter()
            .filter(|machine| machine.role == role)
            .map(|machine| machine.host)
            .collect()
    }

    /// Returns worker `n`, counting from 1.
    pub fn worker(&self, n: usize) -> Host {
        assert!(
            n >= 1 && n <= self.settings.workers,
            "there is no worker {n}"
        );
        Host(FIRST_WORKER + n - 1)
    }

    pub fn workers(&self) -> impl Iterator<Item = Host> + use<> {
        (FIRST_WORKER..FIRST_WORKER + self.settings.workers).map(Host)
    }

    /// Returns client `n`, counting from 1.
    pub fn client(&self, n: usize) -> Host {
        assert!(
            n >= 1 && n <= self.settings.clients,
            "there is no client {n}"
        );
        Host(FIRST_WORKER + self.settings.workers + n - 1)
    }

    pub fn machine(&self, host: Host) -> &Machine {
        &self.machines[host.0]
    }

    pub fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// Schedules a change.
    pub fn plan(&mut self, at: Instant, change: FaultStep) {
        self.schedule(at, Scheduled::Change(change));
    }

    fn schedule(&mut self, at: Instant, due: Scheduled) {
        self.scheduled_count += 1;
        self.schedule.insert((at, self.scheduled_count), due);
    }

    /// Runs the next event.
    pub fn step(&mut self) {
        self.steps += 1;
        let deadline = self.next_deadline();
        let arrival = self.network.next_arrival();
        let planned = self.schedule.keys().next().map(|(at, _)| *at);
        let next = [planned, arrival, deadline.map(|(at, _)| at)]
            .into_iter()
            .flatten()
            .min();

        // The deadline of a machine that was paused may have passed.
        let next = self.now.max(next.expect("a cluster always has a deadline"));
        self.steps_now = if next == self.now {
            self.steps_now + 1
        } else {
            0
        };
        assert!(
            self.steps_now < STEPS_AT_ONCE_MAX,
            "{deadline:?} keeps expiring without progress"
        );
        self.now = next;

        if planned.is_some_and(|at| at <= self.now) {
            let (_, due) = self.schedule.pop_first().expect("it was peeked above");
            self.run_event(due);
        } else if let Some(envelope) = self.network.pop_arrived(self.now) {
            self.run_event(Scheduled::Arrival(envelope));
        } else if let Some((_, host)) = deadline {
            self.turn(host, "tick", |_, _| {});
        }
    }

    pub fn run_until(&mut self, until: Instant) {
        self.schedule(until, Scheduled::Mark);
        while self.now < until {
            self.step();
        }
    }

    fn next_deadline(&self) -> Option<(Instant, Host)> {
        let awake = self.machines.iter().filter(|machine| !machine.is_paused);
        awake
            .filter_map(|machine| Some((machine.deadline?, machine.host)))
            .min()
    }

    fn run_event(&mut self, due: Scheduled) {
        if let Some(machine) = target(&due).map(|host| &mut self.machines[host.0])
            && machine.is_paused
        {
            return machine.waiting.push(due);
        }

        match due {
            Scheduled::Arrival(envelope) => {
                // File transfers rely on an ordered connection: a message of a storage node does
                // not arrive after the node has restarted.
                let sender = &self.machines[envelope.from.0];
                let is_bygone =
                    sender.role == Role::Storage && envelope.from_boot != u64::from(sender.boots);
                if !is_bygone && self.is_for_this_boot(envelope.to, envelope.to_boot) {
                    self.arrive(*envelope);
                }
            }
            Scheduled::Timer {
                host,
                boots,
                number,
            } => {
                if self.is_for_this_boot(host, Some(boots.into())) {
                    self.turn(host, "due", |process, context| process.due(number, context));
                }
            }
            Scheduled::Reconnected {
                host,
                boots,
                server,
            } => {
                if self.is_for_this_boot(host, Some(boots.into()))
                    && !self.network.is_cut(host, server)
                {
                    self.turn(host, "reconnected", |process, context| {
                        process.reconnected(server, context)
                    });
                }
            }
            Scheduled::PeerGone { host, boots, peer } => {
                if self.is_for_this_boot(host, Some(boots.into())) {
                    self.turn(host, "peer gone", |process, context| {
                        process.peer_gone(peer, context)
                    });
                }
            }
            Scheduled::Change(change) => self.change(change),
            Scheduled::Mark => {}
        }
    }

    fn is_for_this_boot(&self, host: Host, boots: Option<u64>) -> bool {
        let machine = &self.machines[host.0];
        machine.is_up() && boots.is_none_or(|boots| boots == u64::from(machine.boots))
    }

    fn arrive(&mut self, envelope: Envelope) {
        let Envelope {
            from,
            to,
            sender,
            mark,
            mut frames,
            ..
        } = envelope;

        if self.machines[to.0].is_older_release
            && frames[0]
                .windows(NEWER_JOB.len())
                .any(|bytes| bytes == NEWER_JOB)
        {
            frames[0].extend(UNKNOWN_FIELD);
        }

        self.trace.arrival(
            self.now,
            &self.machines[to.0].name,
            &self.machines[from.0].name,
            &frames[0],
            mark,
        );

        let before = self
            .checker
            .before_arrival(&self.machines, from, to, &frames[0], self.now);
        self.turn(to, "message", |process, context| {
            process.receive(sender, &frames, context);
            before.check(process);
        });
    }

    /// Runs one turn of a process: delivers an event and a tick, then performs all resulting
    /// actions.
    pub fn turn<R>(
        &mut self,
        host: Host,
        why: &'static str,
        what: impl FnOnce(&mut Process, &mut TurnContext<'_>) -> R,
    ) -> R {
        let machine = &mut self.machines[host.0];
        self.trace.turn(self.now, host, why);
        let mut context = machine.context(self.now, &mut self.random, &mut self.journal);
        let process = machine.process.as_mut().expect("the process runs");
        let result = what(process, &mut context);
        if self.draining != Some(host) {
            process.tick(&mut context);
        }

        machine.deadline = process.next_deadline();
        if self.steps.is_multiple_of(self.settings.invariants_every) {
            process.check_invariants();
        }
        self.trace.notes(self.now, &machine.name, process);

        let TurnContext {
            sent,
            due,
            crashes_machine,
            halted,
            starts_afresh,
            generation,
            ..
        } = context;
        let starts_afresh = starts_afresh || process.is_outdated();
        machine.generation = generation.unwrap_or(machine.generation);

        self.post(host, sent);
        let boots = self.machines[host.0].boots;
        for (at, number) in due {
            self.schedule(
                at,
                Scheduled::Timer {
                    host,
                    boots,
                    number,
                },
            );
        }

        self.checker
            .after_turn(&self.machines, host, &self.journal, self.now);

        if crashes_machine {
            self.crash_and_restart(host);
        }
        if let Some(why) = halted {
            assert!(
                self.machines[host.0].is_corrupted,
                "a master without corrupt data halted: {why}"
            );
            self.change(FaultStep::Crash { host });
        }
        if starts_afresh && self.machines[host.0].is_up() {
            self.change(FaultStep::Crash { host });
            self.plan(self.now + EXEC_TIME, FaultStep::Restart { host });
        }
        self.crash_if_writing(host);
        result
    }

    fn post(&mut self, from: Host, sent: Vec<(PeerId, SimFrames)>) {
        for (peer, frames) in sent {
            let (to, to_boot) = network::resolve(peer);
            let boots = u64::from(self.machines[from.0].boots);
            // A caller identifies the server by its address.
            let sender = if to_boot.is_some() {
                network::server(from)
            } else {
                network::caller(from, boots)
            };

            let mark = self.trace.sent(
                self.now,
                &self.machines[from.0].name,
                &self.machines[to.0].name,
                &frames,
            );
            self.checker
                .on_sent(&self.machines, from, to, &frames[0], self.now);
            if let Some(log) = &mut self.sent {
                log.push(SentMessage {
                    at: self.now,
                    from,
                    to,
                    frame: frames[0].clone(),
                });
            }

            let envelope = Box::new(Envelope {
                from,
                from_boot: boots,
                to,
                to_boot,
                sender,
                mark,
                frames,
            });
            let filter = self
                .filters
                .iter_mut()
                .find(|filter| filter.is_on && (filter.which)(&envelope));
            if let Some(filter) = filter {
                if let Some(held) = &mut filter.held {
                    held.push(*envelope);
                }
                continue;
            }

            // File transfers rely on their connection: messages may be lost, but not duplicated or
            // reordered.
            let is_transfer = [from, to]
                .iter()
                .any(|host| self.machines[host.0].role == Role::Storage);
            let link_quality = if is_transfer {
                self.link_quality.on_a_connection()
            } else {
                self.link_quality
            };
            self.network
                .send(envelope, self.now, &link_quality, &mut self.random);
        }
    }

    /// Runs the final checks.
    pub fn check_end(&mut self) {
        for machine in &mut self.machines {
            if let Some(process) = &mut machine.process {
                process.check_invariants();
            }
        }
        self.checker.check_end(&self.machines, &self.journal);
    }
}

fn target(due: &Scheduled) -> Option<Host> {
    match due {
        Scheduled::Arrival(envelope) => Some(envelope.to),
        Scheduled::Timer { host, .. }
        | Scheduled::Reconnected { host, .. }
        | Scheduled::PeerGone { host, .. } => Some(*host),
        Scheduled::Change(_) | Scheduled::Mark => None,
    }
}
