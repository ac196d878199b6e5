//! Staging: fetches a job's program, inputs and container image on helper threads before its first
//! chunk starts.
//!
//! Inputs are stored in the cache, which verifies them, and the mount shows them from there.
//! Without a mount, they are copied to the job's directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;

use content::{DirectoryHandle, Fetching, NeededData, SEALED_AT, Wanted};
use node::channel::{self, Outbox};
use node::disk::free_bytes;
use node::remove::remove_tree;
use sandbox::SharedInputs;
use wire::job::{JobTable, ObjectList, RowIdentities, TableRow, as_path, piece_of};
use wire::limit::{BLOCK_SIZE, MIB};
use wire::store::STORES_VARIABLE;
use wire::tree::{EntryTime, SIZE_MAX, Tree, TreeFile};
use wire::{Duration, FileAddress, FileId, Hash, JobId};

use super::cache::Cache;
use super::chunk_run::ChunkRun;
use super::layout::InputLayout;
use super::masters::MasterQueries;
use super::reuse::CachedJob;
use super::software_check::{self, Unfit};
use super::source::image::Images;
use super::source::results::KnownChunks;
use super::source::secrets::RecentSecrets;
use super::source::urls::{FetchedObjects, take_stores, urls_of};
use super::source::volumes;
use super::source::workspace::StagedWorkspace;
use super::source::workspace::read_hints::ReadHints;
use crate::core::{Disturbance, JobDetails};
use crate::host::directory::{Directory, HELD_ENTRIES_MAX, held_by_tree};
use crate::host::disk::mebibytes;
use crate::host::storage::StorageList;
use crate::host::user::{UserRules, listed_home};
use crate::mount::fetcher::{CachePin, FetcherHandle, InputError};
use crate::mount::listing::Listing;
use crate::mount::{
    AWAITED_SIZE_MAX, Content, InputKind, InputTree, MachineView, Mount, MountedWorkspace,
    PublishedInput,
};
use crate::plan::command::program_name;
use crate::plan::job::JobPlan;
use crate::plan::machine::Homes;
use crate::plan::workspace::TreeBytes;

/// Number of threads that stage jobs. One slow input must not delay all other jobs.
pub(crate) const JOB_STAGERS: usize = 2;
/// Number of threads that prepare the files of individual runs. Each run occupies its slot while it
/// waits.
pub(crate) const RUN_STAGERS: usize = 4;
/// Maximum number of jobs that wait for a stager. The core keeps no more jobs than that.
const ORDERS_MAX: usize = crate::core::JOBS_MAX;
/// Maximum total size of the inputs that are fetched before the job's first chunk starts, in bytes.
/// The rest is fetched while the job runs.
const AWAITED_TOTAL_MAX: u64 = 64 * MIB as u64;
/// Bytes of a piece that are fetched at once while it is copied.
const COPY_SIZE: u64 = 16 * BLOCK_SIZE as u64;
/// Pause before a temporary failure is reported, because the next attempt follows at once.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// An order to the stager threads.
pub(crate) enum StageOrder {
    /// Prepare the files that all runs of a job share.
    Job(Arc<JobDetails>, Arc<JobPlan>),
    /// Prepare the files of a run: its row, its own inputs, the files left by earlier attempts, and
    /// its secrets.
    Run(Box<ChunkRun>),
}

/// The result of staging a job, or the files for a run.
#[derive(Debug)]
pub(crate) struct StagingResult {
    pub(crate) job: JobId,
    /// See `ChunkRun::inputs`.
    pub(crate) inputs: JobId,
    pub(crate) run: Option<u64>,
    pub(crate) result: Result<StagedFiles, InputError>,
}

#[derive(Debug)]
pub(crate) enum StagedFiles {
    Job(Arc<StagedJob>),
    /// The run, with the information gathered during staging.
    Run(Box<ChunkRun>),
}

