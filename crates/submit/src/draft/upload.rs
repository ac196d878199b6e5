//! Hashes the local files of jobs, and uploads those that are not stored yet.

use std::io;
use std::path::Path;

use client::escape::quoted;
use client::quantity::size_text;
use client::report::Failure;
use client::request::Text;
use client::{InputSource, JobRequest, Staged, json, stage_reader};
use wire::ErrorCode;
use wire::job::{InputRole, LayerKind, Project};

use super::DraftBuilder;
use crate::local::{is_stdin, source};
use crate::mode::has_project_dir;
use crate::select::{SelectedTree, Selection};
use crate::tree::{HashIndex, LocalTree, put_trees};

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
    /// Hashes the trees of a selection, which it takes. Returns their values of `input`.
    pub(super) fn stage_trees(
        &mut self,
        request: &JobRequest,
        selection: &mut Selection,
    ) -> Result<Vec<Text>, Failure> {
        let trees = std::mem::take(&mut selection.trees);
        let has_own = request.places.is_some() && selection.project != Project::default();
        if has_own || has_project_dir(request) && trees.iter().any(|tree| tree.path.is_empty()) {
            let message = "this job definition already has a project directory, so local files cannot be added";
            return Err(Failure::usage(message)
                .hint("Store them with zg file put, and add them as --input UUID:PATH"));
        }

        let mut inputs = Vec::new();
        for SelectedTree {
            path,
            root,
            set,
            title,
        } in trees
        {
            let tree = LocalTree::reuse_or_read(
                &root,
                path.as_bytes(),
                set,
                &mut HashIndex::of_sent(&root),
            )?;
            let title = title.unwrap_or_else(|| "the inputs".into());
            let title = (path != InputRole::Layer(LayerKind::Listing).path()).then_some(title);

            let staged = tree.staged();
            inputs.push(self.input(staged, path));
            if self.trees.iter().all(|read| read.tree.staged() != staged) {
                self.trees.push(ReadTree { tree, title });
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
        let are_new = put_trees(self.connection, &mut trees)?;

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
