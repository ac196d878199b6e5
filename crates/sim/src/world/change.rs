//! Performs faults: crashes, restarts, pauses, cut connections and others.

use std::collections::BTreeSet;

use master::core::state::State;
use wire::{BootNonce, Duration, NodeId, Role};

use super::World;
use crate::client::ledger_client::LedgerClient;
use crate::client::{Client, ClientLoad};
use crate::context::{self, MachineDisk, SimSettings};
use crate::network::{self, Host};
use crate::role::Process;
use crate::schedule::{FaultStep, Scheduled};
use crate::shell::{LoadBalancerShell, MasterShell, StorageShell, WorkerShell};

/// Time from the start of a write to the crash of `FaultStep::CrashOnWrite`. Shorter than any
/// write.
const MOMENT_US: u64 = 50;

impl World {
    /// Crashes a machine that ran a program with `is_poison`, and restarts it soon after.
    pub(super) fn crash_and_restart(&mut self, host: Host) {
        self.change(FaultStep::Crash { host });
        self.plan(
            self.now + Duration::from_millis(500),
            FaultStep::Restart { host },
        );
    }

    /// Performs a change now.
    pub fn change(&mut self, change: FaultStep) {
        self.trace.change(self.now, &change);
        match change {
            FaultStep::Crash { host } => self.crash(host),
            FaultStep::Stop { host } => self.stop(host),
            FaultStep::CrashOnWrite { host } => self.machines[host.0].crashes_on_write = true,
            FaultStep::Restart { host } => {
                self.machines[host.0].crashes_on_write = false;
                if !self.machines[host.0].is_up() {
                    self.start(host);
                }
            }
            FaultStep::Pause { host } => self.machines[host.0].is_paused = true,
            FaultStep::Resume { host } => self.resume(host),
            FaultStep::CutOneWay { from, to } => self.network.cut_one_way(from, to),
            FaultStep::FixOneWay { from, to } => self.network.fix_one_way(from, to),
            FaultStep::LinkQuality(link_quality) => self.link_quality = link_quality,
            FaultStep::DiskPace { host, pace } => self.machines[host.0].disk_pace = pace,
            FaultStep::DiskFull { host, is_full } => self.machines[host.0].is_disk_full = is_full,
            FaultStep::Depose { pause, cut } => self.depose(pause, cut),
            FaultStep::PowerCut => self.cut_power(),
            FaultStep::DamageFile { host } => self.damage(host),
            FaultStep::Drain { host, is_drained } => self.drain(host, is_drained),
            FaultStep::WallJump { host, by_us } => self.machines[host.0].wall_offset_us += by_us,
            FaultStep::Install { host, build } => {
                self.machines[host.0].installed = build;
                if self.machines[host.0].is_up() {
                    self.crash(host);
                    self.start(host);
                }
            }
            FaultStep::Switch { build } => {
                self.turn(self.client(1), "switches", |process, context| {
                    if let Process::Client(client) = process {
                        client.switch(&context::build(build), context);
                    }
                })
            }
        }
    }

    /// Performs `FaultStep::CrashOnWrite` shortly after a write has begun.
    pub(super) fn crash_if_writing(&mut self, host: Host) {
        let machine = &mut self.machines[host.0];
        let writes =
            matches!(&machine.process, Some(Process::Master(shell)) if shell.disk.is_writing());
        if machine.crashes_on_write && writes {
            machine.crashes_on_write = false;
            self.plan(
                self.now + Duration::from_micros(MOMENT_US),
                FaultStep::Crash { host },
            );
        }
    }

    /// Cuts the leader off from the other masters, but not from its clients, and pauses it for a
    /// while.
    fn depose(&mut self, pause: Duration, cut: Duration) {
        let Some(leader) = self.leader() else { return };
        let now = self.now;
        for other in self.masters().into_iter().filter(|other| *other != leader) {
            for (from, to) in [(leader, other), (other, leader)] {
                self.change(FaultStep::CutOneWay { from, to });
                self.plan(now + cut, FaultStep::FixOneWay { from, to });
            }
        }
        self.plan(now + pause / 8, FaultStep::Pause { host: leader });
        self.plan(now + pause, FaultStep::Resume { host: leader });
    }

    /// Damages a file that has another replica.
    fn damage(&mut self, host: Host) {
        let intact = |host: &Host| match &self.machines[host.0].process {
            Some(Process::Storage(shell)) => shell.disk.list_intact().collect(),
            _ => BTreeSet::new(),
        };
        let elsewhere = self
            .storages()
            .into_iter()
            .filter(|other| *other != host)
            .flat_map(|other| intact(&other));
        let elsewhere: BTreeSet<_> = elsewhere.collect();
        let files: Vec<_> = intact(&host).intersection(&elsewhere).copied().collect();
        if files.is_empty() {
            return;
        }

        let file = *self.random.pick(&files);
        if let Some(Process::Storage(shell)) = &mut self.machines[host.0].process {
            shell.disk.damage(file);
        }
    }

    fn drain(&mut self, host: Host, is_drained: bool) {
        let node = self.machines[host.0].node;
        self.turn(self.client(1), "drains", |process, context| {
            if let Process::Client(client) = process {
                client.drain(node, is_drained, context);
            }
        });
    }

    /// Crashes all machines except clients at the same time, and restarts them one by one.
    fn cut_power(&mut self) {
        let hosts = self
            .machines
            .iter()
            .filter(|machine| machine.role != Role::Client)
            .map(|machine| machine.host);
        for host in hosts.collect::<Vec<_>>() {
            self.change(FaultStep::Crash { host });
            let at = self.now + Duration::from_micros(self.random.between(1_000, 2_000_000));
            self.plan(at, FaultStep::Restart { host });
        }
    }

