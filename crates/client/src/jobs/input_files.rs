//! The files that were uploaded for a job from the user's computer, read back from the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use content::Source;
use content::reads::BYTECODE_DIRECTORY;
use content::tree::{Entry, EntryState, Tree};
use content::workspace::{NodeContent, Workspace};
use job::{ChunkValues, FilePlace, PlaceholderValues};
use wire::job::{ChunkInput, InputRole, JobSpec, OutputRole};
use wire::path::as_path;
use wire::query::{GetFile, RequestFiles};
use wire::record::JobRecord;
use wire::workspace::{WorkspaceUpdate, WorkspaceUpload};
use wire::{
    EntryKind, EntryTime, ErrorCode, ExtendWorkspace, FileId, FixedPart, Hash, JobId, NodeId,
    Record,
};

use crate::{BatchFile, ClientError, Connection, JobDraft, LoadedTable, Trust};

/// Maximum number of layers whose records are requested at once.
const QUERIES_AHEAD_MAX: usize = 64;

/// The compared attributes of each entry, by path.
pub type FileContents = BTreeMap<Vec<u8>, EntryContent>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryContent {
    kind: EntryKind,
    is_executable: bool,
    /// The length in bytes, or zero for a directory.
    length: u64,
    hash: Hash,
    target: Vec<u8>,
}

#[derive(Debug)]
pub struct SentFiles {
    pub spec: JobSpec,
    table: LoadedTable,
    /// The job's workspace. It is empty if the job has none, in which case the two trees below may
    /// be set.
    pub workspace: Workspace,
    project_dir: Option<Tree<Vec<u8>>>,
    chunk_files: Option<Tree<Vec<u8>>>,
}

/// The entry that a chunk saw at a path.
#[derive(Clone, Copy, Debug)]
pub enum SeenFile {
    Stored { length: u64, hash: Hash },
    Listed { length: u64, modified: EntryTime },
    Symlink { target: Hash },
}

impl SentFiles {
    /// Collects the files of a job. `tree_at` returns the tree or layer that is the job's input at
    /// a given index.
    pub fn new(
        spec: &JobSpec,
        table: LoadedTable,
        mut tree_at: impl FnMut(usize) -> Result<Option<Tree<Vec<u8>>>, ClientError>,
    ) -> Result<Self, ClientError> {
        let mut workspace = Workspace::default();
        for (position, input) in spec.inputs.files.iter().enumerate() {
            if input.is_layer()
                && let Some(layer) = tree_at(position)?
            {
                workspace.push(layer);
            }
        }

        let mut tree_named = |role| spec.input_with(role).map_or(Ok(None), &mut tree_at);
        Ok(Self {
            spec: spec.clone(),
            table,
            workspace,
            project_dir: tree_named(InputRole::File(Path::new("")))?,
            chunk_files: tree_named(InputRole::ChunkFiles)?,
        })
    }

    fn submit_dir(&self) -> &Path {
        self.spec.command.base_dir()
    }

    /// The paths of the files and directories of the chunk with this index, as they were typed.
    /// Each is paired with the input that names it.
    fn paths_of_chunk(&self, index: u32) -> Result<Vec<(PathBuf, &ChunkInput)>, ClientError> {
        let chunk = self.spec.array.number(index);
        let values = ChunkValues {
            row: &self.table.row(chunk)?,
            replace: self.spec.command.replace.as_deref(),
            placeholders: PlaceholderValues {
                chunk,
                ..PlaceholderValues::default()
            },
        };

        let path_of = |input: &ChunkInput| as_path(&values.argument(&input.path)).to_owned();
        let inputs = self.spec.project.chunk_inputs.iter();
        Ok(inputs.map(|input| (path_of(input), input)).collect())
    }

