//! Chooses how a job gets its files, and explains that choice to the user.
//!
//! The choice is pure. It depends on the options and on the machines, never on the command or on
//! what a file contains.

use std::path::PathBuf;

use client::JobRequest;
use client::report::{Failure, listed};
use client::request::StoredSource;
use wire::job::{InputRole, Project};

use crate::environment::Inheritance;
use crate::surroundings::Surroundings;
use crate::workspace::Rule;
use crate::workspace::kinds::{PathKind, PathKinds};

/// The kind of command that submits a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// It may exit before the job starts.
    Detached,
    /// It waits for the job and answers its file requests, so little has to be uploaded in advance.
    Attended,
    /// Like `Attended`, and it serves the current files of this computer (`workspace::live`).
    Live,
    /// It attaches the job to an agreement, whose sellers can read everything that is sent.
    Buyer,
    /// One of Slurm's commands. Its job neither inherits the rows of another job nor has to match
    /// them.
    Slurm,
}

impl Caller {
    pub(crate) fn is_attended(self) -> bool {
        matches!(self, Self::Attended | Self::Live)
    }
}

/// What `zg` adds to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Submission {
    /// The printed definition of a job. It has its directory, and everything else that it needs.
    Definition,
    /// The job gets only the files and environment variables that its options name.
    Explicit,
    /// The job should behave as its command would here, so it gets more than it names.
    Wish,
}

impl Submission {
    pub(crate) fn of(request: &JobRequest, caller: Caller) -> Self {
        if request.submit_dir.is_some() || request.places.is_some() || has_project_dir(request) {
            Self::Definition
        } else if matches!(caller, Caller::Buyer | Caller::Slurm)
            || request.is_paid()
            || request.noop
        {
            Self::Explicit
        } else {
            Self::Wish
        }
    }

    /// True if the job has the directories, the programs and the environment variables of this
    /// computer. An image has its own, and sees only the project directory.
    pub(crate) fn inherits(self, request: &JobRequest) -> bool {
        self == Self::Wish && request.image.is_none()
    }
}

/// True if a stored tree is the working directory or a layer, as in the printed definition of a
/// job.
pub(crate) fn has_project_dir(request: &JobRequest) -> bool {
    request
        .input
        .iter()
        .filter_map(StoredSource::parse)
        .any(|source| {
            source.path.is_empty()
                || matches!(InputRole::of(source.path.as_bytes()), InputRole::Layer(_))
        })
}

/// The files that chunks see, and the directory in which they run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileMode {
    /// Only the inputs, in a new directory.
    InputsOnly,
    /// The inputs, and the worker's directory that `--cwd` names.
    GivenDirectory,
    /// A workspace, with a private view of the project directory.
    Snapshot,
    /// A workspace around the current directory, which the workers have too.
    InPlace,
}

/// How the files reach the user's paths on a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Delivery {
    Mount,
    /// Copy mode, because of `--copy` or `--no-sandbox`.
    RequestedCopy,
    /// Copy mode, because no worker can mount.
    DefaultCopy,
}

/// Everything that is decided before a file is selected.
#[derive(Debug)]
pub(crate) struct Mode {
    pub caller: Caller,
    pub files: FileMode,
    pub delivery: Delivery,
    /// The kinds of this computer's paths, before the job's own paths are added.
    pub kinds: PathKinds,
    /// See `Submission::inherits`.
    pub inherits: bool,
    /// True if most files can be left to file requests, instead of being stored with the job.
    pub stores_little: bool,
    /// True if the job may start before its new environments are stored.
    pub starts_early: bool,
    /// True if the workers cannot mount the live files of this computer, but have them anyway.
    has_live_files_in_place: bool,
}

