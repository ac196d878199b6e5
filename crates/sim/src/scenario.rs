//! A small cluster without random faults, for tests of a single scenario.
//!
//! A scenario performs actions on the cluster (`submit`, `cut`, `crash`, ..) and asserts which
//! programs ran and which messages were sent. The checkers run after every event.

use wire::change::AccessChange;
use wire::quota::QuotaChange;
use wire::{
    AccountId, ChunkRange, ChunkState, Duration, ErrorCode, FixedPart, Inventory, JobId, Kind,
    WorkerRequest, WorkerStatus,
};

use crate::client::{Client, JobPlan, tenants};
use crate::context::{DiskPace, TurnContext};
use crate::disk::{MasterDisk, StorageDisk};
use crate::hardware::Hardware;
use crate::network::{Envelope, Host};
use crate::process::RunEntry;
use crate::role::Process;
use crate::schedule::FaultStep;
use crate::seed;
use crate::shell::{LoadBalancerShell, MasterShell, WorkerShell};
use crate::world::{FilterId, LOAD_BALANCER, MASTER, STORAGE, SentMessage, Settings, World};

/// Maximum time that `Scenario::until` waits.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster with one client.
pub struct Scenario {
    pub world: World,
}

impl Scenario {
    /// Creates a cluster with one master, load balancer and storage node, and workers with two
    /// slots each.
    pub fn with_workers(workers: usize) -> Self {
        Self::new(Settings {
            workers,
            ..Settings::default()
        })
    }

    /// Returns a cluster without faults, in which no chunk may wait while there are free resources
    /// for it.
    pub fn calm(hardware: Vec<Hardware>) -> Self {
        let mut cluster = Self::new(Settings {
            workers: hardware.len(),
            hardware,
            ..Settings::default()
        });
        cluster.world.checker.waits.is_calm = true;
        cluster
    }

    pub fn with_three_masters(workers: usize) -> Self {
        Self::new(Settings {
            masters: 3,
            workers,
            ..Settings::default()
        })
    }

    /// Starts a cluster, and waits until all workers have joined the primary load balancer's epoch.
    pub fn new(settings: Settings) -> Self {
        let is_traced = std::env::var_os("SIM_TRACE").is_some();
        let mut world = World::new(Settings {
            clients: 1,
            is_traced,
            reconnected_per_mille: 0,
            ..settings
        });
        world.sent = Some(Vec::new());
        let mut cluster = Self { world };
        cluster.until_ready();
        cluster
    }

    /// Waits until there is a primary load balancer and all running workers have joined its epoch.
    pub fn until_ready(&mut self) {
        self.until("a primary knows its workers", |cluster| {
            let Some(epoch) = cluster.epoch() else {
                return false;
            };
            let up = cluster
                .world
                .workers()
                .filter(|host| cluster.world.machine(*host).is_up());
            let mut epochs = up.map(|host| cluster.worker(host).core.epoch());
            let servers = [MASTER, LOAD_BALANCER, STORAGE]
                .into_iter()
                .chain(cluster.world.load_balancers());
            let mut servers = servers.map(|server| cluster.world.machine(server));
            let nodes = &cluster.world.checker.history.state.nodes;
            epochs.all(|of_worker| of_worker == epoch)
                && servers.all(|server| {
                    nodes
                        .get(&server.node)
                        .is_some_and(|node| node.boot == server.boot)
                })
        });
        self.run(Duration::from_millis(100));
    }

    // Actions.

    /// Submits a job, and waits until it is accepted.
    pub fn submit(&mut self, plan: JobPlan) -> JobId {
        let job = self.client("submit", |client, context| client.submit(plan, context));
        self.until("the job is accepted", |cluster| {
            cluster.world.checker.history.state.jobs.contains_key(&job)
        });
        job
    }

    /// Creates an account that jobs can name as their owner.
    pub fn add_account(&mut self, name: &str) -> AccountId {
        let account = name.parse().expect("it is a valid name");
        self.set_up(tenants::creation(account).into());
        account
    }

