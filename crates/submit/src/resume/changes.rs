//! Finds what has changed since the jobs of a study, and sorts it into the changes of single rows
//! and those that concern all rows.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use client::escape::printable;
use client::explain::difference::{
    COMMAND, LocalTrees, changed_input, changed_options, changed_variables, unless_gone,
};
use client::report::Failure;
use client::{Connection, JobDraft};
use wire::job::JobSpec;
use wire::path::as_path;
use wire::stream::ClientStdin;

use super::NewJob;
use super::earlier::EarlierStudy;
use super::own_files::OwnFiles;
use super::snapshot::{Present, Snapshot};
use crate::surroundings::Here;
use crate::url::Import;
use crate::workspace::software::is_environment;

/// A new job with the study that it continues.
#[derive(Clone, Copy)]
pub(super) struct Stage<'a> {
    /// The position of the job in its graph.
    pub position: usize,
    pub new: &'a NewJob<'a>,
    pub study: &'a EarlierStudy,
}

/// The changes for all jobs of a submission.
pub(super) struct Changes<'a> {
    pub here: &'a Here,
    stages: Vec<Stage<'a>>,
    local: &'a LocalTrees<'a>,
    imports: &'a [Import],
    own_files: OwnFiles<'a>,
    /// The files that the tables and the jobs were read from.
    sources: BTreeSet<PathBuf>,
    /// By stage, and by the position of the newest job that is part of the snapshot.
    snapshots: BTreeMap<(usize, usize), Snapshot>,
}

impl<'a> Changes<'a> {
    pub(super) fn new(
        here: &'a Here,
        stages: Vec<Stage<'a>>,
        local: &'a LocalTrees<'a>,
        imports: &'a [Import],
        sources: &[PathBuf],
    ) -> Self {
        let jobs = stages.iter().flat_map(|stage| &stage.study.jobs);
        Self {
            own_files: OwnFiles::new(jobs.map(|job| &job.of_study).collect(), here),
            sources: sources
                .iter()
                .flat_map(|path| both_paths(here, path))
                .collect(),
            snapshots: BTreeMap::new(),
            here,
            stages,
            local,
            imports,
        }
    }

    /// True if a file or directory of a row differs from what the study's job at `version` saw.
    /// `is_input` is true if an option names it, so that it is certainly no output.
    pub(super) fn has_changed_for_row(
        &mut self,
        connection: &mut Connection,
        stage: Stage<'_>,
        version: usize,
        path: &[u8],
        is_input: bool,
    ) -> Result<bool, Failure> {
        let fingerprints = &stage.new.local.fingerprints;
        let before = stage.study.jobs[version].fingerprints.get(path);
        let now = fingerprints.get(path);
        if before == now && !fingerprints.is_too_large(path) {
            return Ok(false);
        }

        // A path that did not exist when the row ran may be its output in a shared directory.
        let has_other_fingerprint = before != now && (before.is_some() || is_input);
        let found = self.compare(connection, stage, version, path)?;
        Ok(found.unwrap_or(has_other_fingerprint))
    }

    /// Like `has_changed_for_row`, for a row that the new job does not have, and has no fingerprints
    /// of.
    pub(super) fn has_changed_for_old_row(
        &mut self,
        connection: &mut Connection,
        stage: Stage<'_>,
        version: usize,
        path: &[u8],
    ) -> Result<bool, Failure> {
        if let Some(has_changed) = self.compare(connection, stage, version, path)? {
            return Ok(has_changed);
        }

        let earlier = &stage.study.jobs[version];
        let fingerprints = &stage.new.local.fingerprints;
        if fingerprints.get(path).is_some() {
            return Ok(earlier.fingerprints.has_changed(fingerprints, path));
        }
        Ok(is_in_place(&earlier.draft.spec, as_path(path))
            && earlier.fingerprints.has_changed_in_place(path))
    }

    /// Compares a path by the layers. `None` if they show no change, but may not show all.
    fn compare(
        &mut self,
        connection: &mut Connection,
        stage: Stage<'_>,
        version: usize,
        path: &[u8],
    ) -> Result<Option<bool>, Failure> {
        let mut is_incomplete = false;
        for path in both_paths(self.here, as_path(path)) {
            let present = self.present(stage);
            let found = self
                .snapshot(connection, stage, version)?
                .compare(&path, present);
            is_incomplete |= found.is_incomplete;
            for change in &found.changes {
                if !self.own_files.is_result(connection, change)? {
                    return Ok(Some(true));
                }
            }
        }
        Ok((!is_incomplete).then_some(false))
    }

    /// Names the changes that concern all rows of a stage.
    pub(super) fn of_all_rows(
        &mut self,
        connection: &mut Connection,
        stage: Stage<'_>,
    ) -> Result<Vec<String>, Failure> {
        let earlier = &stage.study.jobs[0];
        let new = stage.new.draft;

        let mut changed = changed_options(&earlier.draft, new);
        if stage.study.extends_command {
            changed.retain(|name| name != COMMAND);
        }
        if earlier.draft.spec.inputs.client_stdin == ClientStdin::Pipe {
            changed.push("the piped input".into());
        }
        changed.extend(self.changed_files(connection, stage)?);
        changed.extend(changed_input(connection, &earlier.draft, new, self.local)?);
        for import in self.imports {
            if new.spec.inputs.uses.contains(&import.draft.job)
                && !had_import(connection, &earlier.draft, import)?
            {
                changed.push(import.summary.clone());
            }
        }
        changed.extend(changed_variables(&earlier.draft, new));
        Ok(changed)
    }

