//! The client's handling of file requests for workspaces. It uploads late, twice, or not at all.

use std::collections::BTreeMap;

use wire::query::{ListAsking, RequestFiles, TypedQuery};
use wire::workspace::{JobWorkspace, WorkspaceOrigin, WorkspaceUpload};
use wire::{Duration, ExtendWorkspace, FixedPart, Hash, Instant, JobId, PeerId, Record};

use super::{Client, JobPlan};
use crate::context::TurnContext;

/// The pauses between two polls for file requests. The longest exceeds the workers' timeout.
const PAUSES_MS: [u64; 4] = [20, 50, 100, 700];

#[derive(Debug, Default)]
pub(super) struct FileServing {
    /// Time of the next poll; `None` while there is no unfinished job with a workspace.
    pub next_at: Option<Instant>,
    /// The open queries: the job of an `RequestFiles`, or `None` for a `ListAsking`.
    queries: BTreeMap<u64, Option<JobId>>,
    /// The log index of the last submission that was acknowledged.
    index: u64,
}

impl Client {
    fn computer(&self) -> Hash {
        content::hash_bytes(&self.node.0)
    }

    /// Gives a job a workspace from this client, if its programs request files.
    pub(super) fn add_workspace(&self, plan: &mut JobPlan) {
        let origin = WorkspaceOrigin {
            computer: self.computer(),
            ..WorkspaceOrigin::default()
        };
        let workspace = JobWorkspace {
            origin,
            ..JobWorkspace::default()
        };
        plan.spec.project.workspace = (plan.behaviour.uploads_max > 0).then_some(workspace);
    }

    pub(super) fn start_serving_files(&mut self, index: u64, now: Instant) {
        self.file_serving.next_at.get_or_insert(now);
        self.file_serving.index = self.file_serving.index.max(index);
        self.file_serving.queries.clear();
    }

    pub(super) fn look_for_file_requests(&mut self, context: &mut TurnContext<'_>) {
        if self.file_serving.next_at.is_none_or(|at| context.now < at) {
            return;
        }
        let pause = Duration::from_millis(*context.random.pick(&PAUSES_MS));
        self.file_serving.next_at = Some(context.now + pause);

        let query = ListAsking {
            served: None,
            computer: self.computer(),
            is_uploading: false,
        };
        let request = self.next_request();
        self.file_serving.queries.insert(request, None);

        let frame = query.frame(self.node, request, self.file_serving.index);
        for master in &self.masters {
            context.send(*master, frame.clone());
        }
    }

    /// Handles the reply of master `from` to a query sent by this module. Other replies are
    /// ignored.
    pub(super) fn on_file_requests(
        &mut self,
        from: PeerId,
        request: u64,
        body: &[u8],
        context: &mut TurnContext<'_>,
    ) {
        match self.file_serving.queries.remove(&request) {
            None => {}
            Some(Some(job)) => self.serve_file_requests(from, job, body, context),
            Some(None) => {
                let jobs = ListAsking::read_answer(body).expect("masters send valid records");
                if jobs.count == 0 {
                    self.file_serving.next_at = None;
                }

                for job in jobs.asking {
                    let request = self.next_request();
                    self.file_serving.queries.insert(request, Some(job));
                    let query = RequestFiles {
                        job,
                        known: 0,
                        paths: Vec::new(),
                    };
                    context.send(from, query.frame(self.node, request, 0));
                }
            }
        }
    }

    /// Responds to file requests. Any stored file can serve as a layer. If a message is lost, the
    /// next poll sends it again.
    fn serve_file_requests(
        &mut self,
        master: PeerId,
        job: JobId,
        body: &[u8],
        context: &mut TurnContext<'_>,
    ) {
        let news = RequestFiles::read_answer(body).expect("masters send valid records");
        let mut files = self.files.iter().rev().map(|stored| stored.file);
        let layer = files.find(|file| !news.layers.contains(file));

        // The masters may have deleted that file as unused.
        if self.uploads.is_empty() {
            self.upload(context.random.draw().to_le_bytes().to_vec(), context.now);
            self.continue_transfers(context);
        }
        if layer.is_none() || news.open.is_empty() {
            return;
        }

        let paths = news.open.into_iter().map(|open| open.path).collect();
        let fixed = ExtendWorkspace {
            request: self.next_request(),
            job_uuid: job,
            ..ExtendWorkspace::DEFAULT
        };
        let body = WorkspaceUpload {
            layer,
            paths,
            is_software: false,
        }
        .to_record();
        context.send(master, fixed.frame(self.node, &body));
    }
}
