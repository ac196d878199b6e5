//! Serves the file requests of one job: follows its uploads, and stores the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::request::Text;
use client::{ClientError, Connection};
use content::ranges;
use content::tree::Tree;
use wire::job::{InputRole, LayerKind};
use wire::workspace::{WorkspaceUpdate, WorkspaceUpload};
use wire::{ErrorCode, FileId, Hash, JobId};

use super::background::{self, BackgroundUpload, UploadCause};
use super::environment_layer::{EnvironmentLayer, PartialUploads};
use super::other_host::OtherHost;
use super::policy::UploadPolicy;
use super::records::{Decisions, Wait, WorkspaceRecord, computer_id};
use super::rules::UserRules;
use super::scan::Scan;
use super::upload::{JobState, UPLOADED_SIZE_MAX, Upload, UploadedPart};
use crate::tree::{HashIndex, LocalTree, put_for_job};

pub(super) struct ServedJob {
    state: JobState,
    /// This computer's record of the job, or `None` if the record is lost.
    record: Option<WorkspaceRecord>,
    computer: Hash,
    /// The number of uploads in the job's workspace.
    uploads: u32,
    /// The job's listed environments that this process has not completed.
    listings: Vec<FileId>,
    /// The other environments that the job uses, and whose background upload is recorded.
    environments: BTreeSet<Text>,
}

#[derive(Default)]
pub(super) struct Served {
    /// The requests that are waiting for the user.
    pub waits: Vec<Wait>,
    /// True if there were requests, and all of them are settled.
    pub is_complete: bool,
}

impl ServedJob {
    /// Loads the state of a job. Returns `None` if the job has no workspace.
    pub(super) fn load(connection: &mut Connection, job: JobId) -> Result<Option<Self>, Failure> {
        let found = connection.job_by_id(job)?;
        let draft = connection.definition(&found)?;
        let Some(spec) = draft.spec.project.workspace.clone() else {
            return Ok(None);
        };

        let inputs = draft.inputs.iter().zip(&draft.spec.inputs.files);
        let listings = inputs.filter(|(_, input)| {
            matches!(input.role(), InputRole::Layer(LayerKind::ListedSoftware(_)))
        });
        Ok(Some(Self {
            record: WorkspaceRecord::load(spec.origin.grants),
            state: JobState {
                job,
                number: found.number,
                other_host: OtherHost::of(&spec.origin),
                spec,
                workspace: connection.workspace_of(&draft)?,
                whole_uploads: 0,
                uploaded_bytes: 0,
            },
            computer: computer_id(connection.cluster()),
            uploads: 0,
            listings: listings.map(|(file, _)| *file).collect(),
            environments: BTreeSet::new(),
        }))
    }

    /// The number of the job's uploads that this process has read.
    pub(super) fn known_uploads(&self) -> u32 {
        self.uploads
    }

    /// Serves the pending file requests, which `update` has if they are known already.
    pub(super) fn serve(
        &mut self,
        connection: &mut Connection,
        update: Option<WorkspaceUpdate>,
    ) -> Result<Served, Failure> {
        let mut news = match update {
            Some(update) => update,
            None => connection.workspace_update(self.state.job, self.known_uploads())?,
        };
        let count = news.open.len();
        let other_host = self.state.other_host.as_mut();
        let elsewhere = other_host.and_then(|host| host.select(&mut news, self.state.number));

        for layer in connection.layers(&news.layers)? {
            self.add_upload(layer);
        }

        let mut waits = Vec::new();
        if !self.add_stored_environment(connection, &news)? {
            waits = self.upload(connection, &news)?;
        }
        waits.extend(elsewhere.map(|cause| Wait {
            job: self.state.job.to_string(),
            number: self.state.number,
            cause,
        }));
        let is_complete = count > 0 && count == news.open.len() && waits.is_empty();
        Ok(Served { waits, is_complete })
    }

    fn add_upload(&mut self, layer: Tree<Vec<u8>>) {
        let exempt = self
            .record
            .iter()
            .flat_map(|record| &record.early_environments);
        let exempt = exempt.flat_map(|root| {
            [
                root.as_path().to_owned(),
                ranges::directory_of(root.as_path()),
            ]
        });
        let exempt = Vec::from_iter(exempt.filter_map(|path| layer.find_path(path)));

        self.state.uploaded_bytes += stored_length(&layer, &exempt);
        self.state.whole_uploads += u32::from(layer.find_path(ranges::DIRECTORY).is_none());
        self.uploads += 1;
        self.state.workspace.push(layer);
    }

