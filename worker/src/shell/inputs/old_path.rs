//! Finds the files that name the absolute path of a folder which has moved, because the worker has
//! no sandbox.
//!
//! A program that follows such a path finds nothing, or the worker's own version of the project,
//! and what it writes there is no result. So none of the user's text files may name it, nor her
//! home if the machine does not have that. They are never changed; only environments are
//! (`crates/sandbox/src/relocation.rs`).

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use content::Wanted;
use sandbox::relocation::{TEXT_SIZE_MAX, is_text, names_path};
use wire::job::{JobSpec, Project, STDIN_PATH, as_path};
use wire::tree::Tree;
use wire::workspace::JobWorkspace;

use super::layout::InputLayout;
use super::machine::Unfit;
use super::stage::{InputFile, Stager};
use super::unconfined::entries_of;
use crate::fetcher::InputError;
use crate::shell::runs::isolation::environments_in;

/// A regular file among the inputs.
struct SentFile {
    /// Relative to the working directory.
    path: PathBuf,
    /// The stored file that has its bytes at `offset`.
    stored: Wanted,
    offset: u64,
    length: u64,
}

impl Stager {
    /// Returns why the job cannot run at another path than its folder, if it cannot.
    pub(super) fn check_old_path(
        &self,
        spec: &JobSpec,
        layout: &InputLayout,
    ) -> Result<Option<Unfit>, InputError> {
        let project = &spec.project;
        if project.project_dir.is_none() {
            return Ok(None);
        }

        let home = project.workspace.as_ref().and_then(JobWorkspace::home);
        let absent_home = home.filter(|home| !home.is_dir());
        let mut arguments = spec.command.arguments.iter().skip(1);
        if let Some(home) = absent_home
            && arguments.any(|argument| names_path(argument, home.as_os_str().as_bytes()))
        {
            return Ok(Some(Unfit::NamesHome(home.to_owned())));
        }

        self.fetch_ahead(layout.in_work().map(|(_, input)| input))?;

        let mut files = Vec::new();
        for (path, input) in layout.in_work() {
            if !environments_in(project).any(|it| as_path(path).starts_with(it)) {
                if let Some(unfit) = self.check_links(project, as_path(path), input)? {
                    return Ok(Some(unfit));
                }
                self.list_files(as_path(path), input, &mut files)?;
            }
        }
        if let Some(stdin) = layout.files.iter().find(|it| it.path == STDIN_PATH) {
            self.list_files(Path::new("for standard input"), stdin, &mut files)?;
        }
        files.retain(|file| (1..=TEXT_SIZE_MAX).contains(&file.length));
        // Git's logs name paths, but no program opens them because of that.
        files.retain(|file| !file.path.starts_with(".git/logs"));

        for file in files {
            let mut content = Vec::new();
            self.copy_range(file.stored, file.offset, file.length, &mut content)?;

            let mut project_dirs = project.project_dir_paths().chain(absent_home);
            let named = project_dirs.find(|it| names_path(&content, it.as_os_str().as_bytes()));
            if let Some(project_dir) = named.filter(|_| is_text(&content)) {
                return Ok(Some(Unfit::NamesProjectDir {
                    file: file.path,
                    project_dir: project_dir.to_owned(),
                }));
            }
        }
        Ok(None)
    }

    /// Refuses a link in the input at `path` that leads into the folder by its absolute path.
    fn check_links(
        &self,
        project: &Project,
        path: &Path,
        input: &InputFile,
    ) -> Result<Option<Unfit>, InputError> {
        let bytes = input.is_tree.then(|| self.read_tree(input)).transpose()?;
        let Some(tree) = bytes.and_then(|bytes| Tree::decode(bytes).ok()) else {
            return Ok(None);
        };

        for (entry, file) in entries_of(&tree, path) {
            let target = as_path(tree.target(entry));
            if let Some(project_dir) = project
                .project_dir_paths()
                .find(|it| target.starts_with(it))
            {
                let project_dir = project_dir.to_owned();
                return Ok(Some(Unfit::NamesProjectDir { file, project_dir }));
            }
        }
        Ok(None)
    }

    /// Appends the files of the input at `path`.
    fn list_files(
        &self,
        path: &Path,
        input: &InputFile,
        files: &mut Vec<SentFile>,
    ) -> Result<(), InputError> {
        if !input.is_tree {
            let whole = input.file_length.map(|length| (0, length));
            let (offset, length) = input.address.piece.or(whole).unwrap_or_default();
            files.push(SentFile {
                path: path.to_owned(),
                stored: Wanted {
                    file: input.address.file,
                    hash: input.hash,
                    length: input.file_length,
                },
                offset,
                length,
            });
            return Ok(());
        }

        // The listing of an array's results is no tree.
        let Ok(tree) = Tree::decode(self.read_tree(input)?) else {
            return Ok(());
        };
        for (entry, path) in entries_of(&tree, path) {
            let Some((index, offset)) = entry.place() else {
                continue;
            };

            let stored = &tree.files()[index as usize];
            files.push(SentFile {
                path,
                stored: Wanted {
                    file: stored.file(),
                    hash: Some(stored.hash),
                    length: Some(stored.length.get()),
                },
                offset,
                length: entry.length(),
            });
        }
        Ok(())
    }
}