    /// The files of the chunk with this index.
    pub fn of_chunk(&self, index: u32) -> Result<FileContents, ClientError> {
        let mut contents = FileContents::new();
        for (path, _) in self.paths_of_chunk(index)? {
            let shown = path.as_os_str().as_bytes();
            if let Some(tree) = &self.chunk_files {
                let key = FilePlace::of(&self.spec.project, self.submit_dir(), &path).key();
                let at = tree.find_path(&key);
                contents.extend(
                    at.into_iter()
                        .flat_map(|at| contents_below(tree, at, shown)),
                );
                continue;
            }

            let path = self.submit_dir().join(&path);
            let real = self.workspace.resolve(&path, &BTreeMap::new());
            if let Some(first) = self.workspace.find(&real).node().map(|node| node.first) {
                contents.extend(contents_below(
                    self.workspace.tree(first),
                    first.position,
                    shown,
                ));
            }
        }

        Ok(contents)
    }

    /// The hash with which a file of single chunks is stored, or `None` if it is not stored. `path`
    /// is a path on this computer, as it was typed.
    pub fn stored_hash(&self, path: &Path) -> Option<Hash> {
        let seen = match &self.chunk_files {
            Some(tree) => {
                let key = FilePlace::of(&self.spec.project, self.submit_dir(), path).key();
                let position = tree.find_path(&key)?;
                seen_as(tree, &tree.entries()[position])
            }
            None => self.seen_at(&path.canonicalize().ok()?),
        };
        match seen? {
            SeenFile::Stored { hash, .. } => Some(hash),
            SeenFile::Listed { .. } | SeenFile::Symlink { .. } => None,
        }
    }

    /// Formats a real workspace path for display. The path is relative if it is in the working
    /// directory.
    pub fn shown(&self, path: &[u8]) -> Vec<u8> {
        let workspace = self.spec.project.workspace.as_ref();
        let directory = workspace.and_then(|workspace| workspace.directory());
        match directory.and_then(|it| as_path(path).strip_prefix(it).ok()) {
            Some(inner) if inner == Path::new("") => b".".to_vec(),
            Some(inner) => inner.as_os_str().as_bytes().to_vec(),
            None => path.to_vec(),
        }
    }

    /// The workspace entries below a directory, by their `shown` paths and without bytecode.
    pub fn below(&self, directory: &[u8]) -> FileContents {
        let mut contents = FileContents::new();
        for layer in self.workspace.layers() {
            let top = directory.strip_suffix(b"/").unwrap_or(directory);
            let at = layer.find_path(as_path(top)).into_iter();
            for (inner, content) in at.flat_map(|at| contents_below(layer, at, b"")) {
                if !as_path(&inner)
                    .iter()
                    .any(|name| name == BYTECODE_DIRECTORY)
                {
                    let path = self.shown(&[top, b"/", &inner].concat());
                    contents.entry(path).or_insert(content);
                }
            }
        }
        contents
    }

    /// The names in a workspace directory, as `shown` paths and without bytecode.
    pub fn names_in(&self, directory: &[u8]) -> BTreeSet<Vec<u8>> {
        let node = self.workspace.find(as_path(directory)).node();
        let names = node
            .iter()
            .flat_map(|node| self.workspace.children(node, 0));
        names
            .filter(|(_, name, _)| *name != BYTECODE_DIRECTORY.as_bytes())
            .map(|(_, name, _)| self.shown(&[directory, b"/", name].concat()))
            .collect()
    }

    /// The entries of a tree, which has the path `path`.
    pub fn of_tree(tree: &Tree<Vec<u8>>, path: &[u8]) -> FileContents {
        contents_below(tree, 0, path)
    }

    /// Returns the entry that the chunk with this index saw at the path of its result `name`.
    pub fn seen(&self, index: u32, name: &[u8]) -> Option<SeenFile> {
        if let Some(workspace) = &self.spec.project.workspace {
            return match OutputRole::of(name) {
                OutputRole::Outside(path) => self.seen_at(path),
                OutputRole::File(path) => self.seen_at(&workspace.directory()?.join(path)),
                OutputRole::Deleted(_) | OutputRole::Shadowed(_) => None,
            };
        }

        let key = FilePlace::Inside(as_path(name).into()).key();
        let is_own = self
            .paths_of_chunk(index)
            .ok()?
            .iter()
            .any(|(path, input)| {
                let place = FilePlace::of(&self.spec.project, self.submit_dir(), path);
                input.to.is_none() && key.starts_with(place.key())
            });
        let (tree, path) = match &self.chunk_files {
            Some(tree) if is_own => (tree, &*key),
            Some(_) | None => (self.project_dir.as_ref()?, as_path(name)),
        };
        seen_as(tree, &tree.entries()[tree.find_path(path)?])
    }

