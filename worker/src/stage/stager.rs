//! Gathers the files of a job or of a run from their sources, and shows them to its programs.
//!
//! The order of the steps, and the choice between mounting and writing, are decided here.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use job::store::STORES_VARIABLE;
use job::{TableRow, WriteOrder};
use node::remove::remove_tree;
use parking_lot::Mutex;
use sandbox::SharedInputs;
use wire::result::Bundle;
use wire::{ChunkRange, EntryTime, JobId};

use super::chunk_run::ChunkRun;
use super::input_file::InputFile;
use super::layout::InputLayout;
use super::masters::MasterQueries;
use super::records::ChunkRecords;
use super::reuse::{CachedRun, Reuse};
use super::show::Destination;
use super::show::copy_size::copy_size;
use super::show::mounted::MountedInputs;
use super::show::written::WrittenInputs;
use super::software_check;
use super::source::checkpoint::Checkpoints;
use super::source::image::Images;
use super::source::plain::{self, PlainInputs, just_after};
use super::source::results::JobResults;
use super::source::secrets::Secrets;
use super::source::urls::{Transfer, Urls, take_stores, urls_of};
use super::source::workspace::Workspaces;
use super::source::workspace::copy_mode::place_plain_inputs;
use super::source::workspace::layers::Layers;
use super::source::workspace::read_hints::ReadHints;
use super::source::{table, volumes};
use super::staged::StagedJob;
use super::stored_files::StoredFiles;
use crate::core::JobDetails;
use crate::host::directory::Directory;
use crate::host::environment::WorkerVariables;
use crate::host::user::UserRules;
use crate::mount::Mount;
use crate::mount::fetcher::InputError;
use crate::plan::job::JobPlan;

/// Maximum number of rows that were read ahead for one job.
const ROWS_AHEAD_MAX: usize = 2 * wire::credit::PREFETCHED_MAX as usize;

/// The parts of the worker that staging uses.
pub(crate) struct StagingContext {
    /// See `Config::client_timeout`.
    pub(crate) client_timeout: wire::Duration,
    pub(crate) directory: Directory,
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
    /// The input mount; `None` if inputs are copied to the job's directory instead.
    pub(crate) mount: Option<Arc<Mount>>,
    pub(crate) images: Arc<Images>,
    pub(crate) secrets: Arc<Secrets>,
    /// The paths of this machine that sandboxes hide.
    pub(crate) hidden: Vec<PathBuf>,
    pub(crate) user_rules: UserRules,
    pub(crate) variables: WorkerVariables,
    /// True if a copy of a file in the scratch directory takes no space.
    pub(crate) has_reflinks: bool,
    /// See `SlotPool`.
    pub(crate) gate: Arc<Mutex<()>>,
}

/// Stages jobs and runs. All stager threads share it.
pub(crate) struct Stager {
    directory: Directory,
    files: Arc<StoredFiles>,
    user_rules: UserRules,
    has_reflinks: bool,

    plain: PlainInputs,
    workspaces: Workspaces,
    results: JobResults,
    urls: Urls,
    images: Arc<Images>,
    checkpoints: Checkpoints,
    secrets: Arc<Secrets>,
    reuse: Reuse,

    mounted: Option<MountedInputs>,
    written: WrittenInputs,
}

/// See the same fields of `StagedJob`.
#[derive(Default)]
struct ShownInputs {
    shared_inputs: Option<SharedInputs>,
    environments: Vec<String>,
}