    pub fn set_quota(&mut self, change: QuotaChange) {
        self.set_up(vec![AccessChange::SetQuotas {
            changes: vec![change],
        }]);
    }

    pub fn set_up(&mut self, changes: Vec<AccessChange>) {
        self.client("set up", |client, context| client.set_up(changes, context));
        self.run(Duration::from_millis(100));
    }

    /// Cancels a job, and waits until that is in the log.
    pub fn cancel(&mut self, job: JobId) {
        self.client("cancel", |client, context| client.cancel(job, context));
        self.until_ended(job);
    }

    /// Sends a job to this master, without waiting for a response.
    pub fn send_job(&mut self, master: Host, plan: JobPlan) -> JobId {
        self.client("submit", |client, context| {
            client.connect_to(master, context.now);
            client.submit(plan, context)
        })
    }

    /// Runs one turn of the client. `why` names it in the trace.
    pub fn client<R>(
        &mut self,
        why: &'static str,
        action: impl FnOnce(&mut Client, &mut TurnContext<'_>) -> R,
    ) -> R {
        self.world
            .turn(self.world.client(1), why, |process, context| {
                let Process::Client(client) = process else {
                    unreachable!("it is a client")
                };
                action(client, context)
            })
    }

    /// Cuts the connection between two machines.
    pub fn cut(&mut self, a: Host, b: Host) {
        self.world.change(FaultStep::CutOneWay { from: a, to: b });
        self.world.change(FaultStep::CutOneWay { from: b, to: a });
    }

    /// Cuts a master off from the other masters, but not from nodes and clients.
    pub fn cut_from_masters(&mut self, master: Host) {
        for other in self.world.masters() {
            if other != master {
                self.cut(master, other);
            }
        }
    }

    /// Cuts all connections of a machine.
    pub fn isolate(&mut self, host: Host) {
        let others: Vec<Host> = self
            .world
            .machines
            .iter()
            .map(|machine| machine.host)
            .collect();
        others
            .into_iter()
            .filter(|other| *other != host)
            .for_each(|other| self.cut(host, other));
    }

    /// Restores all connections.
    pub fn heal(&mut self) {
        self.world.network.heal();
    }

    pub fn crash(&mut self, host: Host) {
        self.world.change(FaultStep::Crash { host });
    }

    pub fn restart(&mut self, host: Host) {
        self.world.change(FaultStep::Restart { host });
    }

    /// Makes each further write to a machine's disk take this long.
    pub fn slow_disk(&mut self, host: Host, takes: Duration) {
        let pace = DiskPace {
            min: takes,
            max: takes,
        };
        self.world.change(FaultStep::DiskPace { host, pace });
    }

    /// Reconnects a worker to the load balancer, so that it sends an inventory.
    pub fn reconnect(&mut self, worker: Host) {
        self.world.turn(worker, "reconnected", |process, context| {
            process.reconnected(LOAD_BALANCER, context)
        });
    }

    /// Holds back messages of this kind until `release`.
    pub fn hold(&mut self, from: Host, to: Host, kind: Kind) -> FilterId {
        self.world
            .hold(move |envelope| is_of(envelope, from, to, kind))
    }

    /// Holds back the results of a worker until `release`. Its other statuses are delivered.
    pub fn hold_results(&mut self, worker: Host) -> FilterId {
        self.world.hold(move |envelope| {
            is_of(envelope, worker, MASTER, Kind::WorkerStatus)
                && WorkerStatus::decode(&envelope.frames[0], |status, _| status.num_runs > 0)
                    == Ok(true)
        })
    }

    /// Drops messages of this kind until `release`.
    pub fn lose(&mut self, from: Host, to: Host, kind: Kind) -> FilterId {
        self.world
            .lose(move |envelope| is_of(envelope, from, to, kind))
    }

    pub fn release(&mut self, filter: FilterId) {
        self.world.release(filter);
    }

    // Time.

    pub fn run(&mut self, duration: Duration) {
        self.world.run_until(self.world.now + duration);
    }

    /// Runs until a condition is true. Panics after `TIMEOUT`.
    pub fn until(&mut self, what: &str, is_true: impl Fn(&Self) -> bool) {
        let end = self.world.now + TIMEOUT;
        while !is_true(self) {
            assert!(self.world.now < end, "timed out waiting until {what}");
            self.world.step();
        }
    }

    /// Runs until a chunk has been started this many times.
    pub fn until_started(&mut self, job: JobId, chunk: u32, times: usize) {
        self.until(
            &format!("chunk {chunk} has started {times} times"),
            |cluster| cluster.runs(job, chunk).len() == times,
        );
    }

    pub fn until_ended(&mut self, job: JobId) {
        self.until("the job has ended", |cluster| !cluster.is_live(job));
    }

    /// Ends all faults, waits until every job has ended, and runs the final checks.
    pub fn settle(&mut self) {
        seed::end_faults(&mut self.world);
        seed::settle(&mut self.world, World::step);
    }

    // State.

    /// Returns the leading master.
    pub fn leader(&self) -> Option<Host> {
        self.world.leader()
    }

    /// Returns the masters that do not lead.
    pub fn followers(&self) -> Vec<Host> {
        let leader = self.leader().expect("a master leads");
        self.world
            .masters()
            .into_iter()
            .filter(|master| *master != leader)
            .collect()
    }

    /// Returns the index of the last entry that a master has applied.
    pub fn applied(&self, master: Host) -> u64 {
        match &self.world.machine(master).process {
            Some(Process::Master(shell)) => shell.core.state().index,
            _ => panic!("{master:?} is not a running master"),
        }
    }

    /// Returns the highest epoch that a load balancer has.
    pub fn epoch(&self) -> Option<u64> {
        self.epoch_of(self.primary()?)
    }

    /// Returns the load balancer with the highest epoch. Another one may still act as primary.
    pub fn primary(&self) -> Option<Host> {
        let has_epoch = |host: &Host| self.epoch_of(*host).is_some();
        self.world
            .load_balancers()
            .into_iter()
            .filter(has_epoch)
            .max_by_key(|host| self.epoch_of(*host))
    }

    /// Returns the epoch of a load balancer that acts as primary.
    pub fn epoch_of(&self, load_balancer: Host) -> Option<u64> {
        match self.world.machine(load_balancer).process.as_ref()? {
            Process::LoadBalancer(shell) => shell.core.epoch(),
            _ => unreachable!("it is a load balancer"),
        }
    }

    /// Returns the first load balancer.
    pub fn load_balancer(&self) -> &LoadBalancerShell {
        match &self.world.machine(LOAD_BALANCER).process {
            Some(Process::LoadBalancer(shell)) => shell,
            _ => panic!("the load balancer is down"),
        }
    }

    /// Returns the first master.
    pub fn master(&self) -> &MasterShell {
        match &self.world.machine(MASTER).process {
            Some(Process::Master(shell)) => shell,
            _ => panic!("the master is down"),
        }
    }

    /// Returns the disk of a master, running or not.
    pub fn master_disk(&self, master: Host) -> &MasterDisk {
        self.world
            .machine(master)
            .master_disk()
            .expect("it is a master")
    }

    /// Returns the disk of the first storage node.
    pub fn storage_disk(&self) -> &StorageDisk {
        match &self.world.machine(STORAGE).process {
            Some(Process::Storage(shell)) => &shell.disk,
            _ => panic!("the storage node is down"),
        }
    }

    /// Returns the number of the client's requests that were acknowledged, excluding queries.
    pub fn acknowledged(&self) -> u64 {
        self.world.checker.acknowledgements.count
    }

    pub fn worker(&self, host: Host) -> &WorkerShell {
        match &self.world.machine(host).process {
            Some(Process::Worker(shell)) => shell,
            _ => panic!("{host:?} is not a running worker"),
        }
    }

    /// Returns true if the first load balancer lists the chunk as held by the worker.
    pub fn counts_as_held(&self, worker: Host, job: JobId, chunk: u32) -> bool {
        self.load_balancer()
            .core
            .held_by(self.world.machine(worker).node, job)
            .contains(chunk)
    }

    pub fn is_live(&self, job: JobId) -> bool {
        self.world.checker.history.state.jobs[&job].is_live()
    }

    /// Returns the final state of a chunk in the log.
    pub fn ended(&self, job: JobId, chunk: u32) -> Option<ChunkState> {
        self.world.checker.history.ended_state(job, chunk)
    }

    /// Returns the current attempt of a chunk in the log.
    pub fn attempt(&self, job: JobId, chunk: u32) -> u32 {
        self.world.checker.history.attempt(job, chunk)
    }

    /// Returns the highest log index that a master has applied.
    pub fn index(&self) -> u64 {
        self.world.checker.history.state.index
    }

    /// Returns all runs of a chunk, in order.
    pub fn runs(&self, job: JobId, chunk: u32) -> Vec<RunEntry> {
        self.world.journal.of_chunk(job, chunk).copied().collect()
    }

    /// Returns the worker and the attempt of each run of a chunk.
    pub fn history(&self, job: JobId, chunk: u32) -> Vec<(Host, u32)> {
        self.runs(job, chunk)
            .iter()
            .map(|run| (run.host, run.attempt))
            .collect()
    }

    /// Returns all messages of one kind that were sent, whether or not they arrived.
    pub fn sent<T: FixedPart>(&self, from: Host, to: Host) -> Vec<T> {
        let sent = self
            .world
            .sent
            .as_ref()
            .expect("scenarios keep sent messages")
            .iter();
        let is_it = |sent: &&SentMessage| {
            sent.from == from && sent.to == to && sent.frame[0] == T::KIND as u8
        };
        sent.filter(is_it)
            .map(|sent| {
                T::decode(&sent.frame, |fixed, _| fixed).expect("nodes send valid messages")
            })
            .collect()
    }

    /// Returns the number of errors with this code that were sent.
    pub fn errors(&self, from: Host, to: Host, code: ErrorCode) -> usize {
        self.sent(from, to)
            .into_iter()
            .filter(|error: &wire::Error| error.code == code as u16)
            .count()
    }

    /// Returns all results that a worker sent to a master.
    pub fn sent_results(&self, worker: Host, master: Host) -> Vec<WorkerStatus> {
        self.sent(worker, master)
            .into_iter()
            .filter(|status: &WorkerStatus| status.num_runs > 0)
            .collect()
    }

    /// Returns all requests for chunks of a job that the first load balancer sent to a worker.
    pub fn requests(&self, to: Host, job: JobId) -> Vec<WorkerRequest> {
        self.sent(LOAD_BALANCER, to)
            .into_iter()
            .filter(|request: &WorkerRequest| request.job_uuid == job)
            .collect()
    }

    /// Returns true if a request for the chunk was sent to the worker.
    pub fn was_requested(&self, to: Host, job: JobId, chunk: u32) -> bool {
        self.requests(to, job)
            .iter()
            .any(|request| range_of(request).contains(chunk))
    }

    /// Returns the worker to which the first load balancer sent requests for a job in an epoch.
    pub fn holder_in(&self, epoch: u64, job: JobId) -> Option<Host> {
        self.world.workers().find(|worker| {
            self.requests(*worker, job)
                .iter()
                .any(|request| request.epoch == epoch)
        })
    }

    /// Returns all inventories that a worker sent.
    pub fn inventories(&self, from: Host) -> Vec<Inventory> {
        self.sent(from, LOAD_BALANCER)
    }
}

pub fn range_of(request: &WorkerRequest) -> ChunkRange {
    ChunkRange::new(request.first, request.count)
}

fn is_of(envelope: &Envelope, from: Host, to: Host, kind: Kind) -> bool {
    envelope.from == from && envelope.to == to && envelope.frames[0][0] == kind as u8
}