    /// Returns the file or symlink that the job saw at a real path of its workspace.
    pub fn seen_at(&self, path: &Path) -> Option<SeenFile> {
        let node = self.workspace.find(path).node()?;
        let at = match self.workspace.content(&node) {
            NodeContent::Known(at) => at,
            // A copy has only the stored files.
            _ if self.spec.project.is_copy => return None,
            NodeContent::Pending | NodeContent::Denied | NodeContent::Changed => node.first,
        };
        seen_as(self.workspace.tree(at), self.workspace.entry(at))
    }

    /// Returns the kind of the entry at a real path of the workspace.
    pub fn kind_at(&self, path: &Path) -> Option<EntryKind> {
        let node = self.workspace.find(path).node()?;
        Some(self.workspace.entry(node.first).kind())
    }
}

fn seen_as(tree: &Tree<Vec<u8>>, entry: &Entry) -> Option<SeenFile> {
    let length = entry.length();
    match entry.kind() {
        EntryKind::File if entry.state() == EntryState::Present => Some(SeenFile::Stored {
            length,
            hash: entry.hash(),
        }),
        EntryKind::File => Some(SeenFile::Listed {
            length,
            modified: entry.modified(),
        }),
        EntryKind::Symlink => Some(SeenFile::Symlink {
            target: content::hash_bytes(tree.target(entry)),
        }),
        EntryKind::Directory => None,
    }
}

/// Returns the tree entry at index `at`, whose path is `path`, and all entries below it.
fn contents_below(tree: &Tree<Vec<u8>>, at: usize, path: &[u8]) -> FileContents {
    let mut contents = FileContents::new();
    let mut open = vec![(at, path.to_vec())];
    while let Some((at, path)) = open.pop() {
        let entry = &tree.entries()[at];
        let slash = if path.is_empty() { &b""[..] } else { b"/" };
        for child in tree.children(entry) {
            let name = tree.name(&tree.entries()[child]);
            open.push((child, [&path, slash, name].concat()));
        }

        let is_file = entry.kind() == EntryKind::File;
        let content = EntryContent {
            kind: entry.kind(),
            is_executable: entry.is_executable(),
            length: if is_file { entry.length() } else { 0 },
            hash: entry.hash(),
            target: tree.target(entry).to_vec(),
        };
        contents.insert(path, content);
    }
    contents
}

/// The first path that has changed. Relative paths come before absolute ones.
pub fn first_difference<'a>(before: &'a FileContents, now: &'a FileContents) -> Option<&'a [u8]> {
    let paths = now.keys().chain(before.keys());
    let changed = paths.filter(|path| !path.is_empty() && before.get(*path) != now.get(*path));
    changed
        .min_by_key(|path| path.starts_with(b"/"))
        .map(Vec::as_slice)
}

fn extension_frame(sender: NodeId, request: u64, job: JobId, upload: &WorkspaceUpload) -> Vec<u8> {
    let fixed = ExtendWorkspace {
        request,
        job_uuid: job,
        ..ExtendWorkspace::DEFAULT
    };
    fixed.frame(sender, &upload.to_record())
}

impl Connection {
    /// Reads the files that were stored with a job.
    pub fn sent_files(&mut self, draft: &JobDraft) -> Result<SentFiles, ClientError> {
        let table = self.load_table(draft)?;
        let mut layers = self.layers(&draft.layer_files())?.into_iter();
        SentFiles::new(&draft.spec, table, |position| {
            let input = &draft.spec.inputs.files[position];
            if input.is_layer() {
                Ok(layers.next())
            } else {
                self.tree(draft.inputs[position], input.file_length)
                    .map(Some)
            }
        })
    }

