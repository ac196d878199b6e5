//! Decides what a worker may do with the current files of this computer.
//!
//! Reading follows the upload policy. Writing needs the rule *send*: in the project by default, and
//! elsewhere from the user. Protected paths, environments and inputs are never written. A rename
//! needs both rights for everything that it moves, so it cannot change the rule of a file.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::{Connection, JobDraft};
use content::Stamp;
use content::workspace::{NodeContent, Workspace};
use live::{Access, Origin, Policy, errno_of};
use node::Clock;
use parking_lot::Mutex;
use rustix::fs::FileType;
use rustix::io::Errno;
use wire::workspace::JobWorkspace;
use wire::{Duration, Instant, JobId};

use super::Notice;
use super::rules::CurrentRules;
use crate::workspace::git;
use crate::workspace::policy::{Verdict, is_own_secret, is_public};
use crate::workspace::protected::{ProtectedPaths, is_control_file, symlink_stays_in};
use crate::workspace::records::{Decisions, WaitCause, WorkspaceRecord};
use crate::workspace::rules::{Rule, UserRules};
use crate::workspace::upload::is_own;

use crate::tree::{FileStatus, changed_at};

/// A change of the rules or of an ignore file takes effect after this time.
const RULES_TIME: Duration = Duration::from_secs(1);

/// The times of files may lag behind the clock by this many microseconds.
const CLOCK_TICK_US: u64 = 20_000;

/// Settings of git that have more bytes are not examined, and count as secret.
const SETTINGS_SIZE_MAX: u64 = 1 << 20;
/// Maximum number of notices, so that a worker cannot flood the terminal.
const NOTICES_MAX: usize = 100;

type LoadRules = Box<dyn Fn() -> Result<UserRules, Failure> + Send + Sync>;

pub(super) struct LivePolicy {
    workspace: JobWorkspace,
    record: WorkspaceRecord,
    /// The job's layers, apart from its environments.
    snapshot: Workspace,
    protected: ProtectedPaths,

    load_rules: LoadRules,
    prompted: Option<JobId>,
    /// The rules, and when they were read.
    rules: Mutex<Option<(CurrentRules, Instant)>>,

    reported: Mutex<BTreeSet<Notice>>,
    on_notice: Box<dyn Fn(Notice) + Send + Sync>,
}

/// Why a path cannot be written.
enum WriteRefusal {
    /// No rule can allow it.
    Protected,
    /// It needs the rule *send*.
    NotAllowed,
    /// It is in the project, and needs consent as for reading.
    Private(Verdict),
    Failed(Errno),
}

impl LivePolicy {
    pub(super) fn new(
        connection: &mut Connection,
        draft: &JobDraft,
        workspace: &JobWorkspace,
        prompted: Option<JobId>,
        on_notice: Box<dyn Fn(Notice) + Send + Sync>,
    ) -> Result<Self, Failure> {
        let mut snapshot = Workspace::default();
        for (file, input) in draft.inputs.iter().zip(&draft.spec.inputs.files) {
            if input.is_layer() && !input.role().is_software() {
                snapshot.push(connection.layer(*file)?);
            }
        }

        // Without the record, no path is in the workspace.
        let record = WorkspaceRecord::load(workspace.origin.grants).unwrap_or_default();
        let cluster_dir = connection.cluster().dir.clone();
        let load_rules = Box::new(move || UserRules::of_cluster(&cluster_dir));
        let policy = Self::of_record(workspace, record, load_rules, on_notice);
        Ok(Self {
            snapshot,
            prompted,
            ..policy
        })
    }

    fn of_record(
        workspace: &JobWorkspace,
        record: WorkspaceRecord,
        load_rules: LoadRules,
        on_notice: Box<dyn Fn(Notice) + Send + Sync>,
    ) -> Self {
        let project = record.grants.project.as_ref().map(|it| it.as_path());
        Self {
            workspace: workspace.clone(),
            protected: ProtectedPaths::of_user(project.unwrap_or(Path::new("/"))),
            record,
            snapshot: Workspace::default(),
            load_rules,
            prompted: None,
            rules: Mutex::default(),
            reported: Mutex::default(),
            on_notice,
        }
    }