/// Information about a job's files that its runs need.
#[derive(Debug, Default)]
pub(crate) struct StagedJob {
    /// Size of a copy of the inputs in the working directory in bytes, if the job's runs use
    /// copies.
    pub(crate) copy_size: u64,
    /// Set if programs could change the inputs that all chunks share.
    pub(crate) shared_inputs: Option<SharedInputs>,
    /// See `Mount::publish`.
    pub(crate) environments: Vec<String>,
    /// The small stored factors of the job's table, by their positions.
    pub(super) factors: BTreeMap<usize, Vec<u8>>,
    /// The input paths of the results of other jobs that all chunks get.
    pub(super) result_paths: Vec<Vec<u8>>,
    pub(super) result_chunks: KnownChunks,
    /// The files of individual chunks.
    pub(super) chunk_files: Option<Tree<Vec<u8>>>,
    pub(super) workspace: Option<StagedWorkspace>,
    /// The modification time of inputs that have none of their own.
    pub(crate) modified: EntryTime,
    /// Set if the job's runs read the worker's own directories through the mount.
    pub(crate) machine: Option<Arc<MachineView>>,
    /// Set if the job is cached.
    pub(super) cached: Option<CachedJob>,
    pub(crate) identities: RowIdentities,
    /// The objects that the URLs in the job's rows refer to.
    pub(super) objects: ObjectList,
    /// Why this machine cannot run the job's software.
    pub(crate) unfit: Option<Unfit>,
}

impl StagedJob {
    pub(crate) fn mounted_workspace(&self) -> Option<&Arc<MountedWorkspace>> {
        self.workspace.as_ref()?.mounted.as_ref()
    }

    /// Returns the row of a chunk, unless that has to be fetched.
    pub(crate) fn row(&self, table: &JobTable, number: u64) -> Option<TableRow> {
        let read =
            |position, piece| piece_of(self.factors.get(&position).ok_or_else(String::new)?, piece);
        table.row(number, read).ok()
    }

    fn unfit(why: Unfit) -> Self {
        Self {
            unfit: Some(why),
            ..Self::default()
        }
    }
}

/// See the same fields of `StagedJob`.
#[derive(Default)]
struct ShownInputs {
    shared_inputs: Option<SharedInputs>,
    environments: Vec<String>,
}

/// The data that all stager threads share.
#[derive(Clone)]
pub(crate) struct StagingContext {
    pub(crate) directory: Directory,
    pub(crate) cache: Arc<Cache>,
    pub(crate) images: Arc<Images>,
    pub(crate) secrets: Arc<RecentSecrets>,
    pub(crate) objects: Arc<FetchedObjects>,
    pub(crate) fetcher: FetcherHandle,
    /// The input mount; `None` if inputs are copied to the job's directory instead.
    pub(crate) mount: Option<Arc<Mount>>,
    pub(crate) storage: StorageList,
    /// The handle for querying the masters; `None` if the settings name no masters.
    pub(crate) masters: Option<MasterQueries>,
    /// The handle for prefetch hints; `None` without masters or a mount.
    pub(super) read_hints: Option<ReadHints>,
    /// False if no master will ever report storage nodes.
    pub(crate) may_learn_storage: bool,
    /// The paths of this machine that sandboxes hide.
    pub(crate) hidden: Arc<[std::path::PathBuf]>,
    pub(crate) user_rules: UserRules,
    pub(crate) timeout: Duration,
    /// Minimum free disk space, in bytes. Below it, the disk counts as full.
    pub(crate) free_bytes_min: u64,
    /// True if a copy of a file in the scratch directory takes no space.
    pub(crate) has_reflinks: bool,
    /// See `SlotPool`.
    pub(crate) gate: Arc<Mutex<()>>,
}

impl StagingContext {
    /// Starts `count` threads, which send their results to `done`.
    pub(crate) fn start(
        &self,
        count: usize,
        done: &Outbox<StagingResult>,
    ) -> io::Result<channel::Orders<StageOrder>> {
        let (orders, waiting) = channel::to_helper::<StageOrder>(ORDERS_MAX);
        for _ in 0..count {
            let waiting = waiting.clone();
            let done = done.clone();
            let context = self.clone();
            thread::Builder::new()
                .name("stager".into())
                .spawn(move || {
                    while let Ok(order) = waiting.recv()
                        && context.take_on(order, &done)
                    {}
                })?;
        }
        Ok(orders)
    }

