//! Applies the entries on the masters' disks to a reference state, and compares the masters' states
//! with it.
//!
//! Masters at the same log index must have equal states, applied entries must be on disk, and an
//! ended chunk must never change its state. Each entry must be written and applied by the build
//! that the last switch names.

use std::collections::{BTreeMap, BTreeSet};

use ledger::journal::{JournalRecord, Replay};
use master::core::entry::LogRequest;
use master::core::log;
use master::core::state::State;
use wire::event::LogEvent;
use wire::record::{ChunkItem, ChunkRecord};
use wire::{
    BootNonce, BuildName, ChunkRange, ChunkSet, ChunkState, ErrorCode, FileId, Instant, JobId,
    Kind, Message, NodeId, Role, StatusState,
};

use super::records::RecordChecker;
use super::{GRACE, metering};
use crate::context::{self, BROKEN_BUILD};
use crate::machine::Machine;
use crate::network::Host;
use crate::process::{Ending, RunJournal};
use crate::role::Process;
use crate::shell::MasterShell;
use crate::trace;

/// Number of entries between two comparisons of the states. They are also compared after each start
/// of a master.
const ENTRIES_PER_COMPARISON: u64 = 256;
/// Maximum number of unfinished jobs that a failure message lists.
const STUCK_LISTED_MAX: usize = 3;

/// An effect of an entry that allows a second run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// A live worker was declared lost while it held these chunks.
    Lost { job: JobId, range: ChunkRange },
    /// The leader accepted a success that arrived after its worker had died.
    LateResult { job: JobId, range: ChunkRange },
}

/// The messages that a leader received in its term.
#[derive(Clone, Debug, Default)]
struct LeaderTerm {
    leader: Host,
    since: Instant,
    /// Time of the last message from each boot of a worker.
    last_received: BTreeMap<(NodeId, BootNonce), Instant>,
    /// Batches of results that arrived while their worker was still alive, as (worker, boot, batch
    /// number).
    timely: BTreeSet<(NodeId, BootNonce, u64)>,
    /// `lost` messages that arrived during the worker's grace period. Maps the load balancer's boot
    /// and the request number to the end of that period.
    early_losses: BTreeMap<(BootNonce, u64), Instant>,
    /// `lost` messages that were justified when they first arrived. They may be repeated before
    /// their entry reaches the log.
    accepted_losses: BTreeSet<(BootNonce, u64)>,
}

#[derive(Clone, Debug, Default)]
pub struct History {
    /// The worker boots that have a run which the log has abandoned.
    abandoned: BTreeSet<(wire::NodeId, wire::BootNonce)>,
    pub state: State,
    /// Number of replicas that each file should have, if there are enough storage nodes.
    pub replicas: u32,
    /// The build that writes the next entry; `None` before the first entry.
    pub build: Option<BuildName>,
    /// The indexes of all switches.
    pub switches: Vec<u64>,
    /// The index at which this generation begins.
    base: u64,
    /// Hash and term of each entry after `base`.
    entries: Vec<(u64, u64)>,
    /// Log index up to which each master was checked.
    checked_to: BTreeMap<Host, u64>,
    /// The leader of each term.
    leader_terms: BTreeMap<u64, LeaderTerm>,
    /// Ended chunks by job and state.
    ended: BTreeMap<JobId, BTreeMap<ChunkState, ChunkSet>>,
    records: RecordChecker,
    /// The ledger, replayed from its journal.
    replay: Replay,
    pub files_seen: BTreeSet<FileId>,
    /// Masters whose state was compared since their last start.
    compared: BTreeSet<Host>,
}

impl History {
    /// Continues with the first state of a new generation.
    pub fn on_restore(&mut self, state: State) {
        self.base = state.index;
        self.state = state;
        self.state.set_replicas(self.replicas);
        self.entries.clear();
        self.leader_terms.clear();
    }

    pub fn on_master_start(&mut self, host: Host, shell: &MasterShell) {
        if self.state.group == 0 {
            // No log entry lists the initial masters.
            let initial_masters: Vec<NodeId> = shell.core.state().members.keys().copied().collect();
            self.state = State::with_initial_masters(&initial_masters);
            self.state.set_replicas(self.replicas);
        }
        let recovered = shell.core.state().index;
        let known = self.state.index;
        assert!(
            recovered <= known,
            "a master starts at index {recovered}, but only {known} entries were ever applied"
        );
        self.checked_to.insert(host, recovered);
        self.compared.remove(&host);
    }

