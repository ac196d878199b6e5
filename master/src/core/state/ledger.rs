//! Commands and results that change the ledger.

use std::collections::BTreeSet;

use ledger::{
    Applied, Genesis, Kind, Ledger, Name, OwnedWorker, PublicKey, SignedCommand, StoredShard,
    TaskRunEnd,
};

use wire::event::LogEvent;
use wire::record::NodeRecord;
use wire::{AccountId, ClientKey, FileClass, FileId, Hash, JobId, NodeId, Role};

use super::super::entry::{ArchivedShard, Submit};
use super::directory::gateway_account;
use super::redundant_runs::COMPARED_MAX;
use super::{AppliedEntry, RequestOutcome, State};

/// Interval at which the signing keys of expired tokens are revoked, in seconds.
const EXPIRY_CHECK_S: u64 = 60;

/// Why a seller cannot offer a worker.
#[derive(Debug, thiserror::Error)]
enum OfferError {
    #[error("'{seller}' has no worker to offer: run zg invite worker")]
    NoWorker { seller: Name },
    #[error("'{seller}' owns no worker '{word}': see zg node list")]
    UnknownWorker { seller: Name, word: String },
    #[error("'{seller}' has several workers: name one with --node")]
    SeveralWorkers { seller: Name },
    #[error("'{seller}' has several workers '{word}': use the uuid of one")]
    AmbiguousName { seller: Name, word: String },
    #[error(
        "{name} cannot be sold: other accounts' jobs need a sandbox, and their own user ids and cgroups. Start it as root, and see its log"
    )]
    NotIsolated { name: String },
}

impl State {
    pub(super) fn command(
        &mut self,
        command: &[u8],
        sender: ClientKey,
        journal: &mut Vec<u8>,
    ) -> RequestOutcome {
        if let Some((name, key)) = self.authorized_key(command, sender) {
            return self.authorize(command, (name, key), sender, journal);
        }

        let account = self.caller(sender).account();
        let jobs = Ledger::deleted_protocol(command).and_then(|protocol| self.paid.get(&protocol));
        if let Some((number, _)) = jobs.and_then(|jobs| jobs.first_key_value()) {
            return RequestOutcome::refused(format!(
                "this protocol pays for job {number}: wait for it, or cancel it"
            ));
        }
        if let Some(number) =
            Ledger::deleted_protocol(command).and_then(|it| self.meter.stopping_job(it, self.stamp))
        {
            let detail = format!(
                "the stopped runs of job {number} may not all be paid yet: try again in a minute"
            );
            return RequestOutcome::refused(detail);
        }

        if let Some(job) = Ledger::attached_job(command).map(JobId)
            && let Err(refused) = self.check_attached(job, account)
        {
            return refused;
        }

        if let Some((seller, word)) =
            Ledger::offered_node(command).filter(|_| self.ledger.is_some())
        {
            let stamp = self.stamp.0;
            return match self.machine_of(seller, &word) {
                Ok(machine) => self.change_ledger(journal, |ledger| {
                    ledger.apply_on(command, Some(&machine), stamp)
                }),
                Err(why) => RequestOutcome::refused(why.to_string()),
            };
        }
        if let Some(stored) = Ledger::pushed_shard(command) {
            return self.push_shard(command, &stored, journal);
        }

        // A command that runs a task must come with a job, which only the leader can add. See
        // `run_task`.
        if SignedCommand::decode(command).is_ok_and(|command| command.kind == Kind::RunTask as u16)
        {
            return RequestOutcome::refused("a command that runs a task must include its job");
        }

        // Tasks and containers are visible to other accounts, so the sender must hold their image
        // files.
        let images = Ledger::images_in(command);
        if let Some(file) = images
            .iter()
            .filter_map(|image| stored_image(image))
            .find(|file| !self.may_read(*file, account))
        {
            return RequestOutcome::UnknownFile { file };
        }

        let outcome = self.apply_command(command, journal);
        let changes_images = [Kind::SetTaskStatus, Kind::RemoveTask].map(|kind| kind as u16);
        if SignedCommand::decode(command)
            .is_ok_and(|command| changes_images.contains(&command.kind))
        {
            self.keep_images();
        }
        outcome
    }