    /// Executes a staging order. Returns false if the worker is stopping.
    fn take_on(&self, order: StageOrder, done: &Outbox<StagingResult>) -> bool {
        let mut stager = Stager {
            context: self.clone(),
            job: JobId::NIL,
        };
        let run = match order {
            StageOrder::Run(run) if run.job.spec.has_objects() => run,
            order => return done.send(stager.fulfil(order)).is_ok(),
        };

        // A download may take hours. Its run holds a slot, which limits the number of these
        // threads.
        let failed = StagingResult {
            job: run.job.id,
            inputs: run.inputs,
            run: Some(run.id),
            result: Err(InputError::temporary("no thread can be started")),
        };
        let own = done.clone();
        let thread = thread::Builder::new().name("objects".into());
        let started = thread.spawn(move || own.send(stager.fulfil(StageOrder::Run(run))).is_ok());
        started.is_ok() || done.send(failed).is_ok()
    }
}

/// One stager thread.
pub(crate) struct Stager {
    pub(crate) context: StagingContext,
    /// The id under which files are needed in the cache: the job's id, or `ChunkRun::inputs` for a
    /// run's own inputs.
    pub(crate) job: JobId,
}

/// An input file of a job, or a piece of one.
#[derive(Clone, Debug)]
pub(crate) struct InputFile {
    pub(crate) address: FileAddress,
    pub(crate) hash: Option<Hash>,
    /// Length of the whole file, if the job specifies it.
    pub(crate) file_length: Option<u64>,
    /// Path relative to `ChunkRun::job_files`.
    pub(crate) path: Vec<u8>,
    /// Permission bits of a file.
    pub(crate) mode: u32,
    /// The file's modification time; `None` = `StagedJob::modified`.
    pub(crate) modified: Option<EntryTime>,
    pub(crate) is_tree: bool,
    /// The encoded tree, if it exists only in memory.
    pub(crate) tree: Option<Vec<u8>>,
    /// The results of a large array, which take the place of `tree`.
    pub(crate) listing: Option<Arc<Listing>>,
    /// Hash of the bytes that the program sees, if a tree or a result has it.
    pub(crate) content: Option<Hash>,
}

impl InputFile {
    /// A request for the input's whole stored file.
    pub(super) fn wanted(&self) -> Wanted {
        Wanted {
            file: self.address.file,
            hash: self.hash,
            length: self.file_length,
        }
    }
}

impl Stager {
    fn fulfil(&mut self, order: StageOrder) -> StagingResult {
        let staged = match order {
            StageOrder::Job(job, plan) => StagingResult {
                job: job.id,
                inputs: job.id,
                run: None,
                result: self.run(&job, &plan).map(Arc::new).map(StagedFiles::Job),
            },
            StageOrder::Run(run) => StagingResult {
                job: run.job.id,
                inputs: run.inputs,
                run: Some(run.id),
                result: self.prepare(*run).map(Box::new).map(StagedFiles::Run),
            },
        };

        if matches!(&staged.result, Err(error) if error.kind == Disturbance::Temporary) {
            thread::sleep(FAILURE_PAUSE);
        }
        staged
    }

    /// Stages a job. The error describes what could not be fetched.
    fn run(&mut self, job: &JobDetails, plan: &JobPlan) -> Result<StagedJob, InputError> {
        self.job = job.id;
        let directory = self.context.directory.job(job.id);
        // An earlier attempt may have been interrupted.
        let created = remove_tree(&directory).and_then(|()| fs::create_dir(&directory));
        created.map_err(|error| InputError::temporary(error).about(directory.display()))?;

        if let Err(why) = software_check::check(&job.spec, plan) {
            return Ok(StagedJob::unfit(why));
        }

        // Submitting the job may have stored a damaged input again.
        self.context.fetcher.retry_damaged();
        let (layout, mut staged) = self.job_layout(job, plan)?;
        staged.factors = self.small_factors(job);
        staged.machine = self.machine_view(job, plan)?.map(Arc::new);

        staged.copy_size = self.copy_size(&layout, plan)?;
        let shown = self.show(job, layout, &staged, plan, None)?;
        staged.shared_inputs = shown.shared_inputs;
        staged.environments = shown.environments;
        self.check_space_for_copy(staged.copy_size)?;

        self.write_program(job)
            .map_err(|error| error.about("the program"))?;
        self.unpack_image(job)
            .map_err(|error| error.about("the image"))?;
        Ok(staged)
    }