    /// Reads the layers that were stored with a job.
    pub fn workspace_of(&mut self, draft: &JobDraft) -> Result<Workspace, ClientError> {
        let mut workspace = Workspace::default();
        for layer in self.layers(&draft.layer_files())? {
            workspace.push(layer);
        }
        Ok(workspace)
    }

    /// Like `sent_files`, but includes the files that were uploaded in response to the job's file
    /// requests. Returns `None` if the files have been deleted, or belong to another account.
    pub fn uploaded_files(&mut self, job: &JobRecord) -> Result<Option<SentFiles>, ClientError> {
        match self.read_uploaded(job) {
            Err(ClientError::Refused {
                code: ErrorCode::FileUnknown | ErrorCode::NotAllowed,
                ..
            })
            | Err(ClientError::NotFound(_)) => Ok(None),
            read => read.map(Some),
        }
    }

    fn read_uploaded(&mut self, job: &JobRecord) -> Result<SentFiles, ClientError> {
        let draft = self.definition(job)?;
        let mut sent = self.sent_files(&draft)?;
        if draft.spec.project.workspace.is_some() {
            let uploads = self.workspace_update(job.job, 0)?.layers;
            for layer in self.layers(&uploads)? {
                sent.workspace.push(layer);
            }
        }
        Ok(sent)
    }

    /// Reads a stored layer.
    pub fn layer(&mut self, file: FileId) -> Result<Tree<Vec<u8>>, ClientError> {
        Ok(self.layers(&[file])?.swap_remove(0))
    }

    /// Reads stored layers, which share their round trips.
    pub fn layers(&mut self, files: &[FileId]) -> Result<Vec<Tree<Vec<u8>>>, ClientError> {
        let mut unknown = files.to_vec();
        unknown.retain(|file| !self.own_trees.contains_key(file));

        let mut ranges = Vec::new();
        for batch in unknown.chunks(QUERIES_AHEAD_MAX) {
            for file in &batch[1..] {
                self.send_ahead(GetFile { file: *file });
            }
            for file in batch {
                ranges.push(self.whole_range(*file)?);
            }
        }

        let mut list = self.read_list(ranges.clone());
        let mut ranges = ranges.into_iter();
        let mut layers = Vec::new();
        for file in files {
            if let Some(tree) = self.own_trees.get(file) {
                layers.push(Tree::clone(tree));
                continue;
            }

            let range = ranges.next().expect("each unknown file has one");
            let mut bytes = Vec::new();
            self.read_range(&mut list, range, &mut bytes)?;
            let layer = Tree::decode_layer(bytes);
            layers.push(layer.map_err(|error| ClientError::Protocol(format!("{file}: {error}")))?);
        }
        Ok(layers)
    }

    /// Returns the pending file requests of a job, and its uploads after the first `known`.
    pub fn workspace_update(
        &mut self,
        job: JobId,
        known: u32,
    ) -> Result<WorkspaceUpdate, ClientError> {
        let paths = Vec::new();
        self.ask(&RequestFiles { job, known, paths })
    }

    /// Adds an upload to the workspace of a job. The upload's layer must already be stored.
    pub fn extend_workspace(
        &mut self,
        job: JobId,
        upload: &WorkspaceUpload,
    ) -> Result<(), ClientError> {
        let sender = self.cluster.node;
        self.commit(|request| extension_frame(sender, request, job, upload))?;
        Ok(())
    }

    /// Like `extend_workspace`, but first uploads the layer, which is the last of `files`. All of them
    /// are recorded in the round trip that adds it.
    pub fn upload_to_workspace(
        &mut self,
        job: JobId,
        upload: &WorkspaceUpload,
        files: &[BatchFile<'_>],
        source: impl FnMut(usize) -> Result<Source, ClientError>,
    ) -> Result<(), ClientError> {
        let sender = self.cluster.node;
        let extension = |request| extension_frame(sender, request, job, upload);
        let all = Vec::from_iter(0..files.len());
        self.upload_batch_before(files, &all, Trust::Known, source, Some(&extension))
    }
}