impl Stager {
    /// Creates the sources. Fails if the thread for prefetch hints cannot be started.
    pub(crate) fn new(context: StagingContext) -> io::Result<Self> {
        let StagingContext {
            client_timeout,
            directory,
            files,
            masters,
            mount,
            user_rules,
            gate,
            ..
        } = context;
        let read_hints = match &mount {
            Some(mount) if masters.are_configured() => {
                Some(ReadHints::start(masters.clone(), mount)?)
            }
            Some(_) | None => None,
        };
        let records = ChunkRecords {
            files: files.clone(),
            masters: masters.clone(),
        };

        Ok(Self {
            plain: PlainInputs {
                files: files.clone(),
                masters: masters.clone(),
            },
            workspaces: Workspaces {
                layers: Layers {
                    files: files.clone(),
                    masters: masters.clone(),
                },
                read_hints,
                client_timeout,
            },
            results: JobResults {
                files: files.clone(),
                masters: masters.clone(),
                records: records.clone(),
            },
            urls: Urls::new(files.clone(), user_rules, context.variables, gate.clone()),
            images: context.images,
            checkpoints: Checkpoints {
                files: files.clone(),
                masters: masters.clone(),
                records: records.clone(),
                directory: directory.clone(),
            },
            secrets: context.secrets,
            reuse: Reuse {
                files: files.clone(),
                masters,
                records,
                mount: mount.clone(),
                hidden: context.hidden,
                user_rules,
            },
            mounted: mount.map(|mount| MountedInputs {
                files: files.clone(),
                mount,
            }),
            written: WrittenInputs {
                files: files.clone(),
                directory: directory.clone(),
                gate,
            },
            directory,
            files,
            user_rules,
            has_reflinks: context.has_reflinks,
        })
    }

    /// Stages a job. The error describes what could not be fetched.
    pub(super) fn stage_job(
        &self,
        job: &JobDetails,
        plan: &JobPlan,
    ) -> Result<StagedJob, InputError> {
        let directory = self.directory.job(job.id);
        // An earlier attempt may have been interrupted.
        let created = remove_tree(&directory).and_then(|()| fs::create_dir(&directory));
        created.map_err(|error| InputError::temporary(error).about(directory.display()))?;

        if let Err(why) = software_check::check(&job.spec, plan) {
            return Ok(StagedJob::unfit(why));
        }

        // Submitting the job may have stored a damaged input again.
        self.files.fetcher.retry_damaged();
        let (layout, mut staged) = self.job_layout(job, plan)?;
        staged.factors = table::small_factors(&self.files, job);
        let has_own_files = job.spec.has_objects() || !job.spec.inputs.results.is_empty();
        let lacks_rows = staged
            .row(&job.spec.table, job.spec.array.number(0))
            .is_none();
        staged.needs_lookahead = has_own_files || lacks_rows || job.spec.cache.is_some();
        staged.machine = self.reuse.machine_view(job, plan)?.map(Arc::new);

        staged.copy_size = self.copy_size(&layout, plan)?;
        let shown = self.show(job, layout, &staged, plan, job.id)?;
        staged.shared_inputs = shown.shared_inputs;
        staged.environments = shown.environments;
        if staged.copy_size > 0 {
            self.files
                .check_space("a copy of the inputs needs", staged.copy_size)?;
        }

        self.written
            .write_program(job)
            .map_err(|error| error.about("the program"))?;
        self.images
            .provide(job, &self.files)
            .map_err(|error| error.about("the image"))?;
        Ok(staged)
    }

    /// The inputs that all chunks of a job share.
    fn job_layout(
        &self,
        job: &JobDetails,
        plan: &JobPlan,
    ) -> Result<(InputLayout, StagedJob), InputError> {
        let plain = self.plain.of_job(job)?;
        let mut staged = StagedJob {
            chunk_files: plain.chunk_files,
            modified: plain.modified,
            ..StagedJob::default()
        };

        let mut files = plain.files;
        files.extend(self.results.of_job(job, &mut staged.result_paths)?);

        if let Some(cache) = &job.spec.cache {
            staged.cached = Some(self.reuse.cached_job(job, cache, &files)?);
        }
        staged.identities =
            table::identities(&self.files, job).map_err(|error| error.about("the table"))?;
        staged.objects = self.urls.object_list(job)?;

        let Some(spec) = &job.spec.project.workspace else {
            place_plain_inputs(&job.spec, &mut files);
            return Ok((InputLayout::new(job, files), staged));
        };

        let owner = self.user_rules.owner_of_inputs(job);
        let workspace = self.workspaces.stage(job, spec, plan, owner)?;
        workspace.place_all(plan, &mut files)?;
        if plan.mounted_workspace.is_none() {
            files.splice(..0, workspace.shared_copy(&job.spec));
        }

        let mut layout = InputLayout::new(job, files);
        layout.workspace = workspace.published(plan);
        staged.modified = just_after(EntryTime::of_nanoseconds(
            spec.origin.listed_at.0.saturating_mul(1_000),
        ));
        staged.workspace = Some(workspace);
        Ok((layout, staged))
    }

