//! The definition of an executor's jobs, with the snapshot of the workspace from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::report::{Failure, Notes};
use client::{Connection, JobDraft, JobRequest, Staged};
use submit::workspace::live::{LiveServer, LiveWorkspace, Notice};
use submit::{Caller, draft};
use wire::JobId;
use wire::job::LayerKind;
use wire::stream::ClientStdin;

use crate::Shared;
use crate::frame::{Definition, Demand};

/// The directory of the inputs that are blobs.
const BLOBS_PATH: &str = ".ziggurat";

pub(super) struct WorkspaceSource {
    request: JobRequest,
    command: Vec<String>,
    variables: BTreeMap<String, Option<String>>,
    server: LiveServer,
    current: Option<Arc<ExecutorWorkspace>>,
    stored_blobs: BTreeMap<String, Staged>,
}

/// A job without blobs and chunks.
pub(super) struct ExecutorWorkspace {
    draft: JobDraft,
    /// `None` if calls do not use the files of this computer through a mount.
    pub live: Option<LiveWorkspace>,
    /// True once a chunk has failed on a file that has changed since it was listed.
    is_spoiled: AtomicBool,
}

impl ExecutorWorkspace {
    pub(super) fn has_snapshot(&self) -> bool {
        self.draft.spec.project.workspace.is_some()
    }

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
            server: LiveServer::new()?,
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
        shared: &Arc<Shared>,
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
            draft.add_input(
                staged,
                format!("{BLOBS_PATH}/{}", blob.name).into_bytes().into(),
            );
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
        let own = inputs.filter(|input| !input.role().is_file());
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
        shared: &Arc<Shared>,
    ) -> Result<Arc<ExecutorWorkspace>, Failure> {
        let workspace = match self.current.clone() {
            Some(workspace) if !workspace.is_spoiled.load(Ordering::Relaxed) => workspace,
            earlier => Arc::new(self.take_workspace(connection, shared, earlier.as_deref())?),
        };
        Ok(self.current.insert(workspace).clone())
    }

    fn take_workspace(
        &self,
        connection: &mut Connection,
        shared: &Arc<Shared>,
        earlier: Option<&ExecutorWorkspace>,
    ) -> Result<ExecutorWorkspace, Failure> {
        let request = self.request.clone();
        let mut prepared = draft::prepare(
            connection,
            request,
            &Default::default(),
            Caller::Live,
            &shared.program,
        )?;
        shared.program.send_notes(&prepared.notes);

        let mut draft = prepared.graph.jobs.swap_remove(0);
        self.set_command(&mut draft);
        if let Some(earlier) = earlier {
            keep_code(&mut draft, &earlier.draft);
        }

        let warned = shared.clone();
        let on_notice = move |notice| warned.program.warn(&notice_text(&notice));
        Ok(ExecutorWorkspace {
            live: LiveWorkspace::new(&self.server, connection, &draft, None, on_notice)?,
            is_spoiled: AtomicBool::new(false),
            draft,
        })
    }

    fn set_command(&self, draft: &mut JobDraft) {
        draft.spec.inputs.client_stdin = ClientStdin::Socket;
        // Without a workspace, this makes the working directory read-only. Its files would be lost.
        draft.spec.inputs.has_live_files |= draft.spec.host.cwd.is_none();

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

pub(super) fn notice_text(notice: &Notice) -> String {
    notice.text("a call", "input=")
}

/// Gives a job the environments and the project's stored files of an earlier job, so that all
/// processes run the same code.
fn keep_code(draft: &mut JobDraft, earlier: &JobDraft) {
    for input in &earlier.spec.inputs.files {
        if let Some(kind @ (LayerKind::Project | LayerKind::Software(_))) =
            input.role().whole_layer()
            && !draft.layers_of(kind).is_empty()
        {
            draft.replace_layers(kind, earlier.layers_of(kind));
        }
    }
}