    /// If a listed environment has been stored since, answers all requests with its layer, and returns
    /// true. The workers repeat the requests for other files.
    fn add_stored_environment(
        &mut self,
        connection: &mut Connection,
        news: &WorkspaceUpdate,
    ) -> Result<bool, Failure> {
        let mut stored = self
            .listings
            .iter()
            .enumerate()
            .filter_map(|(position, listing)| {
                Some((position, background::stored_layer(self.computer, *listing)?))
            });
        let Some((position, layer)) = stored.next() else {
            return Ok(false);
        };
        self.listings.remove(position);

        let upload = WorkspaceUpload {
            layer: Some(layer),
            paths: news
                .open
                .iter()
                .map(|request| request.path.clone())
                .collect(),
            is_software: true,
        };
        match connection.extend_workspace(self.state.job, &upload) {
            Err(ClientError::Refused {
                code: ErrorCode::FileUnknown,
                ..
            }) => Ok(false),
            extended => Ok(extended.map(|()| true)?),
        }
    }

    fn upload(
        &mut self,
        connection: &mut Connection,
        news: &WorkspaceUpdate,
    ) -> Result<Vec<Wait>, Failure> {
        let decisions = Decisions::load(self.state.job);
        let rules = decisions.added_to(UserRules::of_cluster(&connection.cluster().dir)?);
        let record = self.record.clone().unwrap_or_default();
        let policy = UploadPolicy::new(&rules, &record.grants);

        let mut upload = Upload::new(&self.state, &record, &decisions, Scan::new(&policy)?);
        for file_request in &news.open {
            upload.add_file_request(connection, &file_request.path);
        }
        let set = upload.to_layer()?;
        let Upload {
            settled,
            waits,
            hints,
            software,
            has_other_files,
            has_large_file,
            ..
        } = upload;

        // The job may end, and the next one begin, as soon as the upload is recorded.
        for (root, parts) in &software {
            PartialUploads::of(self.computer, root).add(parts.iter().map(UploadedPart::request));
        }
        self.upload_later(&record, &hints.environments)?;
        if set.is_some() || !settled.is_empty() {
            hints.add_to(&record.hints);
        }

        let upload = WorkspaceUpload {
            layer: None,
            paths: settled,
            is_software: !has_other_files && !software.is_empty(),
        };
        if let Some(set) = set {
            let root = software.keys().next().map(PathBuf::as_path);
            let root = root
                .or(self.state.spec.project_dir())
                .unwrap_or(Path::new("/"));
            // Small files are hashed in less time than it takes to load an index.
            let mut index = if has_large_file {
                HashIndex::of_sent(root)
            } else {
                HashIndex::default()
            };

            let mut tree = LocalTree::read(root, set, &mut index)?;
            put_for_job(connection, self.state.job, &mut tree, upload)?;
            connection.own_trees = BTreeMap::from([(tree.staged().file, tree.tree().clone())]);
        } else if !upload.paths.is_empty() {
            connection.extend_workspace(self.state.job, &upload)?;
        }
        Ok(waits)
    }

    /// Records the background uploads of the environments whose files the job has requested.
    fn upload_later(
        &mut self,
        record: &WorkspaceRecord,
        used: &BTreeSet<Text>,
    ) -> Result<(), Failure> {
        for root in used
            .iter()
            .filter(|root| self.environments.insert(Text::clone(root)))
        {
            let mut project = record.grants.project.iter();
            let is_in_project =
                project.any(|project| root.as_path().starts_with(project.as_path()));

            let upload = BackgroundUpload {
                layer: EnvironmentLayer {
                    root: root.clone(),
                    inner: Vec::new(),
                    is_trusted: false,
                    grants: record.grants.clone(),
                },
                job: self.state.job.to_string(),
                cause: UploadCause::Requested {
                    bytes_max: (UPLOADED_SIZE_MAX / 2).saturating_sub(self.state.uploaded_bytes),
                    unchanged_since: is_in_project.then_some(self.state.spec.origin.listed_at.0),
                },
            };
            upload.save(self.computer)?;
        }
        Ok(())
    }
}

/// The bytes that a layer stores, apart from those below the entries at the positions `skipped`.
fn stored_length(layer: &Tree<Vec<u8>>, skipped: &[usize]) -> u64 {
    let mut length = 0;
    let mut open = vec![0];
    while let Some(position) = open.pop() {
        let entry = &layer.entries()[position];
        length += entry.place().map_or(0, |_| entry.length());
        open.extend(
            layer
                .children(entry)
                .filter(|child| !skipped.contains(child)),
        );
    }
    length
}
