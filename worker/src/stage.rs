//! The inputs of programs: how they are fetched, cached and shown.
//!
//! Helper threads (stagers) prepare the files of a job before its first run, and the files of a
//! single run before it starts. The contents of mounted files are fetched when a program reads
//! them.
//!
//! `stager.rs` asks each `source` for its files, and hands them to one of the two ways in `show`.
//! `reuse` finds the runs of cached jobs that need not start at all.

mod ahead;
pub(crate) mod cache;
pub(crate) mod chunk_run;
pub(crate) mod hidden;
mod input_file;
mod layout;
pub(crate) mod masters;
pub(crate) mod mounting;
mod records;
pub(crate) mod reuse;
mod show;
mod software_check;
pub(crate) mod source;
pub(crate) mod staged;
mod stager;
mod stored_files;
pub(crate) mod threads;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use content::{FetcherSettings, LocalIdentity, Store};
use node::channel::{self, Inbox, Outbox};
use wire::record::InputCounts;
use wire::{Duration, Instant, JobId, NodeId};

use crate::core::{JobDetails, Refusal, Worker};
use crate::host::container_runtime::{ContainerRuntime, NoRuntime};
use crate::host::directory::Directory;
use crate::host::environment::WorkerVariables;
use crate::host::order_queue::{OrderQueue, REPORTS_MAX};
use crate::host::startup::{Startup, cannot_start_threads};
use crate::host::storage::StorageList;
use crate::host::thread_pool::ThreadPool;
use crate::host::user::UserRules;
use crate::mount::Mount;
use crate::mount::fetcher::FetcherHandle;
use crate::{Config, ShellError};
use ahead::Lookahead;
use cache::{Cache, CacheLimits};
use chunk_run::ChunkRun;
use hidden::hidden_paths;
use masters::{MasterQueries, OpenQueries, QueryInbox};
use mounting::{Mounted, mount};
use reuse::reads::WorkspaceTrace;
use source::image::Images;
use source::secrets::Secrets;
use staged::StagedJob;
use stager::{Stager, StagingContext};
use stored_files::StoredFiles;
use threads::{JobOrder, StagingResult};

/// Interval at which the pending reads of programs that are being stopped are failed.
const READS_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The state of the inputs. Dropping it unmounts them.
pub(crate) struct InputState {
    pub(crate) cache: Arc<Cache>,
    pub(crate) images: Arc<Images>,
    pub(crate) fetcher: FetcherHandle,
    pub(crate) mount: Option<Arc<Mount>>,
    /// For each job whose files cannot be fetched, the reason.
    pub(crate) stage_failures: BTreeMap<JobId, String>,
    pub(crate) staged_jobs: BTreeMap<JobId, Arc<StagedJob>>,
    pub(crate) job_orders: OrderQueue<JobOrder>,
    stager: Arc<Stager>,
    /// The threads for runs, and for the ranges of `lookahead`. Slots limit the number of runs.
    run_stagers: ThreadPool,
    lookahead: Lookahead,
    done: Outbox<StagingResult>,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) staged: Inbox<StagingResult>,
    /// Queries from the stagers to the masters.
    pub(crate) queries: QueryInbox,
    pub(crate) open_queries: OpenQueries,
    /// Counts last reported to the core.
    pub(crate) reported_counts: InputCounts,
    /// Time at which the reads of ending programs were last checked.
    reads_checked_at: Instant,
    _mounted: Mounted,
}