    /// Prepares the files of a run.
    fn prepare(&mut self, mut run: ChunkRun) -> Result<ChunkRun, InputError> {
        self.job = run.inputs;
        let row = self.row(&run).map_err(|error| error.about("the table"))?;
        run.set_row(row);
        let mut files = self.chunk_inputs(&run)?;
        let secrets = self.secrets(&run);
        let secrets = secrets.map_err(|error| error.about("the secrets"))?;

        let staged = run.staged.clone();
        if let Some(cached) = &staged.cached {
            let key = self.chunk_key(&run, cached.shared, &files, secrets.digest)?;
            self.look_for_result(&mut run, cached, key)?;
            if run.miss.is_none() {
                return Ok(run);
            }
        }

        run.secrets = secrets.values;
        let stores = take_stores(&mut run);
        files.extend(self.fetch_objects(&run, &stores)?);
        if run.job.spec.is_transfer() {
            run.secrets.insert(STORES_VARIABLE.into(), stores);
        }

        if run.plan.has_chunk_inputs {
            let layout = self.chunk_layout(&run, files)?;
            run.own_paths = layout.in_slot().map(|(path, _)| path.to_vec()).collect();
            run.own_copy_size = self.copy_size(&layout, &run.plan)?;
            let base = Some(run.job.id);
            let shown = self.show(&run.job, layout, &run.staged, &run.plan, base)?;
            run.shared_inputs.extend(shown.shared_inputs);
            run.own_environments = Some(shown.environments);
            self.trace(&run)?;
        }
        if let Some(service) = &run.job.additions.service {
            volumes::provide(&self.context.directory, run.job.id, service)?;
        }

        self.job = run.job.id;
        match self.provide_previous(&mut run) {
            Ok(()) => {}
            // Without its checkpoint, the program would start from the beginning.
            Err(error) if error.kind == Disturbance::Temporary => {
                return Err(error.about("the files of earlier attempts"));
            }
            Err(error) => {
                tracing::warn!(run = run.id, %error, "the files of earlier attempts are unavailable: the program starts without them");
            }
        }

        self.replace_urls(&mut run);
        Ok(run)
    }

    /// Replaces the URLs that a run's program gets with the paths of the fetched objects.
    fn replace_urls(&self, run: &mut ChunkRun) {
        let directory = run.object_directory(&self.context.directory);
        let directory = directory
            .as_ref()
            .map(|it| it.as_os_str().as_encoded_bytes());
        let urls = urls_of(run);
        run.row.replace_urls(&urls, directory);
    }

    /// Makes the mount record which paths a cached run accesses.
    fn trace(&self, run: &ChunkRun) -> Result<(), InputError> {
        let workspace = run.staged.workspace.as_ref().filter(|_| run.miss.is_some());
        let place = workspace.and_then(|workspace| workspace.place_in_mount(&run.plan));

        let Some((mount, place)) = self.context.mount.as_ref().zip(place) else {
            return Ok(());
        };

        mount
            .trace(run.inputs, place)
            .map_err(InputError::temporary)?;
        if let Some(view) = &run.staged.machine {
            mount.trace_machine(run.inputs, run.job.id, view.clone());
        }
        Ok(())
    }

    /// The worker's own directories for a job that reads them through the mount.
    fn machine_view(
        &self,
        job: &JobDetails,
        plan: &JobPlan,
    ) -> Result<Option<MachineView>, InputError> {
        let workspace = job.spec.project.workspace.as_ref();
        let Some(workspace) = workspace.filter(|_| plan.traces_machine) else {
            return Ok(None);
        };

        let user = self.context.user_rules.user_of(job);
        let user = user.map_err(InputError::temporary)?;
        let variable = job.spec.command.environment.get(&b"HOME"[..]);
        let homes = Homes {
            variable: variable.map(|it| as_path(it).into()),
            listed: listed_home(user.as_ref()).map(Path::to_owned),
        };

        let user = user.map(|it| it.ids);
        let view = MachineView::new(workspace, user, homes, &self.context.hidden);
        let view =
            view.map_err(|error| InputError::temporary(error).about("the worker's directories"))?;
        Ok(Some(view))
    }