    fn with_rules<T>(
        &self,
        decide: impl FnOnce(&mut CurrentRules) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let now = Clock::new().now();
        let mut current = self.rules.lock();
        current.take_if(|(_, read_at)| now.since(*read_at) > RULES_TIME);

        if current.is_none() {
            let user = (self.load_rules)().map_err(|_| Errno::ACCESS)?;
            let decisions = self.prompted.map(Decisions::load).unwrap_or_default();
            let listed_at = self.workspace.origin.listed_at;
            let rules = CurrentRules::new(user, decisions, &self.record.grants, listed_at);
            *current = Some((rules, now));
        }
        decide(&mut current.as_mut().expect("set above").0)
    }

    /// The verdict for an entry of this type. Fails with `ENOENT` if programs do not see it.
    fn visible(&self, path: &Path, kind: FileType) -> Result<Verdict, Errno> {
        if !self.is_in_workspace(path) {
            return Err(Errno::NOENT);
        }

        self.with_rules(|rules| {
            let verdict = rules.verdict(path, kind)?;
            if verdict.rule == Rule::Shared || rules.policy.is_hidden(path, kind, verdict) {
                return Err(Errno::NOENT);
            }
            Ok(verdict)
        })
    }

    /// The type of an existing entry that programs see.
    fn look(&self, path: &Path) -> Result<FileType, Errno> {
        // The server of a network mount may not respond, so a listing must not touch it.
        let is_mount = self.with_rules(|rules| Ok(rules.policy.mounts.is_remote_point(path)))?;
        let found = if is_mount {
            Ok(FileType::Directory)
        } else {
            let found = path.symlink_metadata().map_err(errno_of);
            found.map(|it| FileType::from_raw_mode(it.mode()))
        };

        // The error must not reveal anything about a hidden directory.
        self.visible(path, found.unwrap_or(FileType::RegularFile))?;
        found
    }

    fn list(&self, path: &Path) -> Result<(), Errno> {
        let verdict = self.visible(path, FileType::Directory)?;
        let is_open = self.with_rules(|rules| Ok(rules.policy.may_list(path)))?;
        if verdict.rule == Rule::Ask && !is_open {
            return Err(self.ask(path, verdict, true));
        }
        Ok(())
    }

    fn read(&self, path: &Path) -> Result<(), Errno> {
        let verdict = self.visible(path, FileType::RegularFile)?;
        // A missing file may be about to be created.
        let Ok(metadata) = path.symlink_metadata() else {
            return (verdict.rule == Rule::Send)
                .then_some(())
                .ok_or(Errno::NOENT);
        };

        if is_secret(path, &metadata) {
            return Err(Errno::ACCESS);
        }
        match verdict.rule {
            Rule::Send => Ok(()),
            Rule::Ask | Rule::Hide | Rule::Shared | Rule::Writable => {
                Err(self.ask(path, verdict, false))
            }
        }
    }

    fn write(&self, path: &Path, kind: FileType) -> Result<(), Errno> {
        match self.refusal(path, kind) {
            None => Ok(()),
            Some(WriteRefusal::Failed(errno)) => Err(errno),
            Some(WriteRefusal::Protected) => {
                // Even `git status` tries to write inside `.git`, which needs no message.
                if path.file_name().is_some_and(is_control_file) {
                    self.forbid(path, "only this computer may change .git and .zgignore");
                }
                Err(Errno::ROFS)
            }
            Some(WriteRefusal::Private(verdict)) => Err(self.ask(path, verdict, false)),
            Some(WriteRefusal::NotAllowed) => {
                let subject = match self.project() {
                    Some(project) if path.starts_with(project) => path,
                    Some(_) | None => job::subject_of(&self.workspace, path, kind.is_dir(), is_own),
                };
                self.report(Notice::NotWritable {
                    path: path.to_owned(),
                    subject: subject.to_owned(),
                });
                Err(Errno::ACCESS)
            }
        }
    }