impl InputState {
    /// Opens the cache, mounts the inputs, notes the mount point in the directory, and starts the
    /// stagers.
    pub(crate) fn open(
        startup: &mut Startup<'_>,
        runtime: Result<ContainerRuntime, NoRuntime>,
    ) -> Result<Self, ShellError> {
        let cache = open_cache(startup.config, &startup.directory, startup.ourselves.node)?;
        let fetcher = start_fetcher(&startup.ourselves, &cache, &startup.storage)?;
        let mount = mount(startup, &cache, &fetcher)
            .map_err(|missing| startup.missing_capabilities.push(missing))
            .ok();

        startup.directory.mount = mount.as_ref().map(|mount| mount.path().to_owned());
        let hidden = hidden_paths(startup);

        let Startup {
            config,
            directory,
            storage,
            gate,
            bell,
            ..
        } = startup;
        let mounted = Mounted(mount.clone());
        if mount.is_some() {
            // Read the files of local storage nodes in place only if inputs are mounted. Otherwise
            // a program could write to the store through a hard link.
            cache.store.borrow_from(&config.storage_dirs);
        }

        let (staged_tx, staged) = channel::to_owner(REPORTS_MAX, bell);
        let (queries_tx, queries) = channel::to_owner(REPORTS_MAX, bell);
        let has_masters = !config.masters.is_empty();
        let masters = MasterQueries::new(has_masters.then_some(queries_tx));
        if has_masters {
            source::volumes::sweep(directory.clone(), masters.clone())
                .map_err(cannot_start_threads)?;
            let interval = config.sweep_interval;
            cache::deleted::sweep(cache.clone(), mount.clone(), masters.clone(), interval)
                .map_err(cannot_start_threads)?;
        }

        let images = Arc::new(Images::new(
            runtime,
            directory.images(),
            config.free_bytes_min,
        ));
        let secrets = Arc::new(Secrets::new(masters.clone()));
        let files = StoredFiles {
            cache: cache.clone(),
            fetcher: fetcher.clone(),
            storage: storage.clone(),
            may_learn_storage: has_masters,
            timeout: config.stage_timeout,
            root: directory.root().to_owned(),
            free_bytes_min: config.free_bytes_min,
        };
        let context = StagingContext {
            client_timeout: config.client_timeout,
            directory: directory.clone(),
            files: Arc::new(files),
            masters,
            mount: mount.clone(),
            images: images.clone(),
            secrets: secrets.clone(),
            hidden,
            user_rules: UserRules::new(config, startup.user_id_first, config.sandbox),
            variables: WorkerVariables::find(config.share_variables),
            has_reflinks: startup.scratch.has_reflinks,
            gate: gate.clone(),
        };
        let stager = Arc::new(Stager::new(context).map_err(cannot_start_threads)?);

        Ok(Self {
            cache,
            images,
            fetcher,
            mount,
            stage_failures: BTreeMap::new(),
            staged_jobs: BTreeMap::new(),
            job_orders: threads::start(&stager, &staged_tx).map_err(cannot_start_threads)?,
            stager,
            run_stagers: ThreadPool::new("stager"),
            lookahead: Lookahead::default(),
            done: staged_tx,
            secrets,
            staged,
            queries,
            open_queries: OpenQueries::new(),
            reported_counts: InputCounts::default(),
            reads_checked_at: Instant::default(),
            _mounted: mounted,
        })
    }

    /// Records the files of a job that is staged.
    pub(crate) fn add_job(&mut self, job: JobId, staged: Arc<StagedJob>) {
        self.staged_jobs.insert(job, staged);
        self.lookahead.look_again();
    }

    /// Prepares the files of a run in the background. Its result arrives at `staged`.
    pub(crate) fn stage_run(&self, run: ChunkRun) -> std::io::Result<()> {
        let stager = self.stager.clone();
        let done = self.done.clone();
        // An error of `send` means that the worker is stopping.
        self.run_stagers
            .run(move || drop(done.send(threads::stage_run(&stager, run))))
    }

    /// Begins to fetch what newly queued chunks will need. `template` returns a run of a job.
    pub(crate) fn stage_ahead(
        &mut self,
        core: &Worker,
        jobs: &BTreeMap<JobId, Arc<JobDetails>>,
        template: impl Fn(&Arc<JobDetails>) -> ChunkRun,
    ) {
        let (version, queued) = core.queued();
        let staged_jobs = &self.staged_jobs;
        let queued = queued.filter(|(job, _)| {
            staged_jobs
                .get(job)
                .is_some_and(|staged| staged.needs_lookahead)
        });

        for range in self.lookahead.new_ranges(version, queued) {
            let mut run = template(&jobs[&range.job]);
            run.staged = staged_jobs[&range.job].clone();
            let stager = self.stager.clone();

            // Without a thread, each run fetches its own files.
            let _ = self.run_stagers.run(move || {
                stager.stage_ahead(run, range.chunks);
                drop(range);
            });
        }
    }