    /// Makes inputs available under the id `self.job`, on top of the inputs of `base`.
    fn show(
        &self,
        job: &JobDetails,
        mut layout: InputLayout,
        staged: &StagedJob,
        plan: &JobPlan,
        base: Option<JobId>,
    ) -> Result<ShownInputs, InputError> {
        // An input replaces whatever the inputs of its ancestor directories have at its path.
        layout
            .files
            .sort_by_key(|input| input.path.iter().filter(|byte| **byte == b'/').count());
        for input in &mut layout.files {
            input.modified.get_or_insert(staged.modified);
        }

        if let Some(mount) = self.context.mount.as_ref().filter(|_| !plan.writes_inputs) {
            if plan.copies_inputs() {
                self.fetch_ahead(layout.in_slot().map(|(_, input)| input))?;
            }
            return Ok(ShownInputs {
                environments: self.publish(job, layout, base, mount)?,
                shared_inputs: None,
            });
        }

        self.write_out(job, &layout, base)?;
        let mut shown = ShownInputs::default();
        if plan.checks_inputs {
            let written = self.context.directory.staged_files(self.job);
            shown.shared_inputs = Some(SharedInputs::record(&written.join("zg"))?);
        }
        Ok(shown)
    }

    /// Refuses a stored tree that names files which the job's owner may not read. Anyone
    /// can write one, and the cache holds the files of all accounts.
    pub(super) fn check_tree(&self, job: &JobDetails, input: &InputFile) -> Result<(), InputError> {
        // The first account may read every file.
        let is_of_account = !job.account.is_first();
        if self.context.masters.is_none() || !is_of_account {
            return Ok(());
        }

        let bytes = self.read_tree(input)?;
        let tree = Tree::decode(bytes).map_err(|error| error.to_string())?;
        self.check_parts(job, tree.files())
    }

    /// Refuses the stored files of a tree unless the job's owner may read them.
    pub(super) fn check_parts(
        &self,
        job: &JobDetails,
        parts: &[TreeFile],
    ) -> Result<(), InputError> {
        let masters = self.context.masters.as_ref();
        let Some(masters) = masters.filter(|_| !job.account.is_first()) else {
            return Ok(());
        };

        let files: Vec<FileId> = parts.iter().map(TreeFile::file).collect();
        masters.check_shown(job.id, &files)
    }

    pub(super) fn masters(&self) -> Result<&MasterQueries, InputError> {
        Ok(self
            .context
            .masters
            .as_ref()
            .ok_or("this worker has no masters configured")?)
    }

    /// The user that owns the inputs.
    pub(crate) fn owner(&self, job: &JobDetails) -> u32 {
        self.context.user_rules.owner_of_inputs(job)
    }

    /// Publishes the inputs in the mount. Waits until small ones are fetched; larger ones are
    /// fetched when they are read.
    fn publish(
        &self,
        job: &JobDetails,
        layout: InputLayout,
        base: Option<JobId>,
        mount: &Mount,
    ) -> Result<Vec<String>, InputError> {
        let InputLayout {
            workspace,
            files,
            directories,
        } = layout;
        let cache = &*self.context.cache;
        // Files that are fetched ahead must not evict each other.
        let mut budget = cache.size_max() / 2;
        let mut awaited_budget = AWAITED_TOTAL_MAX.min(budget);
        let mut pins = Vec::with_capacity(files.len());
        for input in &files {
            let file = input.address.file;
            let length = input.file_length.unwrap_or(0);
            let is_awaited = length <= AWAITED_SIZE_MAX && spend(&mut awaited_budget, length);
            pins.push(is_awaited.then(|| CachePin::new(cache, file)));
            cache.need_for(self.job, file);
            // A tree that was composed here is not stored, and a piece may be a small part of its
            // file.
            let is_stored = input.tree.is_none() && input.file_length != Some(0);
            let is_whole =
                is_stored && (input.file_length.is_some() || input.address.piece.is_none());
            if is_whole && length <= AWAITED_SIZE_MAX && spend(&mut budget, length) {
                // Request all files first, so that they are fetched in parallel.
                self.context.fetcher.want(input.wanted(), Fetching::Whole);
            }
        }

        // The other inputs are layered on top of the workspace.
        let mut inputs: Vec<PublishedInput> = workspace.into_iter().collect();
        for (input, pin) in files.into_iter().zip(&pins) {
            let kind = self
                .describe(&input, pin.is_some())
                .map_err(|error| error.about(input.address))?;
            inputs.push(PublishedInput {
                path: input.path,
                kind,
            });
        }

        let trees = inputs.iter().flat_map(|input| input.kind.trees());
        for (file, ..) in trees.flat_map(|tree| tree.files()) {
            cache.need_for(self.job, file);
        }

        inputs.extend(directories.into_iter().map(|path| PublishedInput {
            path,
            kind: InputKind::Directory,
        }));
        mount
            .publish(self.job, self.owner(job), base, inputs)
            .map_err(InputError::temporary)
    }