    /// Binds a key to a login. An account's first key also registers the account in the ledger.
    fn authorize(
        &mut self,
        command: &[u8],
        (name, key): (Name, PublicKey),
        login: ClientKey,
        journal: &mut Vec<u8>,
    ) -> RequestOutcome {
        let is_unknown = |state: &Self| {
            state
                .ledger
                .as_ref()
                .is_none_or(|ledger| ledger.account(name).is_none())
        };
        if is_unknown(self) {
            let outcome = self.apply_command(command, journal);
            if is_unknown(self) {
                return outcome;
            }
        }
        let stamp = self.stamp.0;
        self.change_ledger(journal, |ledger| ledger.add_key(name, key, login.0, stamp))
    }

    /// Keeps references to the current images of tasks, and releases all other images.
    fn keep_images(&mut self) {
        let files = self
            .ledger
            .iter()
            .flat_map(Ledger::task_images)
            .map(|digest| FileId::of(Hash(digest)));
        let files: BTreeSet<FileId> = files
            .filter(|file| self.files.get(*file).is_some())
            .collect();
        files
            .difference(&self.image_files)
            .for_each(|file| self.files.need(*file));
        self.image_files
            .difference(&files)
            .for_each(|file| self.files.release(*file, self.stamp));
        self.image_files = files;
    }

    /// Refuses a job that cannot run on other accounts' nodes under an agreement.
    fn check_attached(&self, id: JobId, account: AccountId) -> Result<(), RequestOutcome> {
        let job = self
            .jobs
            .get(&id)
            .filter(|job| self.directory.is_operator(account) || job.owner == account);
        let job = job.ok_or(RequestOutcome::UnknownJob { job: id })?;
        let number = job.number;
        let why = match job {
            _ if job.open.is_empty() => "has ended",
            _ if job.settings.redundant_run.is_some() => "is a redundant run of another job",
            _ if !job.control.is_held => "is not held: submit it with --hold",
            _ if !job.redundant_runs.is_empty() => "already has redundant runs",
            _ if job.open.len() > COMPARED_MAX => {
                "has too many chunks to be compared: submit several jobs"
            }
            _ if job.payer.is_some() => {
                "is paid for by a protocol, and an agreement would pay again"
            }
            _ => match job.settings.needs_own_workers {
                Some(option) => {
                    &format!("uses {option}, which does not work on the workers of other accounts")
                }
                None => return Ok(()),
            },
        };
        Err(RequestOutcome::refused(format!("job {number} {why}")))
    }

    /// Finds the worker that a seller offers, by its name or uuid. An empty name selects the
    /// seller's only worker.
    fn machine_of(&self, seller: Name, word: &str) -> Result<OwnedWorker, OfferError> {
        let cluster = self.ledger.as_ref().map(Ledger::cluster_account);
        let is_own = |node: &&NodeRecord| {
            node.role == Role::Worker
                && self.owner_of_node(node.node).map(Name::of).or(cluster) == Some(seller)
        };
        let is_named = |node: &&NodeRecord| {
            let name = node.node_name();
            word.is_empty()
                || name.matches(word, name.owner)
                || word.parse().ok() == Some(node.node)
        };
        let found: Vec<&NodeRecord> = self
            .nodes
            .values()
            .filter(is_own)
            .filter(is_named)
            .take(2)
            .collect();

        let node = match found[..] {
            [node] => node,
            [] if word.is_empty() => {
                return Err(OfferError::NoWorker { seller });
            }
            [] => {
                return Err(OfferError::UnknownWorker {
                    seller,
                    word: word.into(),
                });
            }
            _ if word.is_empty() => {
                return Err(OfferError::SeveralWorkers { seller });
            }
            _ => {
                return Err(OfferError::AmbiguousName {
                    seller,
                    word: word.into(),
                });
            }
        };

        if self.owner_of_node(node.node).is_some() && !node.can_be_sold() {
            return Err(OfferError::NotIsolated {
                name: node.name.clone(),
            });
        }

        let uuid = node.node.0;
        Ok(OwnedWorker {
            uuid,
            node_id: ledger::node_id(&uuid),
            name: node.name.clone(),
            cpus: (node.cpus_milli / 1_000).max(1),
            memory: node.memory >> 20,
        })
    }

    /// True if this is the gateway account and it needs to store this file as the image of a new
    /// task.
    pub fn brings_image(&self, account: AccountId, file: FileId) -> bool {
        let is_image = |ledger: &Ledger| {
            ledger
                .new_images()
                .any(|image| stored_image(image) == Some(file))
        };
        account == gateway_account()
            && self.files.get(file).is_some()
            && self.ledger.as_ref().is_some_and(is_image)
    }

