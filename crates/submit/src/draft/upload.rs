//! Hashes the local files of jobs, and uploads those that are not stored yet.

use std::io;
use std::path::Path;

use client::quantity::size_text;
use client::report::Failure;
use client::request::Text;
use client::{HashIndex, InputSource, JobRequest, LocalTree, Staged, Trust, shape, stage_reader};
use wire::job::Project;

use super::{DraftBuilder, NO_FOLDER, has_folder};
use crate::local::{is_stdin, source};
use crate::project::ProjectPlan;
use crate::results::PlacedInput;

impl DraftBuilder<'_> {
    /// Hashes the local files of a job, and makes them its inputs.
    pub(super) fn add_plan(
        &mut self,
        request: &mut JobRequest,
        plan: ProjectPlan,
    ) -> Result<(), Failure> {
        let ProjectPlan {
            project,
            trees,
            remarks,
            notes,
            lacks_folder,
            row_files: _,
        } = plan;
        let has_own = request.places.is_some() && project != Project::default();
        if has_own
            || has_folder(request) && trees.iter().any(|tree| tree.paths.contains(&Vec::new()))
        {
            let hint = "Store them with zg file put, and add them as --input UUID:PATH";
            return Err(Failure::usage(
                "this definition has its folder already, so local files cannot be added",
            )
            .hint(hint));
        }
        if project != Project::default() {
            request.places = Some(project.into());
        }

        let mut titles = Vec::new();
        for planned in trees {
            let tree = LocalTree::read(
                &planned.root,
                &planned.set,
                &mut HashIndex::of_sent(&planned.root),
            )?;
            for path in planned.paths {
                request
                    .input
                    .push(self.input(PlacedInput::new(tree.staged(), path)));
            }

            titles.extend(
                planned
                    .title
                    .iter()
                    .map(|title| format!("{title} ({})", shape::tree_text(tree.tree()))),
            );
            if self
                .trees
                .iter()
                .all(|(known, _)| known.staged() != tree.staged())
            {
                self.trees.push((tree, planned.title.is_some()));
            }
        }

        self.add_notes(&titles, remarks, notes);

        if lacks_folder && self.prepared.graph.jobs.is_empty() {
            let line = NO_FOLDER.to_owned();
            // A program that finds an empty folder may well succeed, so a person is told at once.
            if self.notes.is_watched() {
                self.sent.push(line);
            } else {
                self.prepared.advice.push(line);
            }
        }
        Ok(())
    }

    /// Adds the line about what a job sends, and its further notes, unless an earlier job had the
    /// same.
    fn add_notes(&mut self, titles: &[String], remarks: Vec<String>, notes: Vec<String>) {
        let sent = (!titles.is_empty()).then(|| format!("sent {}", titles.join(", ")));
        let line = sent
            .into_iter()
            .chain(remarks)
            .collect::<Vec<String>>()
            .join("; ");

        for line in [line]
            .into_iter()
            .chain(notes)
            .filter(|line| !line.is_empty())
            .map(|line| format!("zg: {line}"))
        {
            if !self.sent.contains(&line) {
                self.sent.push(line.clone());
                self.prepared.advice.push(line);
            }
        }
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
                .read(word)?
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
            self.connection.check_fit(&self.prepared.graph.jobs)?;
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
            notes.note(&format!(
                "stored {} ({}) as {}",
                path.display(),
                size_text(staged.length),
                staged.file
            ));
        }

        for (tree, is_named) in &self.trees {
            self.connection.on_progress = notes.transfer_progress(self.connection.clock());
            if self.connection.put_tree(tree, Trust::Known)? && !is_named {
                notes.note(&format!(
                    "zg: sent the inputs ({})",
                    shape::tree_text(tree.tree())
                ));
            }
        }
        for (content, staged) in std::mem::take(&mut self.tables)
            .into_iter()
            .chain(self.stdin.take())
        {
            self.connection.on_progress = notes.transfer_progress(self.connection.clock());
            self.connection.store(content, &staged)?;
        }

        self.connection.on_progress = None;
        for line in &self.sent {
            notes.note(line);
        }
        Ok(())
    }
}