    /// Describes an input for the mount.
    fn describe(&self, input: &InputFile, is_awaited: bool) -> Result<InputKind, InputError> {
        let (FileAddress { file, piece }, hash) = (input.address, input.hash);
        if let Some(listing) = &input.listing {
            return Ok(InputKind::Listing(listing.clone()));
        }
        if input.is_tree {
            let bytes = self.read_tree(input)?;
            let tree = InputTree::decode(file, TreeBytes(Arc::new(bytes)))
                .map_err(|error| error.to_string())?;
            return Ok(InputKind::Tree(Arc::new(tree)));
        }

        let mode = input.mode;
        let modified = input.modified.unwrap_or_default();
        if input.file_length == Some(0) {
            return Ok(InputKind::File {
                content: Content::whole(file, hash, 0),
                mode,
                modified,
            });
        }

        // If no storage node has the file, fail now rather than when a program reads it. A file of
        // unknown length may be of any size.
        let need = if is_awaited && input.file_length.is_some() {
            NeededData::Whole
        } else {
            NeededData::Length
        };
        let file_length = self.fetch(file, hash, input.file_length, need)?;
        let (offset, length) = piece.unwrap_or((0, file_length));
        if offset
            .checked_add(length)
            .is_none_or(|end| end > file_length)
        {
            return Err(beyond_end(file_length, offset, length));
        }

        let content = Content {
            file,
            hash,
            file_length,
            offset,
            length,
        };
        Ok(InputKind::File {
            content,
            mode,
            modified,
        })
    }

    /// Checks that `needed` bytes of disk space are available. The error is permanent if even an
    /// idle worker could not provide them, and temporary if other runs are using the space.
    pub(crate) fn check_space(&self, what: &str, needed: u64) -> Result<(), InputError> {
        let StagingContext {
            directory,
            cache,
            free_bytes_min,
            ..
        } = &self.context;
        let free = || free_bytes(directory.root()).saturating_sub(*free_bytes_min);
        if needed <= free() {
            return Ok(());
        }

        let held = held_by_tree(directory.root(), HELD_ENTRIES_MAX).bytes;
        let space = free_bytes(directory.root())
            .saturating_add(held)
            .saturating_sub(*free_bytes_min);
        if needed > space {
            let [needed, space] = [needed, space].map(mebibytes);
            return Err(format!(
                "{what} {needed} on the disk of this worker, which has only {space} available"
            )
            .into());
        }

        while needed > free() && cache.give_way() {}
        if needed <= free() {
            Ok(())
        } else {
            Err(InputError::temporary(
                "other runs are using the disk space of this worker",
            ))
        }
    }

