//! The definition of an executor's jobs, with a workspace that is renewed when it is outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::report::Failure;
use client::{Connection, JobDraft, JobRequest, Staged};
use submit::draft::{self, Defaults};
use submit::workspace::watch::WorkspaceListing;
use wire::job::RESERVED_PATH;
use wire::stream::ClientStdin;
use wire::workspace::SOFTWARE_LAYER_PATH;
use wire::{JobId, WallTime};

use crate::frame::{Definition, Demand};
use crate::history::Version;
use crate::{Shared, lock, system_failure};

/// The directory of the inputs that are blobs.
const BLOBS_PATH: &str = ".ziggurat";

pub(super) struct WorkspaceSource {
    request: JobRequest,
    command: Vec<String>,
    variables: BTreeMap<String, Option<String>>,
    current: Option<Arc<ExecutorWorkspace>>,
    stored_blobs: BTreeMap<String, Staged>,
}

/// A job without blobs and chunks.
pub(super) struct ExecutorWorkspace {
    draft: JobDraft,
    pub version: Version,
    /// `None` if the job has no workspace.
    pub listed_at: Option<WallTime>,
    /// The local directory that is `/zg/work`. `None` if calls run in a directory of the worker.
    pub project: Option<PathBuf>,
    /// True once a chunk has failed on a file that has changed since it was listed.
    is_spoiled: AtomicBool,
}

impl ExecutorWorkspace {
    pub(super) fn spoil_if(&self, is_spoiled: bool) {
        self.is_spoiled.fetch_or(is_spoiled, Ordering::Relaxed);
    }
}

impl WorkspaceSource {
    pub(super) fn new(definition: Definition) -> Result<Self, Failure> {
        Ok(Self {
            request: JobRequest::from_json(definition.request)?,
            command: definition.command,
            variables: definition.variables,
            current: None,
            stored_blobs: BTreeMap::new(),
        })
    }

    pub(super) fn has_workspace(&self) -> bool {
        self.current.is_some()
    }

    /// Returns a new job, its workspace, and the names of the blobs among its inputs.
    pub(super) fn draft(
        &mut self,
        connection: &mut Connection,
        shared: &Shared,
        demand: &Demand,
    ) -> Result<(JobDraft, Arc<ExecutorWorkspace>, BTreeSet<String>), Failure> {
        self.claim_files(connection)?;
        let workspace = self.current(connection, shared)?;
        let mut draft = workspace.draft.clone();
        draft.job = JobId::now();
        if draft.spec.name.is_empty() {
            draft.spec.name = demand.name.clone().into();
        }

        let mut stored = BTreeMap::new();
        for blob in demand
            .blobs
            .iter()
            .filter_map(|name| shared.blobs.find(name))
        {
            let staged = match self.stored_blobs.get(&blob.name) {
                Some(staged) => *staged,
                None => connection.put_file(&blob.path)?,
            };
            draft.add_input(staged, format!("{BLOBS_PATH}/{}", blob.name).into());
            stored.insert(blob.name.clone(), staged);
        }

        let names = stored.keys().cloned().collect();
        self.stored_blobs = stored;
        Ok((draft, workspace, names))
    }

    /// Claims the files of the last job for the next one. If the cluster has deleted any of them
    /// since, they are all uploaded again.
    fn claim_files(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        let inputs = self
            .current
            .iter()
            .flat_map(|it| &it.draft.spec.inputs.files);
        let own = inputs.filter(|input| input.path.starts_with(RESERVED_PATH));
        let mut hashes = Vec::from_iter(own.map(|input| input.hash));
        hashes.extend(self.stored_blobs.values().map(|blob| blob.hash));

        if connection.claim_files(&hashes)?.contains(&false) {
            self.current = None;
            self.stored_blobs.clear();
        }
        Ok(())
    }

    pub(super) fn current(
        &mut self,
        connection: &mut Connection,
        shared: &Shared,
    ) -> Result<Arc<ExecutorWorkspace>, Failure> {
        let workspace = match self.current.clone() {
            Some(workspace)
                if !workspace.is_spoiled.load(Ordering::Relaxed)
                    && !lock(&shared.files).is_outdated(workspace.version)? =>
            {
                workspace
            }
            earlier => Arc::new(self.take_workspace(connection, shared, earlier.as_deref())?),
        };
        Ok(self.current.insert(workspace).clone())
    }

    fn take_workspace(
        &self,
        connection: &mut Connection,
        shared: &Shared,
        earlier: Option<&ExecutorWorkspace>,
    ) -> Result<ExecutorWorkspace, Failure> {
        let version = lock(&shared.files).begin_workspace()?;
        let request = self.request.clone();
        let mut prepared = draft::prepare(
            connection,
            request,
            Defaults::AttendedWorkspace,
            &shared.program,
        )?;
        shared.program.send_notes(&prepared.notes);

        let mut draft = prepared.graph.jobs.swap_remove(0);
        self.set_command(&mut draft);
        if let Some(earlier) = earlier {
            keep_environments(&mut draft, &earlier.draft);
        }
        if let Some(listing) = WorkspaceListing::read(connection, &draft)? {
            lock(&shared.files).add_workspace(connection.cluster(), &listing)?;
        }

        let workspace = draft.spec.project.workspace.as_ref();
        let project = match workspace.and_then(|workspace| workspace.project_dir()) {
            _ if draft.spec.host.cwd.is_some() => None,
            Some(project_dir) => Some(project_dir.to_owned()),
            None => Some(std::env::current_dir().map_err(system_failure)?),
        };
        Ok(ExecutorWorkspace {
            version,
            listed_at: workspace.map(|workspace| workspace.origin.listed_at),
            project,
            is_spoiled: AtomicBool::new(false),
            draft,
        })
    }

    fn set_command(&self, draft: &mut JobDraft) {
        draft.spec.inputs.client_stdin = ClientStdin::Socket;

        let command = &mut draft.spec.command;
        command.arguments = self.command.iter().map(job::escape_placeholders).collect();
        for (name, value) in &self.variables {
            match value {
                Some(value) => command
                    .environment
                    .insert(name.clone().into(), value.clone().into()),
                None => command.environment.remove(name.as_bytes()),
            };
        }
    }
}

/// Gives a job the software environments of an earlier job, ignoring anything installed since.
fn keep_environments(draft: &mut JobDraft, earlier: &JobDraft) {
    for (file, input) in earlier.inputs.iter().zip(&earlier.spec.inputs.files) {
        let position = draft.spec.input_at(&input.path);
        if let Some(position) = position.filter(|_| input.path.starts_with(SOFTWARE_LAYER_PATH)) {
            draft.inputs[position] = *file;
            draft.spec.inputs.files[position] = input.clone();
        }
    }
}
