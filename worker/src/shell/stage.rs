//! Staging: fetches a job's program, inputs and container image on helper threads before its first chunk starts.
//!
//! Inputs are stored in the cache, which verifies them, and the mount shows them from there. Without a mount, they are
//! copied to the job's directory.

use std::ffi::OsStr;
use std::fs::{self, File, FileTimes, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::UNIX_EPOCH;

use content::{Cached, FetchError, Fetching, NeededData, SEALED_AT, Wanted};
use node::channel;
use node::channel::Outbox;
use wire::limit::{BLOCK_SIZE, MIB};
use wire::result::{Bundle, OutputEntry, OutputIndex};
use wire::tree::{EntryTime, SIZE_MAX};
use wire::{ChunkRange, Duration, EntryKind, FileAddress, FileId, Hash, JobId, SandboxLevel};

use super::cache::Cache;
use super::container::Images;
use super::directory::{Directory, place_of};
use super::input_tree;
use super::masters::MasterQueries;
use super::program::{ChunkRun, program_name};
use super::remove::remove_tree;
use super::storage::StorageList;
use super::user::{give, owner_of_inputs};
use super::volumes;
use crate::core::JobDetails;
use crate::listing::{Listing, StoredReader};
use crate::lock;
use crate::mount::{AWAITED_SIZE_MAX, Content, InputKind, InputTree, Mount, PublishedInput, TreeBytes};
use crate::supply::Supplier;

/// Threads that stage jobs. One slow input must not delay all other jobs.
pub(super) const JOB_STAGERS: usize = 2;
/// Threads that prepare the files of individual runs. Each run occupies its slot while it waits.
pub(super) const RUN_STAGERS: usize = 4;
/// Jobs that may wait for a stager. The core keeps no more jobs than that.
const ORDERS_MAX: usize = crate::core::JOBS_MAX;
/// Maximum total size of the inputs that are fetched before the job's first chunk starts, in bytes. The rest is fetched
/// while the job runs.
const AWAITED_TOTAL_MAX: u64 = 64 * MIB as u64;
/// An order to the stager threads.
pub(super) enum StageOrder {
    Job(Arc<JobDetails>),
    /// Prepare the files of a run: its own inputs, and the files left by earlier attempts.
    Run(ChunkRun),
}

/// The result of staging a job, or the files for a run.
#[derive(Debug)]
pub(super) struct StagingResult {
    pub(super) job: JobId,
    pub(super) run: Option<u64>,
    /// For a run: true if earlier attempts have left files.
    pub(super) result: Result<bool, String>,
    /// True if it failed while the disk was almost full.
    pub(super) is_disk_full: bool,
}

/// The data that all stager threads share.
#[derive(Clone)]
pub(super) struct StagingContext {
    pub(super) directory: Directory,
    pub(super) cache: Arc<Cache>,
    pub(super) images: Arc<Images>,
    pub(super) supplier: Supplier,
    /// `None` if inputs are copied to the job's directory instead.
    pub(super) mount: Option<Arc<Mount>>,
    pub(super) storage: StorageList,
    /// `None` if the settings name no masters.
    pub(super) masters: Option<MasterQueries>,
    /// False if no master will ever report storage nodes.
    pub(super) may_learn_storage: bool,
    /// False if the worker's settings disable the sandbox.
    pub(super) has_sandbox: bool,
    pub(super) timeout: Duration,
    /// With less free space, the disk counts as full.
    pub(super) free_bytes_min: u64,
    /// See `SlotPool`.
    pub(super) gate: Arc<Mutex<()>>,
}

impl StagingContext {
    /// Starts `count` threads, which send their results to `done`.
    pub(super) fn start(&self, count: usize, done: &Outbox<StagingResult>) -> io::Result<channel::Orders<StageOrder>> {
        let (orders, waiting) = channel::to_helper::<StageOrder>(ORDERS_MAX);
        for _ in 0..count {
            let (waiting, done, context) = (waiting.clone(), done.clone(), self.clone());
            thread::Builder::new().name("stager".into()).spawn(move || {
                let mut stager = Stager { context, job: JobId::NIL };
                while let Ok(order) = waiting.recv() {
                    let (job, run, result) = match order {
                        StageOrder::Job(job) => (job.id, None, stager.run(&job).map(|()| false)),
                        StageOrder::Run(run) => (run.job.id, Some(run.id), stager.prepare(&run)),
                    };
                    let is_disk_full = result.is_err() && stager.context.is_disk_full();
                    if done.send(StagingResult { job, run, result, is_disk_full }).is_err() {
                        return;
                    }
                }
            })?;
        }
        Ok(orders)
    }

    fn is_disk_full(&self) -> bool {
        node::disk::free_bytes(self.directory.root()) < self.free_bytes_min
    }
}

/// One stager thread.
pub(super) struct Stager {
    pub(super) context: StagingContext,
    /// The id under which files are pinned in the cache: the job's id, or `ChunkRun::inputs` for a run's own inputs.
    pub(super) job: JobId,
}

/// An input file of a job, or a piece of one.
pub(super) struct InputFile {
    pub(super) address: FileAddress,
    pub(super) hash: Option<Hash>,
    /// Length of the whole file, if the job specifies it.
    pub(super) file_length: Option<u64>,
    /// Path relative to `Directory::files`.
    pub(super) path: Vec<u8>,
    pub(super) is_executable: bool,
    pub(super) is_tree: bool,
    /// The encoded tree, if it exists only in memory.
    pub(super) tree: Option<Vec<u8>>,
}

impl Stager {
    /// Stages a job. The error says what could not be fetched.
    fn run(&mut self, job: &JobDetails) -> Result<(), String> {
        self.job = job.id;
        let directory = self.context.directory.job(job.id);
        let in_directory = |error: io::Error| format!("{}: {error}", directory.display());
        // An earlier attempt may have been interrupted.
        remove_tree(&directory).and_then(|()| fs::create_dir(&directory)).map_err(in_directory)?;
        if !job.has_inputs_for_each() {
            self.show_inputs(job, None)?;
        }
        self.write_program(job).map_err(|why| format!("the program: {why}"))?;
        self.unpack_image(job).map_err(|why| format!("the image: {why}"))
    }

    /// Prepares the files of a run. Returns whether earlier attempts have left any.
    fn prepare(&mut self, run: &ChunkRun) -> Result<bool, String> {
        self.job = run.inputs;
        if run.job.has_inputs_for_each() {
            self.show_inputs(&run.job, Some(run.chunk))?;
        }
        if let Some(service) = &run.job.spec.service {
            volumes::provide(&self.context.directory, run.job.id, service)?;
        }
        self.job = run.job.id;
        let previous = |masters: &MasterQueries| masters.previous(run.job.id, run.chunk, run.attempt);
        let bundles = self.context.masters.as_ref().filter(|_| run.attempt > 1).map(previous);
        let written = bundles.unwrap_or(Ok(Vec::new())).and_then(|bundles| {
            if bundles.is_empty() {
                return Ok(false);
            }
            self.write_previous(run.id, &bundles)?;
            let path = self.context.directory.previous(run.id);
            give(&path, self.owner(&run.job)).map_err(|error| error.to_string()).map(|()| true)
        });
        Ok(written.unwrap_or_else(|why| {
            let run = run.id;
            tracing::warn!(run, why, "cannot fetch the files of earlier attempts: the program starts without them");
            false
        }))
    }

    /// Makes the inputs of a job, or of one of its chunks, available under the id `self.job`.
    fn show_inputs(&self, job: &JobDetails, chunk: Option<u32>) -> Result<(), String> {
        let mut files = self.input_files(job);
        files.extend(self.result_files(job, chunk)?);
        match &self.context.mount {
            _ if files.is_empty() => {}
            Some(mount) => self.publish(job, files, mount)?,
            None => {
                for file in files {
                    self.write_input(&file).map_err(|why| format!("{}: {why}", file.address))?;
                }
                let staged = self.context.directory.staged_files(self.job);
                if staged.exists() {
                    give(&staged, self.owner(job)).map_err(|error| error.to_string())?;
                }
            }
        }
        Ok(())
    }

    /// The user that owns the inputs.
    fn owner(&self, job: &JobDetails) -> u32 {
        let is_separated = self.context.has_sandbox && !job.spec.no_sandbox;
        owner_of_inputs(job, if is_separated { SandboxLevel::Full } else { SandboxLevel::None })
    }

    /// Publishes the inputs in the mount. Waits until small ones are fetched; larger ones are fetched when they are
    /// read.
    fn publish(&self, job: &JobDetails, files: Vec<InputFile>, mount: &Mount) -> Result<(), String> {
        let mut awaited = 0;
        let mut is_awaited = Vec::with_capacity(files.len());
        for input in &files {
            let length = input.file_length.unwrap_or(0);
            let is_small = length <= AWAITED_SIZE_MAX && awaited + length <= AWAITED_TOTAL_MAX;
            awaited += if is_small { length } else { 0 };
            is_awaited.push(is_small);
            let file = input.address.file;
            self.context.cache.pin_for(self.job, file);
            if length <= AWAITED_SIZE_MAX || job.spec.prefetch {
                // Request all of them first, so that they are fetched in parallel.
                let wanted = Wanted { file, hash: input.hash, length: input.file_length };
                self.context.supplier.want(wanted, Fetching::Whole);
            }
        }
        let mut inputs = Vec::with_capacity(files.len());
        for (input, is_awaited) in files.into_iter().zip(is_awaited) {
            let kind = self.describe(&input, is_awaited, job.spec.prefetch);
            let kind = kind.map_err(|why| format!("{}: {why}", input.address))?;
            inputs.push(PublishedInput { path: input.path, kind });
        }
        mount.publish(self.job, self.owner(job), inputs).map_err(|error| error.to_string())
    }

    /// Describes an input for the mount.
    fn describe(&self, input: &InputFile, is_awaited: bool, prefetch: bool) -> Result<InputKind, String> {
        let (FileAddress { file, piece }, hash) = (input.address, input.hash);
        if input.is_tree {
            let bytes = self.read_tree(input)?;
            if let Some(listing) = Listing::decode(file, &bytes) {
                return Ok(InputKind::Listing(Arc::new(listing?)));
            }
            let tree = InputTree::decode(file, TreeBytes(Arc::new(bytes))).map_err(|error| error.to_string())?;
            for (file, hash, length) in tree.files() {
                self.context.cache.pin_for(self.job, file);
                if prefetch {
                    let wanted = Wanted { file, hash: Some(hash), length: Some(length) };
                    self.context.supplier.want(wanted, Fetching::Whole);
                }
            }
            return Ok(InputKind::Tree(Arc::new(tree)));
        }
        // If no storage node has the file, fail now rather than when a program reads it.
        let need = if is_awaited { NeededData::Whole } else { NeededData::Length };
        let file_length = self.fetch(file, hash, input.file_length, need)?;
        let (offset, length) = piece.unwrap_or((0, file_length));
        if offset.checked_add(length).is_none_or(|end| end > file_length) {
            return Err(format!(
                "the file has {file_length} bytes, but {length} bytes at offset {offset} are requested"
            ));
        }
        let content = Content { file, hash, file_length, offset, length };
        Ok(InputKind::File { content, is_executable: input.is_executable })
    }

    /// The inputs that programs see as files.
    fn input_files(&self, job: &JobDetails) -> Vec<InputFile> {
        let spec = &job.spec;
        let is_seen = |(position, _): &(usize, &FileId)| {
            let position = Some(*position as u32);
            position != spec.program_input && position != spec.image_input
        };
        let input_file = |(position, file): (usize, &FileId)| match spec.inputs.get(position) {
            Some(input) => InputFile {
                address: FileAddress { file: *file, piece: input.piece },
                hash: (!input.hash.is_nil()).then_some(input.hash),
                // The length is valid only if the client also supplied the hash.
                file_length: (!input.hash.is_nil()).then_some(input.file_length),
                path: place_of(&input.path),
                is_executable: input.executable,
                is_tree: input.is_tree,
                tree: None,
            },
            // A request in the original protocol (see doc/by-hand.md) has no file names.
            None => {
                let address = FileAddress { file: *file, piece: None };
                InputFile::new(address, place_of(file.to_string().as_bytes()))
            }
        };
        job.inputs.iter().enumerate().filter(is_seen).map(input_file).collect()
    }

    /// Copies an input to the job's directory.
    fn write_input(&self, input: &InputFile) -> Result<(), String> {
        let path = self.context.directory.staged_files(self.job).join(OsStr::from_bytes(&input.path));
        let parent = path.parent().expect("an input is below the job's directory");
        fs::create_dir_all(parent).map_err(|error| error.to_string())?;
        let (file, hash) = (input.address.file, input.hash);
        if input.is_tree {
            let StagingContext { cache, gate, supplier, timeout, .. } = &self.context;
            let mut bytes = self.read_tree(input)?;
            let from = StoredReader { supplier, cache: &**cache, timeout: *timeout };
            let listing = Listing::decode(file, &bytes).transpose()?;
            if let Some(listing) = &listing {
                bytes = listing.tree(ChunkRange::new(0, listing.count()), &from)?;
            }
            let fetch = |file, hash| {
                cache.pin_for(self.job, file);
                listing.as_ref().map_or(Ok(()), |listing| listing.restore(file, &from))?;
                self.fetch_whole(file, hash)
            };
            return input_tree::write_out(cache, bytes, &path, gate, fetch);
        }
        if let Some(piece) = input.address.piece {
            return self.write_piece(input, &path, piece);
        }
        self.fetch_whole(file, hash)?;
        let copy = || {
            let mut from = self.context.cache.open(file, hash)?;
            self.write_file(&path, input.is_executable, |to| io::copy(&mut from, to).map(drop))
        };
        copy().map_err(|error: io::Error| error.to_string())
    }

    /// Writes a new file. Its modification time is `SEALED_AT`, as for all inputs.
    fn write_file(
        &self,
        path: &Path,
        is_executable: bool,
        write: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<()> {
        // A process forked meanwhile would inherit the open file, and a file that is open for writing cannot be
        // executed.
        let _gate = is_executable.then(|| lock(&self.context.gate));
        let mut file = File::create_new(path)?;
        write(&mut file)?;
        if is_executable {
            file.set_permissions(Permissions::from_mode(0o755))?;
        }
        file.set_times(FileTimes::new().set_modified(UNIX_EPOCH + SEALED_AT))
    }

    /// Reads a tree, or the listing of an array's results.
    fn read_tree(&self, input: &InputFile) -> Result<Vec<u8>, String> {
        if let Some(tree) = &input.tree {
            return Ok(tree.clone());
        }
        let (file, hash) = (input.address.file, input.hash);
        let mut bytes = Vec::new();
        self.fetch_whole(file, hash)?;
        let read = self.context.cache.open(file, hash).and_then(|open| open.take(SIZE_MAX + 1).read_to_end(&mut bytes));
        read.map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    /// Fetches the whole file into the cache unless it is there.
    fn fetch_whole(&self, file: FileId, hash: Option<Hash>) -> Result<(), String> {
        self.context.cache.pin_for(self.job, file);
        if self.context.cache.holds(file, hash) {
            return Ok(());
        }
        self.fetch(file, hash, None, NeededData::Whole).map(drop)
    }

    /// Waits until the cache has the required part of the file, and returns the length of the whole file.
    fn fetch(&self, file: FileId, hash: Option<Hash>, length: Option<u64>, need: NeededData) -> Result<u64, String> {
        if !self.context.may_learn_storage && self.context.storage.addresses().is_empty() {
            return Err("this worker has no storage node configured".into());
        }
        match self.context.supplier.fetch(Wanted { file, hash, length }, need, self.context.timeout) {
            Ok(length) => Ok(length),
            Err(FetchError::FileUnknown(_)) => Err("no storage node has the file".into()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Writes a piece of a file. The rest of the file need not be cached.
    fn write_piece(&self, input: &InputFile, path: &Path, (offset, length): (u64, u64)) -> Result<(), String> {
        let (file, hash) = (input.address.file, input.hash);
        self.context.cache.pin_for(self.job, file);
        let need = NeededData::Range { offset, length };
        let file_length = self.fetch(file, hash, input.file_length, need)?;
        let end = offset.checked_add(length).filter(|end| *end <= file_length);
        let end = end.ok_or_else(|| {
            format!("the file has {file_length} bytes, but {length} bytes at offset {offset} are requested")
        })?;
        let cached = self.context.cache.store.cached(file, hash, file_length).map_err(|error| error.to_string())?;
        let write = |to: &mut File| copy_range(&cached, offset, end, to);
        self.write_file(path, input.is_executable, write).map_err(|error| error.to_string())
    }

    /// Writes the files that earlier attempts left. If names collide, the newest file wins.
    fn write_previous(&self, run: u64, bundles: &[Bundle]) -> Result<(), String> {
        let root = self.context.directory.previous(run);
        let failed = |path: &Path, error: io::Error| format!("{}: {error}", path.display());
        fs::create_dir(&root).map_err(|error| failed(&root, error))?;
        let mut links = Vec::new();
        for bundle in bundles.iter().rev() {
            let mut index = Vec::new();
            self.read_range(bundle.file, bundle.offset, bundle.index_length, &mut index)?;
            let index = OutputIndex::decode(&index).map_err(|error| error.to_string())?;
            for (entry, place) in bundle.places(&index.outputs) {
                let path = root.join(OsStr::from_bytes(&entry.name));
                let parent = if entry.kind == EntryKind::Directory { &path } else { path.parent().unwrap_or(&root) };
                // A newer attempt may have a file where an older one has a directory.
                if fs::create_dir_all(parent).is_err() || fs::symlink_metadata(&path).is_ok() {
                    continue;
                }
                match entry.kind {
                    EntryKind::Directory => {}
                    EntryKind::Symlink => links.push((path, entry.target.clone())),
                    EntryKind::File => {
                        self.write_output(entry, place, &path).map_err(|why| format!("{}: {why}", path.display()))?
                    }
                }
            }
        }
        // Create links last, so that no file is written through one.
        for (path, target) in links {
            match symlink(OsStr::from_bytes(&target), &path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(&path, error)),
                Err(_) | Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Restores an output file with its original holes, mode and modification time.
    fn write_output(&self, entry: &OutputEntry, place: Option<FileAddress>, path: &Path) -> Result<(), String> {
        let failed = |error: io::Error| error.to_string();
        let mut to = File::create_new(path).map_err(failed)?;
        if let Some((file, (mut from, _))) = place.and_then(|place| Some((place.file, place.piece?))) {
            for (offset, length) in entry.stored_parts() {
                to.seek(SeekFrom::Start(offset)).map_err(failed)?;
                self.read_range(file, from, length, &mut to)?;
                from += length;
            }
        }
        let modified = content::entry_time(EntryTime {
            s: (entry.modified_ns / 1_000_000_000) as i64,
            ns: (entry.modified_ns % 1_000_000_000) as u32,
        });
        let finish = || {
            to.set_len(entry.length)?;
            to.set_permissions(Permissions::from_mode(entry.mode))?;
            to.set_times(FileTimes::new().set_modified(modified))
        };
        finish().map_err(failed)
    }

    /// Copies a range of a stored file.
    fn read_range(&self, file: FileId, offset: u64, length: u64, to: &mut dyn Write) -> Result<(), String> {
        self.context.cache.pin_for(self.job, file);
        let file_length = self.fetch(file, None, None, NeededData::Range { offset, length })?;
        let cached = self.context.cache.store.cached(file, None, file_length).map_err(|error| error.to_string())?;
        copy_range(&cached, offset, offset + length, to).map_err(|error| error.to_string())
    }

    /// Unpacks the job's container image, if it uses one.
    fn unpack_image(&self, job: &JobDetails) -> Result<(), String> {
        let position = job.spec.image_input.map(|position| position as usize);
        let input = position.and_then(|at| Some((*job.inputs.get(at)?, job.spec.inputs.get(at)?)));
        let Some((file, input)) = input else { return Ok(()) };
        if input.piece.is_some() {
            return Err("the image is a piece of a file, not an archive".into());
        }
        let hash = (!input.hash.is_nil()).then_some(input.hash);
        self.context.images.fetch(self.job, file, || {
            self.fetch_whole(file, hash)?;
            self.context.cache.open(file, hash).map_err(|error| error.to_string())
        })
    }

    /// Writes the job's program file under its original name. Its bytes come from the request or from an input.
    fn write_program(&self, job: &JobDetails) -> Result<(), String> {
        let position = job.spec.program_input.map(|position| position as usize);
        let input = position.and_then(|at| Some((*job.inputs.get(at)?, job.spec.inputs.get(at)?)));
        if input.is_none() && job.program.is_empty() {
            return Ok(());
        }
        let directory = self.context.directory.program(job.id);
        let path = directory.join(OsStr::from_bytes(program_name(&job.spec)));
        fs::create_dir(&directory).map_err(|error| error.to_string())?;
        let Some((file, input)) = input else {
            let write = |to: &mut File| to.write_all(&job.program);
            return self.write_file(&path, true, write).map_err(|error| error.to_string());
        };
        let hash = (!input.hash.is_nil()).then_some(input.hash);
        self.fetch_whole(file, hash)?;
        let (offset, length) = input.piece.unwrap_or((0, u64::MAX));
        let copy = || {
            // Copy the program instead of running it from the mount: a process cannot be killed while it waits for its
            // first page.
            let mut cached = self.context.cache.open(file, hash)?;
            cached.seek(SeekFrom::Start(offset))?;
            self.write_file(&path, true, |to| io::copy(&mut cached.take(length), to).map(drop))
        };
        copy().map_err(|error: io::Error| error.to_string())
    }
}

fn copy_range(from: &Cached, offset: u64, end: u64, to: &mut dyn Write) -> io::Result<()> {
    let mut buffer = vec![0; BLOCK_SIZE];
    let mut at = offset;
    while at < end {
        let size = (end - at).min(buffer.len() as u64) as usize;
        from.read_at(&mut buffer[..size], at)?;
        to.write_all(&buffer[..size])?;
        at += size as u64;
    }
    Ok(())
}