    /// Records that a leader refused a batch as busy. The batch does not count as received.
    pub fn on_refused(&mut self, machines: &[Machine], from: Host, to: Host, error: &wire::Error) {
        let is_batch = error.regarding == Kind::WorkerStatus as u8;
        if !is_batch || ErrorCode::from_number(error.code) != Some(ErrorCode::Busy) {
            return;
        }
        let worker = machines[to.0].node;
        for leader_term in self
            .leader_terms
            .values_mut()
            .filter(|leader_term| leader_term.leader == from)
        {
            leader_term
                .timely
                .retain(|(node, _, batch)| (*node, *batch) != (worker, error.request));
        }
    }

    pub fn on_arrival_at_master(
        &mut self,
        machines: &[Machine],
        shell: &MasterShell,
        from: Host,
        message: &Message<'_>,
        now: Instant,
    ) {
        // Only messages to a leader count.
        let leader_term = self
            .leader_terms
            .get_mut(&shell.core.term())
            .filter(|_| shell.core.is_ready());
        let Some(leader_term) = leader_term else {
            return;
        };

        let sender = message.header().sender();
        if let Message::WorkerStatus(status, _) = message {
            let boot = status.boot;
            if is_alive(machines, sender, boot) && status.num_runs > 0 {
                leader_term.timely.insert((sender, boot, status.batch));
            }
            leader_term.last_received.insert((sender, boot), now);
        } else if let Message::NodeHello(hello, _) = message {
            leader_term.last_received.insert((sender, hello.boot), now);
        } else if let Message::Lost(lost, _) = message {
            let worker = (lost.worker_uuid, lost.worker_boot);
            let received_at = leader_term
                .last_received
                .get(&worker)
                .copied()
                .unwrap_or(leader_term.since);
            let statement = (machines[from.0].boot, lost.request);
            if is_alive(machines, worker.0, worker.1) && now.since(received_at) < GRACE {
                if !leader_term.accepted_losses.contains(&statement) {
                    leader_term
                        .early_losses
                        .insert(statement, received_at + GRACE);
                }
            } else {
                leader_term.early_losses.remove(&statement);
                leader_term.accepted_losses.insert(statement);
            }
        }
    }

    /// Checks the entries that a master has applied since the last call, and applies new ones to
    /// the reference state.
    pub fn advance(
        &mut self,
        host: Host,
        shell: &MasterShell,
        machines: &[Machine],
        journal: &RunJournal,
        now: Instant,
    ) -> Vec<Effect> {
        let name = &machines[host.0].name;
        let mut effects = Vec::new();
        if machines[host.0].is_corrupted {
            return effects;
        }

        let index = shell.core.state().index;
        let term = shell.core.term();
        for next in self.checked_to.get(&host).copied().unwrap_or(0) + 1..=index {
            // Skip entries that this master's snapshot covers: they have been checked already, and
            // its log may still hold outdated entries at these indices.
            if next <= self.state.index && next <= shell.disk.snapshot_index {
                continue;
            }

            let entry = shell.disk.entry(next);
            let entry = entry
                .unwrap_or_else(|| panic!("{name} applied entry {next}, which is not on its disk"));
            // For a membership change, the bytes are in `context`.
            let bytes = if entry.context.is_empty() {
                &entry.data
            } else {
                &entry.context
            };
            let (build, data) = log::split_build(bytes)
                .map_or((None, &bytes[..]), |(build, data)| (Some(build), data));
            let own = shell.core.build();
            assert!(
                build.as_ref().is_none_or(|it| it == own),
                "{name} runs {own}, but applied entry {next} of {build:?}"
            );

            let mark = (trace::fold(0, data), entry.term);
            match self.entries.get((next - self.base) as usize - 1) {
                Some(known) => assert_eq!(
                    *known, mark,
                    "entry {next} of {name} differs from another master's"
                ),
                None => {
                    assert_eq!(next, self.state.index + 1, "{name} skipped an entry");
                    self.entries.push(mark);
                    if let Some(build) = build {
                        assert_eq!(
                            self.build.get_or_insert_with(|| build.clone()),
                            &build,
                            "the build of entry {next}"
                        );
                    }
                    let data = data.to_vec();
                    self.apply(&data, entry.term, machines, journal, now, &mut effects);
                }
            }
        }
        self.checked_to.insert(host, index);

        if shell.core.is_ready() {
            self.check_leader(host, index, term, now);
        }

        let is_due = !self.compared.contains(&host) || index.is_multiple_of(ENTRIES_PER_COMPARISON);
        if index == self.state.index && is_due {
            self.compared.insert(host);
            self.check_equal(shell, name);
        }
        effects
    }