    fn changed_files(
        &mut self,
        connection: &mut Connection,
        stage: Stage<'_>,
    ) -> Result<Vec<String>, Failure> {
        let present = self.present(stage);
        let snapshot = self.snapshot(connection, stage, 0)?;
        let changes = snapshot.compare(Path::new("/"), present).changes;
        let of_rows = if changes.is_empty() {
            BTreeSet::new()
        } else {
            self.paths_of_rows()
        };

        let mut paths = BTreeSet::new();
        for change in changes {
            let path = &change.path;
            let is_in = |set: &BTreeSet<PathBuf>| path.ancestors().any(|above| set.contains(above));
            let is_of_row = is_in(&of_rows) && !is_in(present.named);
            let is_incidental = (self.sources.contains(path) || self.own_files.is_output(path))
                && !present.named.contains(path);
            if !is_of_row && !is_incidental && !self.own_files.is_result(connection, &change)? {
                let environment = path.ancestors().skip(1).find(|above| is_environment(above));
                paths.insert(environment.unwrap_or(path).to_owned());
            }
        }

        // No layer describes the files that chunks use in place.
        let before = &stage.study.jobs[0].fingerprints;
        for path in present.named {
            if before.has_changed(&stage.new.local.fingerprints, path.as_os_str().as_bytes()) {
                paths.insert(path.clone());
            }
        }

        let mut paths = Vec::from_iter(paths);
        paths.sort_by_key(|path| !present.named.contains(path));
        let shown = paths.iter().map(|path| self.here.shown(path));
        Ok(shown.map(|path| printable(path.as_bytes())).collect())
    }

    /// The files and directories that belong to a row of any stage, now or earlier.
    fn paths_of_rows(&self) -> BTreeSet<PathBuf> {
        let mut typed = BTreeSet::new();
        for stage in &self.stages {
            let earlier = stage.study.jobs.iter().map(|job| &job.fingerprints);
            for fingerprints in earlier.chain([&stage.new.local.fingerprints]) {
                typed.extend(fingerprints.paths());
            }
        }
        typed
            .into_iter()
            .flat_map(|path| both_paths(self.here, path))
            .collect()
    }

    fn present<'b>(&self, stage: Stage<'b>) -> Present<'b>
    where
        'a: 'b,
    {
        Present {
            here: self.here,
            workspace: &stage.new.workspace,
            named: &stage.new.local.named,
        }
    }

    /// A job has compared the files of the earlier ones, so those only add what it does not know.
    fn snapshot(
        &mut self,
        connection: &mut Connection,
        stage: Stage<'_>,
        version: usize,
    ) -> Result<&Snapshot, Failure> {
        Ok(match self.snapshots.entry((stage.position, version)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(entry) => {
                let jobs = &stage.study.jobs[version..];
                let numbers =
                    BTreeSet::from_iter(jobs.iter().map(|job| job.of_study.record.number));
                let is_partial = jobs[0]
                    .of_study
                    .kept
                    .origins
                    .keys()
                    .any(|origin| !numbers.contains(origin));
                let jobs =
                    Vec::from_iter(jobs.iter().map(|job| (job.of_study.record.job, &job.draft)));
                entry.insert(Snapshot::load(connection, &jobs, self.local, is_partial)?)
            }
        })
    }
}

/// True if the chunks of a job have used a local path in a shared directory.
fn is_in_place(spec: &JobSpec, path: &Path) -> bool {
    let Ok(real) = path.canonicalize() else {
        return false;
    };
    let Some(workspace) = &spec.project.workspace else {
        return spec.host.cwd.is_some();
    };

    let mut shared = workspace.shared.iter().chain(&workspace.in_place);
    workspace.root_of(&real).is_none() && shared.any(|directory| real.starts_with(directory))
}

/// The absolute path of a typed one, and its real path if that is another.
pub(crate) fn both_paths(here: &Here, typed: &Path) -> BTreeSet<PathBuf> {
    let path = here.absolute(typed);
    path.canonicalize().into_iter().chain([path]).collect()
}

/// True if a job has imported the same objects. Each submission has its own import job, whose table
/// lists the object versions.
fn had_import(
    connection: &mut Connection,
    earlier: &JobDraft,
    import: &Import,
) -> Result<bool, Failure> {
    for job in &earlier.spec.inputs.uses {
        let found = connection.job_by_id(*job);
        let other = unless_gone(found.and_then(|job| connection.definition(&job)))?;
        if other.is_some_and(|other| {
            other.spec.table == import.draft.spec.table && other.inputs == import.draft.inputs
        }) {
            return Ok(true);
        }
    }
    Ok(false)
}
