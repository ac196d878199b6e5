//! Hashes the local files of jobs, and uploads those that are not stored yet.

use std::io;
use std::path::Path;

use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use client::request::Text;
use client::{HashIndex, InputSource, JobRequest, LocalTree, Staged, json, stage_reader};
use wire::ErrorCode;
use wire::job::Project;
use wire::workspace::LISTING_LAYER_PATH;

use super::{DraftBuilder, has_project_dir};
use crate::local::{is_stdin, source};
use crate::plan::ProjectPlan;

/// A tree or a layer whose files have been hashed.
pub(super) struct ReadTree {
    pub tree: LocalTree,
    /// The tree's name in the upload summary, or `None` if the tree contains only file names.
    title: Option<String>,
}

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
    /// Hashes the local files of a job, and makes them its inputs.
    pub(super) fn add_plan(
        &mut self,
        request: &mut JobRequest,
        plan: ProjectPlan,
    ) -> Result<(), Failure> {
        let has_own = request.places.is_some() && plan.project != Project::default();
        if has_own || has_project_dir(request) && plan.trees.iter().any(|it| it.path.is_empty()) {
            let message = "this job definition already has a project directory, so local files cannot be added";
            return Err(Failure::usage(message)
                .hint("Store them with zg file put, and add them as --input UUID:PATH"));
        }
        if plan.project != Project::default() {
            request.places = Some(plan.project.into());
        }

        for planned in plan.trees {
            let index = &mut HashIndex::of_sent(&planned.root);
            let tree = LocalTree::reuse_or_read(&planned.root, &planned.path, planned.set, index)?;
            let title = planned.title.unwrap_or_else(|| "the inputs".into());
            let title = (planned.path != LISTING_LAYER_PATH).then_some(title);

            let input = self.input(tree.staged(), planned.path);
            request.input.push(input);
            if self
                .trees
                .iter()
                .all(|it| it.tree.staged() != tree.staged())
            {
                self.trees.push(ReadTree { tree, title });
            }
        }

        for note in plan.notes {
            let line = format!("zg: {note}");
            if !self.prepared.notes.contains(&line) {
                self.prepared.notes.push(line);
            }
        }
        Ok(())
    }

    /// Replaces the paths of the program, the image and standard input.
    pub(super) fn replace_single_files(&mut self, request: &mut JobRequest) -> Result<(), Failure> {
        if let Some(word) = &mut request.program_file {
            let staged = self
                .read(word)?
                .ok_or_else(|| Failure::usage(format!("program_file {word} is a directory")))?;
            *word = self.address(staged).to_string().into();
        }

        if let Some(word) = &mut request.image {
            let wrong = || Failure::usage(format!("--image {word} is not an image archive"));
            let staged = self
                .read(word)
                .map_err(|failure| with_pull_hint(failure, word))?
                .ok_or_else(|| wrong().hint("Create one: docker save IMAGE -o FILE.tar"))?;
            *word = self.address(staged).to_string().into();
        }

        if let Some(word) = &mut request.stdin {
            let staged = if is_stdin(word.as_path()) {
                Some(self.own_stdin()?)
            } else {
                self.read(word)?
            };
            let wrong = || Failure::usage(format!("--stdin {word} is a directory"));
            let staged = staged.ok_or_else(|| {
                wrong().hint("Pass it with --input, and read it in $ZG_INPUT_DIR")
            })?;
            *word = self.address(staged).to_string().into();
        }
        Ok(())
    }

    /// Reads the standard input of this process to its end, unless an earlier job has done that.
    fn own_stdin(&mut self) -> Result<Staged, Failure> {
        let (_, staged) = match &mut self.stdin {
            Some(read) => read,
            unread => unread.insert(stage_reader(io::stdin().lock())?),
        };
        Ok(*staged)
    }

    /// Hashes a local file, or looks up a stored one. `None` for a directory.
    fn read(&mut self, word: &Text) -> Result<Option<Staged>, Failure> {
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
        Ok(Some(staged).filter(|staged| !staged.is_tree))
    }

    /// Uploads the files that are not stored yet.
    pub(super) fn upload(&mut self) -> Result<(), Failure> {
        let notes = self.notes;
        if !self.files.is_empty() || !self.trees.is_empty() || self.stdin.is_some() {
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

        self.upload_trees()?;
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

    fn upload_trees(&mut self) -> Result<(), Failure> {
        let mut trees: Vec<_> = self.trees.iter_mut().map(|read| &mut read.tree).collect();
        let planned: Vec<Staged> = trees.iter().map(|tree| tree.staged()).collect();
        self.connection.on_progress = self.notes.transfer_progress(self.connection.clock());
        let are_new = self.connection.put_trees(&mut trees)?;

        let mut sent = Vec::new();
        for ((ReadTree { tree, title }, planned), is_new) in
            self.trees.iter().zip(planned).zip(are_new)
        {
            for draft in &mut self.prepared.graph.jobs {
                draft.replace_input(planned.file, tree.staged());
            }
            if let Some(title) = title.as_ref().filter(|_| is_new) {
                sent.push(format!("{title} ({})", json::tree_text(tree.tree())));
            }
        }

        if !sent.is_empty() {
            self.notes.status(&format!("uploaded {}", sent.join(", ")));
        }
        Ok(())
    }
}