impl Mode {
    pub(crate) fn choose(
        request: &JobRequest,
        caller: Caller,
        submission: Submission,
        surroundings: &Surroundings,
    ) -> Result<Self, Failure> {
        let Surroundings { here, sharing, .. } = surroundings;
        if request.copy && request.cwd.is_some() {
            return Err(Failure::usage("--cwd runs in place, and --copy in a copy")
                .hint("Use only one of them"));
        }

        let delivery = if request.copy || request.no_sandbox {
            Delivery::RequestedCopy
        } else if sharing.cannot_mount {
            Delivery::DefaultCopy
        } else {
            Delivery::Mount
        };
        // `--copy` asks for a copy even where the job could run in place.
        let lacks_mounts = delivery != Delivery::Mount && !request.copy;

        let inherits = submission.inherits(request);
        let kinds = if inherits {
            let can_keep_home = delivery == Delivery::Mount && request.cwd.is_none();
            let is_private = sharing.is_only_this_computer && can_keep_home;
            let private_home = here.home.as_deref().filter(|_| is_private);
            let tops = &surroundings.top_directories;
            PathKinds::new(tops, sharing, &surroundings.rules, private_home)
        } else {
            PathKinds::default()
        };

        // A shared directory that is not a project, such as the home, has no private snapshot.
        let is_shared = kinds.is_in_place(&here.path);
        let has_no_snapshot = is_shared && here.project.is_none() && !request.is_cached();
        let has_live_files_in_place = caller == Caller::Live
            && lacks_mounts
            && (is_shared || sharing.is_local_user())
            && request.image.is_none();
        let files = if request.cwd.is_some() {
            FileMode::GivenDirectory
        } else if submission != Submission::Wish || request.no_input {
            FileMode::InputsOnly
        } else if has_no_snapshot || has_live_files_in_place {
            FileMode::InPlace
        } else {
            FileMode::Snapshot
        };

        if lacks_mounts && !files.has_cwd() && has_members(request) {
            return Err(Failure::usage(
                "the members of --nodes share their files through a mount, which this job cannot have",
            )
            .hint("Work in a directory that all workers share: --cwd DIR"));
        }
        Ok(Self {
            caller,
            files,
            delivery,
            kinds,
            inherits,
            // A file that is not stored cannot be compared with what an earlier run has read.
            stores_little: caller.is_attended() && !request.is_cached(),
            starts_early: false,
            has_live_files_in_place,
        })
    }

    /// The mode of a job that is submitted by itself, and has a single chunk.
    pub(crate) fn of_single_chunk(self, request: &JobRequest) -> Self {
        // Members that wait for files could miss the deadline for connecting to each other.
        let starts_early =
            self.stores_little && self.delivery == Delivery::Mount && request.nodes.is_none();
        Self {
            starts_early,
            ..self
        }
    }

    /// True if chunks get a copy of the selected files, because those would otherwise need a mount.
    pub(crate) fn copies(&self, request: &JobRequest, selected: &Project) -> bool {
        self.delivery != Delivery::Mount && selected.needs_mount(request.image.is_some())
    }

    /// True if copy mode was not requested, and the job may run on other machines.
    pub(crate) fn needs_copy_consent(
        &self,
        request: &JobRequest,
        surroundings: &Surroundings,
        selected: &Project,
    ) -> bool {
        self.delivery == Delivery::DefaultCopy
            && self.copies(request, selected)
            && !self.has_live_files_in_place
            && !surroundings.sharing.is_only_this_computer
    }

    /// The directories of the workers in which programs may write, besides those of `--writable`.
    pub(crate) fn writable(
        &self,
        request: &JobRequest,
        surroundings: &Surroundings,
        selected: &Project,
    ) -> Vec<PathBuf> {
        let is_mounted = selected.workspace.is_some() && self.delivery == Delivery::Mount;
        // A reused chunk could not repeat a write.
        if !self.inherits || is_mounted && request.is_cached() {
            return Vec::new();
        }

        let Surroundings { sharing, rules, .. } = surroundings;
        let rules = rules.paths.iter();
        let of_rules = rules.filter(|(_, rule)| matches!(rule, Rule::Shared | Rule::Writable));
        let mut paths = Vec::from_iter(of_rules.map(|(path, _)| path.clone()));
        paths.extend(
            sharing
                .shared
                .iter()
                .chain(&sharing.network_mounts)
                .cloned(),
        );

        // The workspace covers some of them.
        paths.retain(|path| !is_mounted || self.kinds.of(path) != Some(PathKind::Workspace));
        paths
    }