    /// Checks that a term has only one leader, and that this leader starts with all entries that
    /// were applied in earlier terms. Entries of its own term do not count, because other masters
    /// may store them first.
    fn check_leader(&mut self, host: Host, index: u64, term: u64, now: Instant) {
        let leader_term = self.leader_terms.entry(term).or_insert_with(|| {
            let before = self.entries.iter().rposition(|(_, of_entry)| *of_entry < term);
            let before = self.base + before.map_or(0, |position| position as u64 + 1);
            assert!(
                index >= before,
                "a master leads in term {term} from index {index} on, but index {before} was applied before"
            );
            LeaderTerm { leader: host, since: now, ..LeaderTerm::default() }
        });
        assert_eq!(leader_term.leader, host, "two masters lead in term {term}");
    }

    /// Checks that a master which has applied all entries has the expected state.
    pub fn check_equal(&self, shell: &MasterShell, name: &str) {
        let index = self.state.index;
        assert!(
            shell.core.state() == &self.state,
            "{name} has a wrong state at index {index}"
        );
    }

    fn apply(
        &mut self,
        entry: &[u8],
        term: u64,
        machines: &[Machine],
        journal: &RunJournal,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let index = self.state.index + 1;
        let applied = self.state.apply(index, entry);
        if let Some(next) = &applied.switch {
            assert_ne!(
                *next,
                context::build(BROKEN_BUILD),
                "entry {index} switches to a build that has refused"
            );
            self.build = Some(next.clone());
            self.switches.push(index);
        }

        let mut records = &applied.journal[..];
        while let Some(record) = JournalRecord::decode(&mut records) {
            self.replay
                .take(record)
                .expect("the ledger's journal is complete");
        }

        for frame in log::decode_entry(entry).into_iter().flat_map(|it| it.1) {
            if let Ok(LogRequest::Abandon(abandon)) = LogRequest::decode(frame) {
                self.abandoned.insert((abandon.worker, abandon.boot));
            }
        }
        for event in &applied.events {
            self.on_event(event, index, journal, machines);
            effects.extend(self.released_by(event));
        }

        let Ok((_, frames)) = log::decode_entry(entry) else {
            return;
        };
        for (frame, outcome) in frames.into_iter().zip(&applied.outcomes) {
            let is_effective =
                matches!(outcome, master::core::state::RequestOutcome::Changed { .. });
            match LogRequest::decode(frame) {
                Ok(LogRequest::Lost(lost, items)) if is_effective => {
                    self.on_lost(&lost, items, term, machines, now, effects);
                }
                Ok(LogRequest::Results(results))
                    if is_effective && results.state == StatusState::Succeeded =>
                {
                    let batch = (results.worker, results.boot, results.batch);
                    if !self
                        .leader_terms
                        .get(&term)
                        .is_some_and(|leader_term| leader_term.timely.contains(&batch))
                    {
                        let ranges = results.runs.iter().map(|run| run.range());
                        effects.extend(ranges.map(|range| Effect::LateResult {
                            job: results.job,
                            range,
                        }));
                    }
                }
                Ok(LogRequest::RecordFile(recorded)) if is_effective => {
                    self.files_seen.insert(recorded.file.file);
                }
                _ => {}
            }
        }
    }

    /// Returns the effects of the leases that an event releases. A leased chunk runs again after
    /// each release without a result. `leases` checks that it may.
    fn released_by(&self, event: &LogEvent<'_>) -> Vec<Effect> {
        let LogEvent::ChunksWaiting { job, ranges, .. } = event else {
            return Vec::new();
        };

        let is_leased = self
            .state
            .jobs
            .get(job)
            .is_some_and(|it| it.settings.is_leased);
        let released = ranges.iter().filter(|_| is_leased);
        released
            .map(|range| Effect::Lost {
                job: *job,
                range: *range,
            })
            .collect()
    }