    fn refusal(&self, path: &Path, kind: FileType) -> Option<WriteRefusal> {
        if !matches!(
            kind,
            FileType::RegularFile | FileType::Directory | FileType::Symlink
        ) {
            return Some(WriteRefusal::Failed(Errno::PERM));
        }
        if !self.is_in_workspace(path) {
            return Some(WriteRefusal::Protected);
        }

        let found = self.with_rules(|rules| {
            let user_rule = rules.user_rule(path).map(|(_, rule)| rule);
            Ok((rules.verdict(path, kind)?, user_rule))
        });
        let (verdict, user_rule) = match found {
            Ok(found) => found,
            Err(errno) => return Some(WriteRefusal::Failed(errno)),
        };

        let mut inputs = self.workspace.inputs.iter();
        let is_input = inputs.any(|input| path.starts_with(input));
        let is_secret = path.symlink_metadata().is_ok_and(|it| is_secret(path, &it));
        if is_input
            || is_secret
            || verdict.is_ours
            || verdict.is_software
            || self.protected.contains(path)
        {
            return Some(WriteRefusal::Protected);
        }

        let is_in_project = self.project().is_some_and(|it| path.starts_with(it));
        match verdict.rule {
            Rule::Send if is_in_project || user_rule == Some(Rule::Send) => None,
            Rule::Ask if is_in_project => Some(WriteRefusal::Private(verdict)),
            Rule::Send | Rule::Ask | Rule::Hide | Rule::Shared | Rule::Writable => {
                Some(WriteRefusal::NotAllowed)
            }
        }
    }

    fn is_in_workspace(&self, path: &Path) -> bool {
        let mut roots = self.record.roots.iter();
        roots.any(|root| path.starts_with(root.as_path()))
    }

    fn project(&self) -> Option<&Path> {
        self.record.grants.project.as_ref().map(|it| it.as_path())
    }

    /// Asks for consent, and returns the error for the request until the user has given it.
    fn ask(&self, path: &Path, verdict: Verdict, is_listing: bool) -> Errno {
        let asked = self.with_rules(|rules| {
            if rules.decisions.denies(path) {
                return Err(Errno::ACCESS);
            }
            let rule = rules.user_rule(path).filter(|it| it.1 == Rule::Ask);
            Ok(rule.filter(|_| verdict.is_chosen).map(|(path, _)| path))
        });
        let subject = match asked {
            Ok(Some(with_rule)) => with_rule,
            Ok(None) => job::subject_of(&self.workspace, path, is_listing, is_own),
            Err(errno) => return errno,
        };

        let is_asked = self.report(Notice::Wait(WaitCause::Consent {
            file: path.into(),
            subject: subject.into(),
            is_listing,
            is_over_limit: false,
        }));
        if is_asked {
            Errno::INPROGRESS
        } else {
            Errno::ACCESS
        }
    }

    /// Reports one notice of each kind for each subject. Returns false if there have been too many.
    fn report(&self, notice: Notice) -> bool {
        let mut kind = notice.clone();
        match &mut kind {
            Notice::Wait(WaitCause::Consent { file, .. }) => file.0.clear(),
            Notice::NotWritable { path, .. } | Notice::Forbidden { path, .. } => path.clear(),
            Notice::Wait(WaitCause::Failure(_)) | Notice::Slow => {}
        }

        let mut reported = self.reported.lock();
        if reported.len() < NOTICES_MAX && reported.insert(kind.clone()) {
            (self.on_notice)(notice);
        }
        reported.contains(&kind)
    }

    fn symlink(&self, path: &Path, target: &Path) -> Result<(), Errno> {
        // As for `--get`: a local program must not be led to write elsewhere.
        let project = self.project().filter(|it| path.starts_with(it));
        let directory = project.or(path.parent()).unwrap_or(path);
        if symlink_stays_in(path, target, directory) {
            Ok(())
        } else {
            self.forbid(path, "a symlink must point to a place inside the project");
            Err(Errno::PERM)
        }
    }

    fn forbid(&self, path: &Path, why: &'static str) {
        let path = path.to_owned();
        self.report(Notice::Forbidden { path, why });
    }