    /// See `JobInputs::has_live_files`.
    pub(crate) fn has_live_files(&self, request: &JobRequest, selected: &Project) -> bool {
        self.caller == Caller::Live && selected.workspace.is_some() && request.nodes.is_none()
    }

    /// Returns `None` if the job gets only the environment variables that its options name.
    pub(crate) fn inheritance(
        &self,
        surroundings: &Surroundings,
        selected: &Project,
    ) -> Option<Inheritance> {
        let home = surroundings.here.home.as_ref();
        let has_shared_home = home.is_some_and(|home| self.kinds.is_in_place(home));

        self.inherits.then_some(if selected.workspace.is_some() {
            Inheritance::Workspace
        } else if self.files.has_cwd() && has_shared_home {
            Inheritance::Home
        } else {
            Inheritance::NoHome
        })
    }

    /// Says why a job that should use the current files of this computer does not.
    pub(crate) fn live_warning(&self, request: &JobRequest, selected: &Project) -> Option<String> {
        let needs_no_mount = self.files == FileMode::InPlace && self.delivery != Delivery::Mount;
        if self.caller != Caller::Live || selected.workspace.is_none() || needs_no_mount {
            return None;
        }
        if request.nodes.is_some() {
            return Some(
                "with --nodes, programs get a snapshot of your files, as with zg run".into(),
            );
        }

        let why = match self.delivery {
            _ if request.image.is_some() => "an image cannot mount your files",
            Delivery::RequestedCopy => "copy mode does not mount your files",
            Delivery::DefaultCopy => "no worker can mount your files",
            Delivery::Mount => return None,
        };
        Some(format!(
            "{why}, so programs get a read-only copy of the project as it is now"
        ))
    }

    /// Says that copy mode was selected by default, and which private files the copy does not have.
    pub(crate) fn copy_note(
        &self,
        request: &JobRequest,
        surroundings: &Surroundings,
        selected: &Project,
        left_out: &[String],
    ) -> Option<String> {
        if !self.copies(request, selected) || self.has_live_files_in_place {
            return None;
        }

        let names = listed(left_out.iter().cloned());
        if self.delivery == Delivery::RequestedCopy {
            return (!left_out.is_empty())
                .then(|| format!("the copy leaves out private files: {names}. See: zg allow"));
        }
        if self.files.has_cwd() {
            let note = "no worker can mount your files, so chunks see only shared directories";
            return Some(note.into());
        }

        let mut note = "no worker can mount your files, so chunks run in a copy of the project \
                        and of --input, at another path"
            .to_owned();
        if !left_out.is_empty() {
            note += &format!(" and without {names}");
        }
        // `--cache` refuses `--cwd`.
        if self.kinds.is_in_place(&surroundings.here.path) && !request.is_cached() {
            note += ". To run them all in this directory instead, add --cwd .";
        }
        Some(note)
    }
}

impl FileMode {
    /// True if the job gets a workspace, unless its directory is hidden.
    pub(crate) fn wants_workspace(self) -> bool {
        matches!(self, Self::Snapshot | Self::InPlace)
    }

    /// True if chunks run in an existing directory of their worker.
    pub(crate) fn has_cwd(self) -> bool {
        matches!(self, Self::GivenDirectory | Self::InPlace)
    }
}

pub(crate) fn has_members(request: &JobRequest) -> bool {
    request.nodes.is_some_and(|count| count.0 > 1)
}

#[cfg(test)]
mod tests;