    /// Fetches what the runs of these chunks will need. See `ahead.rs`.
    pub(super) fn stage_ahead(&self, mut template: ChunkRun, chunks: ChunkRange) {
        template.inputs = JobId::now();
        if let Err(error) = self.fetch_ahead(&template, chunks) {
            tracing::debug!(job = %template.job.id, %error, "cannot fetch inputs ahead");
        }
        self.files.cache.release(template.inputs);
    }

    fn fetch_ahead(&self, template: &ChunkRun, chunks: ChunkRange) -> Result<(), InputError> {
        let staged = &template.staged;
        let mut runs = Vec::new();
        for chunk in chunks.chunks() {
            let mut run = template.clone();
            run.chunk = chunk;
            run.set_row(self.row_of(&run)?);
            runs.push(run);
        }

        let chunks = Vec::from_iter(runs.iter().map(|run| &**run));
        self.results.fetch_ahead(&chunks, &staged.result_chunks)?;

        // A run that has an earlier result probably needs no objects.
        let mut earlier = Vec::new();
        let mut new = Vec::new();
        for run in &runs {
            match self.earlier_result(run)? {
                Some(bundle) => earlier.push(bundle),
                None => new.push(&**run),
            }
        }
        self.reuse.fetch_records(&earlier)?;
        self.urls
            .fetch_ahead(&new, &staged.objects, &staged.downloader)
    }

    /// The newest result with the key of a run, if its job is cached.
    fn earlier_result(&self, run: &ChunkRun) -> Result<Option<Bundle>, InputError> {
        let Some(cached) = run
            .staged
            .cached_run(run)
            .filter(CachedRun::has_earlier_results)
        else {
            return Ok(None);
        };
        let digest = self.secrets.known_digest(run.job.id);
        self.reuse
            .newest_result(cached, &self.chunk_inputs(run)?, digest)
    }

    fn row_of(&self, run: &ChunkRun) -> Result<TableRow, InputError> {
        let number = run.chunk_number();
        if let Some(row) = run.staged.row(&run.job.spec.table, number) {
            return Ok(row);
        }

        let row = table::row(&self.files, run).map_err(|error| error.about("the table"))?;
        let mut rows = run.staged.rows.lock();
        if rows.len() == ROWS_AHEAD_MAX {
            rows.pop_first();
        }
        rows.insert(number, row.clone());
        Ok(row)
    }

    /// Prepares the files of a run.
    pub(super) fn stage_run(&self, mut run: ChunkRun) -> Result<ChunkRun, InputError> {
        let staged = run.staged.clone();
        run.set_row(self.row_of(&run)?);

        let mut files = self.chunk_inputs(&run)?;
        let secrets = self.secrets.of_run(&run, run.proof.as_ref());
        let secrets = secrets.map_err(|error| error.about("the secrets"))?;

        if let Some(cached) = staged.cached_run(&run) {
            let (keyed, miss) = self.reuse.look_for_result(cached, &files, secrets.digest)?;
            run.keyed = Some(keyed);
            run.miss = miss.map(Arc::new);
            if run.miss.is_none() {
                return Ok(run);
            }
        }

        let mut secrets = secrets.values;
        let stores = take_stores(&run.job, &mut secrets);
        let transfer = Transfer {
            secrets: &secrets,
            stores: &stores,
            downloader: &staged.downloader,
            has_run_ended: &run.has_ended,
        };
        files.extend(self.urls.fetch_objects(&run, &staged.objects, transfer)?);
        if run.job.spec.is_transfer() {
            secrets.insert(STORES_VARIABLE.into(), stores);
        }
        run.secrets = secrets;

        if run.plan.has_chunk_inputs {
            let layout = self.chunk_layout(&run, files)?;
            run.own_paths = layout.in_slot().map(|(path, _)| path).collect();
            run.own_copy_size = self.copy_size(&layout, &run.plan)?;

            let shown = self.show(&run.job, layout, &run.staged, &run.plan, run.inputs)?;
            run.shared_inputs.extend(shown.shared_inputs);
            run.own_environments = Some(shown.environments);
            if let Some(cached) = staged.cached_run(&run) {
                self.reuse.trace(cached)?;
            }
        }
        if let Some(service) = &run.job.additions.service {
            volumes::provide(&self.directory, run.job.id, service)?;
        }

        let fetched = self.checkpoints.fetch(&run);
        run.is_resumed = fetched.map_err(|error| error.about("the checkpoint"))?;

        self.replace_urls(&mut run);
        Ok(run)
    }