    fn on_event(
        &mut self,
        event: &LogEvent<'_>,
        index: u64,
        journal: &RunJournal,
        machines: &[Machine],
    ) {
        self.check_gangs(event, journal, machines);
        let LogEvent::ChunksEnded { job, state, ranges } = event else {
            return;
        };

        let ended = self.ended.entry(*job).or_default();
        for range in ranges {
            for (before, set) in ended.iter() {
                let again = set.count_in(*range);
                assert_eq!(
                    again, 0,
                    "entry {index}: {again} chunks of {range:?} of job {job} were {before} and are now {state}"
                );
            }
            ended.entry(*state).or_default().insert(*range);
            if let Some(job) = self.state.jobs.get(job) {
                self.records.on_ended(job, *range);
            }
        }

        // The jobs for redundant runs are deleted as soon as their results are compared.
        let is_kept = self.state.jobs.contains_key(job);
        for range in ranges
            .iter()
            .filter(|_| *state == ChunkState::Finished && is_kept)
        {
            self.check_finished(*job, *range, journal, machines);
        }
    }

    fn check_gangs(&self, event: &LogEvent<'_>, journal: &RunJournal, machines: &[Machine]) {
        let job = event.job().and_then(|job| self.state.jobs.get(&job));
        let Some(job) = job.filter(|job| job.has_members()) else {
            return;
        };

        let ranges = match event {
            LogEvent::ChunksWaiting { ranges, .. }
            | LogEvent::ChunksEnded {
                ranges,
                state: ChunkState::Finished | ChunkState::Failed,
                ..
            } => ranges,
            LogEvent::JobEnded { .. } => &vec![job.range()],
            _ => return,
        };
        for range in ranges {
            super::gangs::check_attempts(job, *range, journal, |run| {
                self.abandoned.contains(&(run.worker, run.boot))
                    || machines[run.host.0].generation != self.state.generation()
            });
        }
    }

    /// Checks that a finished chunk ran successfully on the worker that its result names.
    fn check_finished(
        &self,
        job: JobId,
        range: ChunkRange,
        journal: &RunJournal,
        machines: &[Machine],
    ) {
        let records = || {
            self.records
                .of(job, range)
                .filter(|record| record.result.is_some())
        };
        assert_eq!(
            records().count(),
            range.count as usize,
            "each finished chunk of job {job} has one result"
        );

        for ChunkRecord { chunk, node, .. } in records() {
            let chunk = *chunk;
            let node = *node;
            let is_it = |run: &&crate::process::RunEntry| {
                Some(run.worker) == node && matches!(run.ended, Some((_, Ending::Succeeded)))
            };
            let name = machines
                .iter()
                .find(|machine| Some(machine.node) == node)
                .map(|machine| &machine.name);
            assert!(
                journal.of_chunk(job, chunk).any(|run| is_it(&run)),
                "chunk {chunk} of job {job} is finished, but never ran successfully on {name:?}"
            );

            let last = journal.of_chunk(job, chunk).last();
            let known = &self.state.jobs[&job];
            assert!(
                !known.settings.is_leased
                    || known.has_members()
                    || last.as_ref().is_some_and(is_it),
                "chunk {chunk} of job {job} is finished, but {last:?} has used its files since"
            );
        }
    }

    fn on_lost(
        &self,
        lost: &wire::Lost,
        items: &[ChunkItem],
        term: u64,
        machines: &[Machine],
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let statement = (lost.boot, lost.request);
        // The leader may have asked the other masters first, so the grace period may have ended
        // meanwhile.
        let until = self
            .leader_terms
            .get(&term)
            .and_then(|leader_term| leader_term.early_losses.get(&statement));
        assert!(
            until.is_none_or(|until| *until <= now),
            "a worker was declared lost within the grace period: {lost:?}"
        );
        if is_alive(machines, lost.worker_uuid, lost.worker_boot) {
            effects.extend(items.iter().map(|item| Effect::Lost {
                job: item.job(),
                range: item.range(),
            }));
        }
    }

    /// Returns the number of chunks that have ended, in all jobs.
    pub fn ended_count(&self) -> u64 {
        let sets = self.ended.values().flat_map(BTreeMap::values);
        sets.map(ChunkSet::len).sum()
    }

    pub fn ended_state(&self, job: JobId, chunk: u32) -> Option<ChunkState> {
        self.state
            .jobs
            .get(&job)
            .and_then(|job| job.ended_state(chunk))
    }

    pub fn attempt(&self, job: JobId, chunk: u32) -> u32 {
        self.state
            .jobs
            .get(&job)
            .map_or(1, |job| job.tries.of(chunk).attempt)
    }