    fn stop(&mut self, host: Host) {
        let machine = &self.machines[host.0];
        if matches!(machine.process, Some(Process::Worker(_))) && !machine.is_paused {
            self.turn(host, "stops", |process, context| {
                if let Process::Worker(shell) = process {
                    shell.stop(context);
                }
            });
        }
        self.crash(host);
    }

    fn crash(&mut self, host: Host) {
        let machine = &mut self.machines[host.0];
        let Some(process) = machine.process.take() else {
            return;
        };

        machine.is_paused = false;
        machine.waiting.clear();
        machine.deadline = None;
        let mut context = machine.context(self.now, &mut self.random, &mut self.journal);
        machine.disk = process.crash(&mut context);

        // A server may or may not notice that a caller has disconnected.
        let peer = network::caller(host, machine.boots.into());
        for server in self
            .masters()
            .into_iter()
            .chain(self.load_balancers())
            .chain(self.storages())
        {
            let boots = self.machines[server.0].boots;
            if server != host && self.random.happens(700) {
                let at = self.now + Duration::from_micros(self.random.between(100, 30_000_000));
                self.schedule(
                    at,
                    Scheduled::PeerGone {
                        host: server,
                        boots,
                        peer,
                    },
                );
            }
        }
    }

    fn resume(&mut self, host: Host) {
        let machine = &mut self.machines[host.0];
        if !std::mem::take(&mut machine.is_paused) {
            return;
        }

        // Waiting messages are processed before the clock is read, as in a real shell.
        self.draining = Some(host);
        for due in std::mem::take(&mut machine.waiting) {
            self.run_event(due);
        }
        self.draining = None;
        if self.machines[host.0].is_up() {
            self.turn(host, "resumed", |_, _| {});
        }
    }

    pub(super) fn start(&mut self, host: Host) {
        let identity = self.next_boot(host);
        let storages = self.storages();

        let machine = &mut self.machines[host.0];
        let mut context = machine.context(self.now, &mut self.random, &mut self.journal);
        let process = match std::mem::replace(&mut machine.disk, MachineDisk::None) {
            MachineDisk::Master(disk) => {
                Process::Master(Box::new(MasterShell::start(&identity, disk, &mut context)))
            }
            MachineDisk::Storage(disk) => {
                Process::Storage(Box::new(StorageShell::start(&identity, disk, &context)))
            }
            MachineDisk::None if machine.role == Role::LoadBalancer => {
                Process::LoadBalancer(Box::new(LoadBalancerShell::start(&identity, &context)))
            }
            MachineDisk::None if machine.role == Role::Worker => {
                Process::Worker(Box::new(WorkerShell::start(&identity, &context)))
            }
            MachineDisk::None => Process::Client(Box::new(new_client(
                &identity,
                &storages,
                self.settings.workload,
            ))),
        };

        machine.process = Some(process);
        self.checker.on_start(&self.machines, host);
        self.turn(host, "start", |_, _| {});
        if matches!(self.machine(host).role, Role::Master | Role::LoadBalancer) {
            self.reconnect_callers(host);
        }
    }

    /// Counts a new boot of a machine, and returns the settings of its process.
    fn next_boot(&mut self, host: Host) -> SimSettings {
        let number_base = self.random.draw() >> 1;
        let random = self.random.draw() as u32;
        let machine = &mut self.machines[host.0];
        machine.boots += 1;
        machine.boot = BootNonce::new(machine.boots - machine.boots_forgotten, random);

        let machine = self.machine(host);
        let mut masters = self.masters();
        // After a restore, clients are given the new addresses of the masters. Nodes keep their
        // settings.
        if machine.role == Role::Client {
            masters.retain(|master| !self.machine(*master).is_former);
        }
        if machine.role != Role::Master {
            masters.truncate(self.settings.masters_named);
        }

        SimSettings {
            host,
            node: machine.node,
            boot: machine.boot,
            name: machine.name.clone(),
            number_base,
            masters,
            nodes: self.machines.iter().map(|machine| machine.node).collect(),
            load_balancers: self.load_balancers(),
            hardware: machine.hardware.clone(),
            event_bytes_max: self.settings.event_bytes_max,
            snapshot_entries: self.settings.snapshot_entries,
            replicas: self.settings.replicas,
            half_life: self.settings.half_life,
            is_random: self.settings.workload.is_some(),
            roles: self.machines.iter().map(|machine| machine.role).collect(),
            key: context::key(host),
            installed: context::build(machine.installed),
            generation: machine.generation,
        }
    }

    /// Callers reconnect to a restarted server, and may or may not notice.
    fn reconnect_callers(&mut self, server: Host) {
        for host in 0..self.machines.len() {
            let boots = self.machines[host].boots;
            if boots > 0 && self.random.happens(self.settings.reconnected_per_mille) {
                let at = self.now + Duration::from_micros(self.random.between(100, 200_000));
                self.schedule(
                    at,
                    Scheduled::Reconnected {
                        host: Host(host),
                        boots,
                        server,
                    },
                );
            }
        }
    }
}

fn new_client(identity: &SimSettings, storages: &[Host], workload: Option<ClientLoad>) -> Client {
    let initial_masters: Vec<NodeId> = identity
        .masters
        .iter()
        .map(|host| identity.nodes[host.0])
        .collect();
    let cluster = State::with_initial_masters(&initial_masters).cluster();
    let ledger_client = LedgerClient::new(identity.host, cluster, &identity.roles);

    let number_base = 1 + ((identity.number_base >> 20) << 20);
    Client::new(
        identity.node,
        number_base,
        ledger_client,
        identity.host,
        &identity.masters,
        storages,
        workload,
    )
}