    /// The inputs that only this run's chunk has, at the paths that they would have without a
    /// workspace. They are the same on all kinds of workers.
    fn chunk_inputs(&self, run: &ChunkRun) -> Result<Vec<InputFile>, InputError> {
        let staged = &run.staged;
        if let Some(order) = WriteOrder::of(&run.job.spec) {
            return self
                .results
                .put_inputs(run, order, &staged.identities, &staged.result_chunks);
        }

        let mut files = self
            .results
            .of_chunk(run, &staged.result_paths, &staged.result_chunks)?;
        files.extend(match &staged.workspace {
            Some(workspace) => workspace.moved_row_inputs(run)?,
            None => plain::row_inputs(run, staged.chunk_files.as_ref())?,
        });
        Ok(files)
    }

    /// Puts the `chunk_inputs` at their places on this worker.
    fn chunk_layout(
        &self,
        run: &ChunkRun,
        mut files: Vec<InputFile>,
    ) -> Result<InputLayout, InputError> {
        match &run.staged.workspace {
            Some(workspace) => workspace.add_row_inputs(run, &mut files)?,
            None => place_plain_inputs(&run.job.spec, &mut files),
        }

        Ok(InputLayout::of_chunk(&run.job, files))
    }

    /// Replaces the URLs that a run's program gets with the paths of the fetched objects.
    fn replace_urls(&self, run: &mut ChunkRun) {
        let directory = run.object_directory(&self.directory);
        let directory = directory
            .as_ref()
            .map(|it| it.as_os_str().as_encoded_bytes());
        let urls = urls_of(run);
        run.row.replace_urls(&urls, directory);
    }

    /// Bytes that each slot needs for a copy of the inputs.
    fn copy_size(&self, layout: &InputLayout, plan: &JobPlan) -> Result<u64, InputError> {
        let has_reflinks = self.has_reflinks && plan.writes_inputs;
        if !plan.copies_inputs() || has_reflinks {
            return Ok(0);
        }
        copy_size(&self.files, layout)
    }

    /// Makes inputs available under `id`. The own inputs of a run are added to those of its job.
    fn show(
        &self,
        job: &JobDetails,
        mut layout: InputLayout,
        staged: &StagedJob,
        plan: &JobPlan,
        id: JobId,
    ) -> Result<ShownInputs, InputError> {
        // An input replaces whatever the inputs of its ancestor directories have at its path.
        layout.files.sort_by_key(|input| input.path.iter().count());
        for input in &mut layout.files {
            input.modified.get_or_insert(staged.modified);
        }

        let to = Destination {
            id,
            base: (id != job.id).then_some(job.id),
            owner: self.user_rules.owner_of_inputs(job),
        };
        if let Some(mounted) = self.mounted.as_ref().filter(|_| !plan.writes_inputs) {
            if plan.copies_inputs() {
                mounted.prefetch(&layout, to)?;
            }
            return Ok(ShownInputs {
                environments: mounted.publish(layout, to)?,
                shared_inputs: None,
            });
        }

        self.written.write(job, &layout, to)?;
        let mut shown = ShownInputs::default();
        if plan.checks_inputs() {
            let written = self.directory.staged_files(id);
            shown.shared_inputs = Some(SharedInputs::record(&written.join("zg"))?);
        }
        Ok(shown)
    }
}