    pub fn check_end(&self, machines: &[Machine], journal: &RunJournal) {
        let live = &self.state.jobs_live;
        let stuck: Vec<String> = live
            .iter()
            .take(STUCK_LISTED_MAX)
            .map(|job| self.stuck(*job, machines))
            .collect();
        assert!(
            live.is_empty(),
            "{} jobs have not ended: {}",
            live.len(),
            stuck.join("; ")
        );

        for (job, ended) in &self.ended {
            let Some(known) = self.state.jobs.get(job) else {
                continue;
            };
            let sets: BTreeMap<_, _> = known.ended_sets().collect();
            let reported: BTreeMap<_, _> = ended.iter().map(|(state, set)| (*state, set)).collect();
            assert!(
                sets == reported,
                "the ended chunks of job {job} differ from the events"
            );
            for range in ended
                .get(&ChunkState::Finished)
                .into_iter()
                .flat_map(ChunkSet::ranges)
            {
                self.check_finished(*job, range, journal, machines);
            }
        }

        let untidy = self.untidy(machines);
        assert!(
            untidy.is_empty(),
            "replicas of files differ from the log: {untidy:?}"
        );
        let short: Vec<_> = self.under_replicated(machines).collect();
        assert!(
            short.is_empty(),
            "{} files have too few replicas: {:?}",
            short.len(),
            &short[..short.len().min(9)]
        );

        self.records.check(&self.state, machines);
        metering::check_end(&self.state, &self.records, journal);
    }

    /// Lists files that have too few replicas. No file needs more replicas than there are storage
    /// nodes.
    pub fn under_replicated(&self, machines: &[Machine]) -> impl Iterator<Item = FileId> + '_ {
        let storages = machines
            .iter()
            .filter(|machine| machine.role == Role::Storage)
            .count();
        let replicas = storages.min(self.replicas as usize);
        let all = self.state.files.all_after(FileId::NIL);
        all.filter(move |(_, known)| !known.is_condemned && known.replicas.len() < replicas)
            .map(|(file, _)| file)
    }

    /// Lists files whose replicas on disk differ from the replicas in the log, and files that are
    /// still to be deleted.
    pub fn untidy(&self, machines: &[Machine]) -> Vec<(FileId, String)> {
        let mut untidy = Vec::new();
        for machine in machines {
            let Some(Process::Storage(storage)) = machine.process.as_ref() else {
                continue;
            };

            let here: BTreeSet<FileId> = storage.disk.list().collect();
            let all = self.state.files.all_after(FileId::NIL);
            let listed: BTreeSet<FileId> = all
                .filter(|(_, known)| known.replicas.contains(&machine.node))
                .map(|(file, _)| file)
                .collect();
            untidy.extend(
                here.difference(&listed)
                    .map(|file| (*file, format!("only on {}", machine.name))),
            );
            untidy.extend(
                listed
                    .difference(&here)
                    .map(|file| (*file, format!("not on {}", machine.name))),
            );
        }

        let all = self.state.files.all_after(FileId::NIL);
        untidy.extend(
            all.filter(|(_, known)| known.is_condemned)
                .map(|(file, _)| (file, "to be deleted".into())),
        );
        untidy
    }

    pub fn on_discarded(&self, machine: &Machine, file: FileId) {
        let known = self.state.files.get(file);
        let is_kept = known.is_some_and(|known| known.replicas.contains(&machine.node));
        assert!(
            !is_kept,
            "{} has deleted {file}, but the log lists its copy",
            machine.name
        );
    }

    /// Describes a job that has not ended.
    fn stuck(&self, id: JobId, machines: &[Machine]) -> String {
        let job = &self.state.jobs[&id];
        let mut text = format!("job {} ({id}) has {:?} open", job.number, job.open);

        let balancers = machines
            .iter()
            .filter_map(|machine| match machine.process.as_ref() {
                Some(Process::LoadBalancer(shell)) => Some(shell),
                Some(_) | None => None,
            });
        let balancer = balancers.max_by_key(|shell| shell.core.epoch());
        for machine in machines {
            if let (Some(balancer), Some(Process::Worker(worker))) =
                (balancer, machine.process.as_ref())
            {
                let assigned = balancer.core.held_by(machine.node, id);
                let held: Vec<u32> = job
                    .open
                    .iter()
                    .filter(|chunk| worker.core.holds(id, *chunk))
                    .collect();
                text += &format!(
                    ", {} holds {held:?}, and {assigned:?} according to the load balancer",
                    machine.name
                );
            }
        }
        text
    }
}

/// Returns true while this boot of a worker runs, paused or not.
pub fn is_alive(machines: &[Machine], worker: NodeId, boot: BootNonce) -> bool {
    machines
        .iter()
        .any(|machine| machine.node == worker && machine.boot == boot && machine.is_up())
}