    /// Checks an entry that is moved, and everything below it.
    fn check_tree(&self, from: &Path, to: &Path) -> Result<(), Errno> {
        let kind = self.look(from)?;
        self.write(from, kind)?;
        self.write(to, kind)?;
        if let Ok(replaced) = self.look(to) {
            self.write(to, replaced)?;
        }

        let mut open = vec![(from.to_owned(), kind)];
        while let Some((path, kind)) = open.pop() {
            let inner = path.strip_prefix(from).expect("it is below");
            let moved = PathBuf::from_iter(to.iter().chain(inner));
            if self.refusal(&path, kind).is_some() || self.protected.contains(&moved) {
                return Err(Errno::ACCESS);
            }

            if kind.is_symlink() {
                self.symlink(&moved, &path.read_link().map_err(errno_of)?)?;
            } else if kind.is_dir() {
                for entry in fs::read_dir(&path).map_err(errno_of)? {
                    let entry = entry.map_err(errno_of)?;
                    let mode = entry.metadata().map_err(errno_of)?.mode();
                    open.push((entry.path(), FileType::from_raw_mode(mode)));
                }
            }
        }
        Ok(())
    }

    /// True if the snapshot has the content of this file.
    fn is_in_snapshot(&self, path: &Path, metadata: &Metadata) -> bool {
        let node = self.snapshot.find(path).node();
        let Some(NodeContent::Known(at)) = node.map(|node| self.snapshot.content(&node)) else {
            return false;
        };

        let stored = self.snapshot.entry(at);
        Stamp::of(metadata).matches(stored.length(), stored.modified())
            && changed_at(&Stamp::of(metadata)).0 + CLOCK_TICK_US
                < self.workspace.origin.listed_at.0
    }

    /// True for a directory of software that does not contain the project.
    fn is_software(&self, path: &Path) -> bool {
        let verdict = self.visible(path, FileType::Directory);
        verdict.is_ok_and(|it| it.is_software)
            && !self.project().is_some_and(|it| it.starts_with(path))
    }
}

impl Policy for LivePolicy {
    fn check(&self, path: &Path, access: Access) -> Result<(), Errno> {
        let path = absolute(path);
        match access {
            Access::Look => self.look(&path).map(drop),
            Access::List => self.list(&path),
            Access::Read => self.read(&path),
            Access::Write(kind) => self.write(&path, kind),
        }
    }

    /// The rules of a directory must stay readable, and those of a public one are not trusted.
    fn check_directory_mode(&self, mode: u32) -> Result<(), Errno> {
        if mode & 0o500 != 0o500 || is_public(mode) {
            return Err(Errno::PERM);
        }
        Ok(())
    }

    fn check_symlink(&self, path: &Path, target: &Path) -> Result<(), Errno> {
        self.symlink(&absolute(path), target)
    }

    fn check_move(&self, from: &Path, to: &Path) -> Result<(), Errno> {
        self.check_tree(&absolute(from), &absolute(to))
    }

    fn is_read_only(&self, path: &Path) -> bool {
        let path = absolute(path);
        let refusal = self.look(&path).map(|kind| self.refusal(&path, kind));
        !matches!(refusal, Ok(None | Some(WriteRefusal::Private(_))))
    }

    fn origin(&self, path: &Path, metadata: &Metadata) -> Origin {
        let path = absolute(path);
        if metadata.is_dir() && self.is_software(&path) || has_credentials(&path, metadata) {
            Origin::Private
        } else if metadata.is_file() && self.is_in_snapshot(&path, metadata) {
            Origin::Snapshot
        } else {
            Origin::Server
        }
    }

    fn on_slow(&self) {
        self.report(Notice::Slow);
    }
}

fn absolute(path: &Path) -> PathBuf {
    Path::new("/").join(path)
}

/// True for a file whose content no rule reveals.
fn is_secret(path: &Path, metadata: &Metadata) -> bool {
    is_own_secret(path, FileStatus::of(metadata)) || has_credentials(path, metadata)
}

/// True for git's settings if they have a password. The snapshot has them without it.
fn has_credentials(path: &Path, metadata: &Metadata) -> bool {
    let is_settings = metadata.is_file() && git::is_configuration(path);
    let has_none = |text: Vec<u8>| git::without_credentials(&text) == text;
    is_settings && (metadata.len() > SETTINGS_SIZE_MAX || !fs::read(path).is_ok_and(has_none))
}

#[cfg(test)]
mod tests;