    pub(crate) fn counts(&self) -> InputCounts {
        let counts = match &self.mount {
            Some(mount) => mount.counts(),
            None => InputCounts {
                bytes_fetched: self.fetcher.bytes_fetched(),
                ..InputCounts::default()
            },
        };
        let cache_bytes = self
            .cache
            .used_now()
            .unwrap_or(self.reported_counts.cache_bytes);
        InputCounts {
            cache_bytes,
            cache_bytes_max: self.cache.size_max(),
            ..counts
        }
    }

    /// The time of the next check for reads of ending programs. `None` without a mount.
    pub(crate) fn reads_check_due(&self) -> Option<Instant> {
        self.mount
            .is_some()
            .then_some(self.reads_checked_at + READS_CHECK_INTERVAL)
    }

    /// Fails the reads of programs that are being stopped, and unpins the files that are no longer
    /// read. `ending` has the process ids of those programs' slot processes.
    pub(crate) fn check_reads(&mut self, ending: &[u32], now: Instant) {
        self.reads_checked_at = now;
        if let Some(mount) = &self.mount {
            mount.fail_reads_of_ending(ending);
            mount.unpin_unread_files();
        }
    }

    /// The workspace paths that a finished cached run has accessed. `None` if its workspace is not
    /// mounted.
    pub(crate) fn take_trace(&self, run: &ChunkRun) -> Option<WorkspaceTrace> {
        let mount = self.mount.as_ref()?;
        let (used, machine) = mount.take_trace(run.inputs)?;
        Some(WorkspaceTrace {
            used,
            machine,
            workspace: mount.workspace_of(run.job.id)?,
        })
    }

    /// Frees some disk space. Returns false if the cache has nothing left to evict.
    pub(crate) fn give_way(&self) -> bool {
        let has_shrunk = self.cache.give_way();
        if let Some(mount) = &self.mount {
            mount.close_idle_files();
        }
        has_shrunk
    }

    /// Forwards the masters' answer to the stager that sent the query.
    pub(crate) fn on_answered(&mut self, request: u64, answer: Result<Vec<u8>, Refusal>) {
        if let Some(asker) = self.open_queries.remove(&request) {
            // An error means that the thread has ended.
            let _ = asker.send(answer);
        }
    }
}

fn open_cache(
    config: &Config,
    directory: &Directory,
    node: NodeId,
) -> Result<Arc<Cache>, ShellError> {
    let cache_limits = CacheLimits {
        size_max: config
            .cache_size_max
            .unwrap_or_else(|| default_cache_size(directory.root())),
        disk: directory.cache(),
        // The cache shrinks before the disk counts as almost full.
        free_bytes_min: config
            .free_bytes_min
            .saturating_add(config.free_bytes_min / 2),
    };
    let store = Store::open_cache(&directory.cache(), node)?;
    Ok(Arc::new(Cache::new(store, cache_limits)?))
}

/// A home often has a quota that is far smaller than its disk, and that the worker cannot read.
fn default_cache_size(directory: &Path) -> u64 {
    const IN_HOME_MAX: u64 = 5 << 30;

    let half = node::disk::total_bytes(directory) / 2;
    let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
    // Services and containers without a home have `/` in its place.
    let home = home.filter(|home| home.parent().is_some());
    match home.zip(directory.canonicalize().ok()) {
        Some((home, directory)) if directory.starts_with(&home) => half.min(IN_HOME_MAX),
        _ => half,
    }
}

fn start_fetcher(
    ourselves: &LocalIdentity,
    cache: &Arc<Cache>,
    storage: &StorageList,
) -> Result<FetcherHandle, ShellError> {
    let settings = FetcherSettings {
        spreads: true,
        ..FetcherSettings::default()
    };
    let fetcher = FetcherHandle::start(ourselves, cache.clone(), settings)?;
    fetcher.set_replicas(storage.addresses());
    Ok(fetcher)
}