    /// True if the file is the `datadir` of a protocol that pays for this researcher, or a part of
    /// it. The owner of the protocol must have stored it.
    pub(super) fn is_in_datadir(&self, researcher: AccountId, file: FileId) -> bool {
        let mut datadirs = self
            .ledger
            .iter()
            .flat_map(|ledger| ledger.datadirs_for(Name::of(researcher)));
        datadirs.any(|(owner, datadir)| {
            let has_it = |tree: FileId| tree == file || self.files.has_part(tree, file);
            let is_held = |owner| self.files.has_hold(file, owner);
            datadir.parse().is_ok_and(has_it)
                && self.directory.of_ledger(owner).is_some_and(is_held)
        })
    }

    fn apply_command(&mut self, command: &[u8], journal: &mut Vec<u8>) -> RequestOutcome {
        let stamp = self.stamp.0;
        self.change_ledger(journal, |ledger| ledger.apply(command, stamp))
    }

    /// Starts a task: adds the run to the ledger and its job to the log, or neither.
    pub(super) fn run_task<'a>(
        &mut self,
        command: &[u8],
        submit: &Submit<'a>,
        owner: AccountId,
        applied: &mut AppliedEntry<'a>,
    ) -> RequestOutcome {
        if let Some(missing) = submit
            .body
            .inputs
            .iter()
            .find(|file| self.files.get(**file).is_none())
        {
            return RequestOutcome::UnknownFile { file: *missing };
        }

        // The signer of the command can predict the job's uuid, and may have used it for another
        // job.
        let is_run = self
            .ledger
            .as_ref()
            .is_some_and(|ledger| ledger.has_run(submit.job.0));
        if !is_run && self.known_job(submit.job, submit.frame).is_some() {
            return RequestOutcome::refused(format!(
                "job {} already exists and is not a task run",
                submit.job
            ));
        }
        if !is_run
            && let Err(refused) = self
                .check_project(&submit.spec, owner)
                .and_then(|()| self.payer(&submit.spec))
        {
            return refused;
        }

        let is_hidden = |file: &FileId| {
            let digest = self.files.get(*file).map(|known| known.hash.0);
            self.ledger
                .as_ref()
                .zip(digest)
                .is_some_and(|(ledger, digest)| ledger.is_image_private(digest, owner))
        };
        if submit.body.inputs.iter().any(is_hidden) {
            return RequestOutcome::not_allowed(
                "the image of this task needed a password, so only its owner may run it",
            );
        }

        let outcome = self.apply_command(command, &mut applied.journal);
        // The run exists unless the ledger refused the command.
        if self
            .ledger
            .as_ref()
            .is_some_and(|ledger| ledger.has_run(submit.job.0))
        {
            // The account that may run a task may use its image.
            for file in submit.body.inputs {
                self.files.hold(*file, owner);
            }
            self.submit(submit, owner, applied);
        }
        outcome
    }

    pub(super) fn tick_ledger(
        &mut self,
        alive: &[NodeId],
        journal: &mut Vec<u8>,
    ) -> RequestOutcome {
        let stamp = self.stamp.0;
        if self.ledger.as_ref().is_some_and(|ledger| {
            ledger.block_epoch() / EXPIRY_CHECK_S != stamp / 1_000_000 / EXPIRY_CHECK_S
        }) {
            self.end_logins(journal);
        }
        if !alive.is_empty() {
            let nodes: Vec<_> = alive.iter().map(|node| node.0).collect();
            self.change_ledger(journal, |ledger| ledger.on_nodes_up(&nodes, stamp));
        }
        self.change_ledger(journal, |ledger| ledger.tick(stamp))
    }

    /// Creates the ledger. Two leaders may both have proposed this; the first proposal wins.
    pub(super) fn found_ledger(
        &mut self,
        genesis: &Genesis,
        journal: &mut Vec<u8>,
    ) -> RequestOutcome {
        if self.ledger.is_some() {
            return RequestOutcome::Changed { changed: 0 };
        }
        let (ledger, record) = Ledger::new(genesis, self.stamp.0);
        journal.extend(record);
        let hash = ledger.hash();
        self.ledger = Some(ledger);
        RequestOutcome::Replied {
            reply: Vec::new(),
            hash,
        }
    }

    /// Reports ended jobs to the ledger: the results of task runs, and the work to pay for.
    pub(super) fn settle_work(&mut self, events: &[LogEvent<'_>], journal: &mut Vec<u8>) {
        let Some(ledger) = &mut self.ledger else {
            return;
        };
        for event in events {
            let LogEvent::JobEnded { job, .. } = event else {
                continue;
            };
            // A redundant run may have been deleted as soon as it ended.
            let Some(job) = self.jobs.get(job) else {
                continue;
            };
            journal.extend(Self::end_agreement_of(ledger, job.job, self.stamp));
            let counts = job.counts();
            let end = TaskRunEnd {
                finished: counts.finished,
                failed: counts.failed,
                canceled: counts.canceled + counts.aborted - counts.killed,
                killed: counts.killed,
                started_us: job.started_at.unwrap_or_default().0,
                ended_us: job.ended_at().0,
            };
            journal.extend(ledger.end_run(job.job.0, end, self.stamp.0).record);
            if job.payer.is_some() {
                journal.extend(ledger.settle_work(job.number, self.stamp.0).record);
            }
        }
    }

    /// Replaces the rows of a shard with a reference to the stored file, if its content matches
    /// this state.
    pub(super) fn archive_shard(
        &mut self,
        archived: &ArchivedShard,
        journal: &mut Vec<u8>,
    ) -> RequestOutcome {
        let ArchivedShard { shard, ref file } = *archived;
        let bytes = self
            .ledger
            .as_ref()
            .map(|ledger| ledger.shard_content(shard))
            .unwrap_or_default();
        if let Err(refused) = expect_content(&bytes, shard, (file.file, file.hash, file.length)) {
            return refused;
        }
        if let Err(refused) = self.files.store(file, &[], self.stamp) {
            return refused;
        }
        let stored = StoredShard::new(shard, file.file.0, &bytes);
        let stamp = self.stamp.0;
        let mut is_pushed = false;
        let outcome = self.change_ledger(journal, |ledger| {
            let applied = ledger.push_stored(&stored, stamp);
            is_pushed = applied.reply.outcome.is_ok();
            applied
        });
        if is_pushed {
            self.keep_shard(file.file);
        }
        outcome
    }

    /// Archives a shard in a file that a user has uploaded.
    fn push_shard(
        &mut self,
        command: &[u8],
        stored: &StoredShard,
        journal: &mut Vec<u8>,
    ) -> RequestOutcome {
        let file = FileId(stored.file);
        let Some(known) = self.files.get(file) else {
            return RequestOutcome::UnknownFile { file };
        };
        let bytes = self
            .ledger
            .as_ref()
            .map(|ledger| ledger.shard_content(stored.shard))
            .unwrap_or_default();
        if let Err(refused) = expect_content(&bytes, stored.shard, (file, known.hash, known.length))
        {
            return refused;
        }
        let outcome = self.apply_command(command, journal);
        if self
            .ledger
            .as_ref()
            .is_some_and(|ledger| ledger.has_segment(stored.file))
        {
            self.keep_shard(file);
        }
        outcome
    }

    /// Keeps a shard's archive file permanently.
    fn keep_shard(&mut self, file: FileId) {
        self.files.set_class(file, FileClass::Segment);
        if self.shard_files.insert(file) {
            self.files.need(file);
        }
    }

    fn change_ledger(
        &mut self,
        journal: &mut Vec<u8>,
        change: impl FnOnce(&mut Ledger) -> Applied,
    ) -> RequestOutcome {
        let Some(ledger) = &mut self.ledger else {
            return RequestOutcome::refused("this cluster has no ledger");
        };
        let Applied { reply, record, .. } = change(ledger);
        journal.extend(record);
        RequestOutcome::Replied {
            reply: reply.encode(),
            hash: ledger.hash(),
        }
    }
}

/// Refuses a file whose content differs from the rows of the shard.
fn expect_content(
    bytes: &[u8],
    shard: u16,
    (file, hash, length): (FileId, Hash, u64),
) -> Result<(), RequestOutcome> {
    if (content::hash_bytes(bytes), bytes.len() as u64) == (hash, length) {
        return Ok(());
    }
    Err(RequestOutcome::refused(format!(
        "file {file} does not match shard {shard}: see zg ledger contract shards"
    )))
}

/// Parses a task's repository of the form `file:UUID`.
fn stored_image(repository: &str) -> Option<FileId> {
    repository.strip_prefix("file:")?.parse().ok()
}
