//! Hashes the local files of jobs, and uploads those that are not stored yet.

use std::io;
use std::path::Path;

use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use client::request::Text;
use client::{InputSource, Staged, stage_reader};
use wire::ErrorCode;
use wire::job::Project;

use super::trees::Staging;
use super::{DraftBuilder, PreparedJobs};
use crate::local::{is_stdin, source};
use crate::mode::has_project_dir;
use crate::select::{ObservedJob, Selection};

/// Adds a hint on how to use an image from a registry, if `--image` names a missing file that may
/// be such an image.
fn with_pull_hint(failure: Failure, word: &Text) -> Failure {
    let name = word.to_string();
    let is_path = name.starts_with(['/', '.']) || name.contains(".tar");
    if !failure.has_code(ErrorCode::LocalFile) || is_path || word.as_path().exists() {
        return failure;
    }

    let name = quoted(name);
    failure.hint(format!(
        "--image needs an archive, and does not pull from a registry\n  \
         To create one: docker pull {name} && docker save {name} -o image.tar\n  \
         To let the cluster pull the image: zg task add {name}, then: zg task run TASK"
    ))
}

impl DraftBuilder<'_> {
    /// Hashes the trees of a selection, which it takes. Returns their values of `input`.
    pub(super) fn stage_trees(
        &mut self,
        job: ObservedJob<'_>,
        selection: &mut Selection,
    ) -> Result<Vec<Text>, Failure> {
        let request = job.request;
        let trees = std::mem::take(&mut selection.trees);
        let has_own = request.places.is_some() && selection.project != Project::default();
        if has_own || has_project_dir(request) && trees.iter().any(|tree| tree.path.is_empty()) {
            let message = "this job definition already has a project directory, so local files cannot be added";
            return Err(Failure::usage(message)
                .hint("Store them with zg file put, and add them as --input UUID:PATH"));
        }

        let mut inputs = Vec::new();
        let early = selection
            .record
            .iter()
            .flat_map(|record| &record.early_environments);
        for selected in trees {
            // A submission that is repeated must get the same trees, whatever was stored in between.
            let may_vary = self.may_vary && request.idempotency_key.is_none();
            let is_early = early.clone().any(|root| root.as_path() == selected.root);
            let staging = Staging {
                computer: job.surroundings.computer,
                allows_edits: may_vary,
                allows_listing: may_vary && is_early && selected.environment.is_some(),
            };

            for (staged, path) in self.prepared.trees.add(selected, staging)? {
                inputs.push(self.input(staged, path));
            }
        }
        Ok(inputs)
    }

    /// Returns the address of a `program_file`.
    pub(super) fn stage_program(&mut self, word: &Text) -> Result<Text, Failure> {
        self.stage(word)?
            .ok_or_else(|| Failure::usage(format!("program_file {word} is a directory")))
    }

    /// Returns the address of the archive of `--image`.
    pub(super) fn stage_image(&mut self, word: &Text) -> Result<Text, Failure> {
        let address = self
            .stage(word)
            .map_err(|failure| with_pull_hint(failure, word))?;
        address.ok_or_else(|| {
            Failure::usage(format!("--image {word} is not an image archive"))
                .hint("Create one: docker save IMAGE -o FILE.tar")
        })
    }

    /// Returns the address of the file of `--stdin`.
    pub(super) fn stage_stdin(&mut self, word: &Text) -> Result<Text, Failure> {
        if is_stdin(word.as_path()) {
            let staged = self.own_stdin()?;
            return Ok(self.address(staged).to_string().into());
        }

        self.stage(word)?.ok_or_else(|| {
            Failure::usage(format!("--stdin {word} is a directory"))
                .hint("Pass it with --input, and read it in $ZG_INPUT_DIR")
        })
    }

    /// Reads the standard input of this process to its end, unless an earlier job has done that.
    fn own_stdin(&mut self) -> Result<Staged, Failure> {
        let (_, staged) = match &mut self.stdin {
            Some(read) => read,
            unread => unread.insert(stage_reader(io::stdin().lock())?),
        };
        Ok(*staged)
    }

    /// Hashes a local file, or looks up a stored one. Returns its address; `None` for a directory.
    fn stage(&mut self, word: &Text) -> Result<Option<Text>, Failure> {
        let source = source(word.as_os_str())?;
        let staged = match &source {
            InputSource::Local(path) if path.is_dir() => return Ok(None),
            InputSource::Local(path) if let Some(staged) = self.files.get(path) => *staged,
            InputSource::Local(path) => *self
                .files
                .entry(path.clone())
                .or_insert(self.connection.describe(&source)?),
            InputSource::Stored(_) => self.connection.describe(&source)?,
        };
        Ok((!staged.is_tree).then(|| self.address(staged).to_string().into()))
    }

    /// Uploads the files that are not stored yet.
    pub(super) fn upload(&mut self, is_optimistic: bool) -> Result<(), Failure> {
        let notes = self.notes;
        if !self.files.is_empty() || !self.prepared.trees.is_empty() || self.stdin.is_some() {
            // The masters check this too, but only after the upload.
            if let Some(warning) = self.connection.check_fit(&self.prepared.graph.jobs)? {
                notes.warn(&format!("warning: {warning}"));
            }
        }

        let files: Vec<(&Path, Staged)> = self
            .files
            .iter()
            .map(|(path, staged)| (path.as_path(), *staged))
            .collect();
        self.connection.on_progress = notes.transfer_progress(self.connection.clock());
        for ((path, staged), _) in files
            .iter()
            .zip(self.connection.upload_each(&files)?)
            .filter(|(_, is_new)| *is_new)
        {
            let size = size_text(staged.length);
            notes.status(&format!("uploaded {} ({size})", path.display()));
        }

        let is_optimistic = is_optimistic && self.connection.has_all_storage();
        let PreparedJobs { trees, graph, .. } = &mut self.prepared;
        trees.is_local = self
            .sharing
            .as_ref()
            .is_some_and(|sharing| sharing.is_only_this_computer);
        trees.upload(self.connection, notes, &mut graph.jobs, is_optimistic)?;
        for (content, staged) in std::mem::take(&mut self.tables)
            .into_iter()
            .chain(self.stdin.take())
        {
            self.connection.on_progress = notes.transfer_progress(self.connection.clock());
            self.connection.store(content, &staged)?;
        }

        self.connection.on_progress = None;
        for line in &self.prepared.notes {
            notes.note(line);
        }
        Ok(())
    }
}