    pub(super) fn read_tree(&self, input: &InputFile) -> Result<Vec<u8>, InputError> {
        if let Some(tree) = &input.tree {
            return Ok(tree.clone());
        }
        let mut bytes = Vec::new();
        self.open_wanted(input.wanted())?
            .take(SIZE_MAX + 1)
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Fetches the whole file into the cache unless it is already there, and opens it. The open
    /// file stays readable if it is evicted.
    pub(super) fn open_whole(&self, file: FileId, hash: Option<Hash>) -> Result<File, InputError> {
        self.open_wanted(Wanted {
            file,
            hash,
            length: None,
        })
    }

    /// Like `open_whole`, but saves a round trip if the length is known.
    pub(super) fn open_wanted(&self, wanted: Wanted) -> Result<File, InputError> {
        let Wanted { file, hash, .. } = wanted;
        let cache = &self.context.cache;
        cache.with_all_blocks(file, || {
            if !cache.holds(file, hash) {
                let length = self.length_of(wanted)?;
                self.check_space(
                    "the file needs",
                    length.saturating_sub(cache.store.size_on_disk(file)),
                )?;
                self.fetch(file, hash, wanted.length, NeededData::Whole)?;
            }
            cache.open(file, hash).map_err(InputError::temporary)
        })
    }

    pub(super) fn length_of(&self, wanted: Wanted) -> Result<u64, InputError> {
        match wanted.length {
            Some(length) => Ok(length),
            None => self.fetch(wanted.file, wanted.hash, None, NeededData::Length),
        }
    }

    /// Waits until the cache has the required part of the file, and returns the length of the whole
    /// file.
    pub(super) fn fetch(
        &self,
        file: FileId,
        hash: Option<Hash>,
        length: Option<u64>,
        need: NeededData,
    ) -> Result<u64, InputError> {
        if !self.context.may_learn_storage && self.context.storage.addresses().is_empty() {
            return Err("this worker has no storage node configured".into());
        }
        let _pin = CachePin::new(&*self.context.cache, file);
        Ok(self
            .context
            .fetcher
            .fetch(Wanted { file, hash, length }, need, self.context.timeout)?)
    }

    /// Copies a range of a stored file. The rest of the file need not be cached, nor all of the
    /// range at once.
    pub(crate) fn copy_range(
        &self,
        wanted: Wanted,
        offset: u64,
        length: u64,
        to: &mut dyn Write,
    ) -> Result<(), InputError> {
        let Wanted { file, hash, .. } = wanted;
        let _pin = CachePin::new(&*self.context.cache, file);
        let file_length = self.length_of(wanted)?;
        let end = offset.checked_add(length).filter(|end| *end <= file_length);
        let end = end.ok_or_else(|| beyond_end(file_length, offset, length))?;

        let mut buffer = vec![0; length.min(COPY_SIZE) as usize];
        for at in (offset..end).step_by(COPY_SIZE as usize) {
            let bytes = &mut buffer[..(end - at).min(COPY_SIZE) as usize];
            self.fetch(
                file,
                hash,
                Some(file_length),
                NeededData::Range {
                    offset: at,
                    length: bytes.len() as u64,
                },
            )?;
            let cached = self.context.cache.store.cached(file, hash, file_length)?;
            cached.read_at(bytes, at).map_err(InputError::temporary)?;
            to.write_all(bytes)?;
        }
        Ok(())
    }

    /// Unpacks the job's container image, if it uses one.
    fn unpack_image(&self, job: &JobDetails) -> Result<(), InputError> {
        let position = job.spec.inputs.image.map(|position| position as usize);
        let input =
            position.and_then(|at| Some((*job.inputs.get(at)?, job.spec.inputs.files.get(at)?)));
        let Some((file, input)) = input else {
            return Ok(());
        };
        if input.piece.is_some() {
            return Err("the image is a piece of a file, not an archive".into());
        }
        let hash = (!input.hash.is_nil()).then_some(input.hash);
        self.context
            .images
            .fetch(self.job, file, || self.open_whole(file, hash))
    }

    /// Writes a program that came as bytes, in the request or as a stored file, under the name of
    /// its first argument.
    fn write_program(&self, job: &JobDetails) -> Result<(), InputError> {
        let position = job.spec.inputs.program.map(|position| position as usize);
        let input =
            position.and_then(|at| Some((*job.inputs.get(at)?, job.spec.inputs.files.get(at)?)));
        if input.is_none() && job.program.is_empty() {
            return Ok(());
        }

        let directory = self.context.directory.program(job.id);
        fs::create_dir(&directory)?;
        let to = DirectoryHandle::open(&directory)?.entry(program_name(&job.spec))?;
        let Some((file, input)) = input else {
            return Ok(
                self.write_file(&to, 0o755, program_time(), |to| to.write_all(&job.program))?
            );
        };

        let (offset, length) = input.piece.unwrap_or((0, u64::MAX));
        // Copy the program instead of running it from the mount: a process cannot be killed while
        // it waits for its first page.
        let mut cached = self.open_whole(file, (!input.hash.is_nil()).then_some(input.hash))?;
        cached.seek(SeekFrom::Start(offset))?;
        Ok(self.write_file(&to, 0o755, program_time(), |to| {
            io::copy(&mut cached.take(length), to).map(drop)
        })?)
    }
}

fn program_time() -> EntryTime {
    (SEALED_AT.as_secs() as i64).into()
}

/// Subtracts `bytes` from the budget if enough is left.
fn spend(budget: &mut u64, bytes: u64) -> bool {
    let is_covered = bytes <= *budget;
    if is_covered {
        *budget -= bytes;
    }
    is_covered
}

fn beyond_end(file_length: u64, offset: u64, length: u64) -> InputError {
    format!("the file has {file_length} bytes, but {length} bytes at offset {offset} are requested")
        .into()
}
