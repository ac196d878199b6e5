//! The inputs of programs: how they are fetched, cached and shown.
//!
//! Helper threads (stagers) prepare the files of a job before its first run, and the files of a
//! single run before it starts. The contents of mounted files are fetched when a program reads
//! them.

pub(super) mod cache;
pub(super) mod copy_mode;
mod copy_size;
mod deleted;
mod fetch_ahead;
mod input_tree;
mod keys;
mod layout;
mod machine;
mod masters;
mod mounting;
mod objects;
mod previous;
mod put_list;
mod read_hints;
pub(super) mod reads;
mod results;
pub(super) mod reuse;
mod secrets;
mod selection;
pub(super) mod stage;
mod stamps;
mod visible;
pub(super) mod volumes;
mod watched;
mod workspace;
mod written;

use std::collections::BTreeMap;
use std::sync::Arc;

use content::{FetcherSettings, LocalIdentity, Store};
use node::channel::{self, Inbox, Outbox};
use wire::record::InputCounts;
use wire::{Duration, Instant, JobId, NodeId};

use self::reads::WorkspaceTrace;
use super::directory::Directory;
use super::order_queue::OrderQueue;
use super::runs::chunk_run::ChunkRun;
use super::runs::error::NoRuntime;
use super::runs::hidden_paths;
use super::runs::images::Images;
use super::runs::runtime::ContainerRuntime;
use super::runs::user::UserRules;
use super::storage::StorageList;
use super::{REPORTS_MAX, Shell, ShellError, Startup, cannot_start_threads};
use crate::Config;
use crate::core::{Disturbance, Event, Refusal};
use crate::fetcher::FetcherHandle;
use crate::mount::Mount;
use cache::{Cache, CacheLimits};
use masters::{MasterQueries, MasterQuery, OpenQueries, QueryInbox};
use mounting::{Mounted, mount};
use read_hints::ReadHints;
use secrets::RecentSecrets;
use stage::{
    JOB_STAGERS, RUN_STAGERS, StageOrder, StagedFiles, StagedJob, StagingContext, StagingResult,
};

/// Interval at which the pending reads of programs that are being stopped are failed.
const READS_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The state of the inputs. Dropping it unmounts them.
pub(super) struct InputState {
    pub(super) cache: Arc<Cache>,
    pub(super) images: Arc<Images>,
    pub(super) fetcher: FetcherHandle,
    pub(super) mount: Option<Arc<Mount>>,
    /// For each job whose files cannot be fetched, the reason.
    pub(super) stage_failures: BTreeMap<JobId, String>,
    pub(super) staged_jobs: BTreeMap<JobId, Arc<StagedJob>>,
    pub(super) stager: OrderQueue<StageOrder>,
    pub(super) run_stager: OrderQueue<StageOrder>,
    pub(super) has_masters: bool,
    secrets: Arc<RecentSecrets>,
    staged: Inbox<StagingResult>,
    /// Queries from the stagers to the masters.
    queries: QueryInbox,
    open_queries: OpenQueries,
    /// Counts last reported to the core.
    reported_counts: InputCounts,
    /// Time at which the reads of ending programs were last checked.
    reads_checked_at: Instant,
    _mounted: Mounted,
}

impl InputState {
    /// Opens the cache, mounts the inputs, notes the mount point in the directory, and starts the
    /// stagers.
    pub(super) fn open(
        startup: &mut Startup<'_>,
        runtime: Result<ContainerRuntime, NoRuntime>,
    ) -> Result<Self, ShellError> {
        let cache = open_cache(startup.config, &startup.directory, startup.ourselves.node)?;
        let fetcher = start_fetcher(&startup.ourselves, &cache, &startup.storage)?;
        let mount = mount(startup, &cache, &fetcher)
            .map_err(|missing| startup.missing_capabilities.push(missing))
            .ok();

        startup.directory.mount = mount.as_ref().map(|mount| mount.path().to_owned());
        let hidden = hidden_paths(startup).into();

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
        let masters = has_masters.then(|| MasterQueries::new(queries_tx));
        if let Some(masters) = &masters {
            volumes::sweep(directory.clone(), masters.clone()).map_err(cannot_start_threads)?;
            let interval = config.sweep_interval;
            deleted::sweep(cache.clone(), mount.clone(), masters.clone(), interval)
                .map_err(cannot_start_threads)?;
        }

        let read_hints = match (&masters, &mount) {
            (Some(masters), Some(mount)) => {
                let started = ReadHints::start(masters.clone(), mount);
                Some(started.map_err(cannot_start_threads)?)
            }
            _ => None,
        };

        let images = Arc::new(Images::new(
            runtime,
            directory.images(),
            config.free_bytes_min,
        ));
        let secrets = Arc::new(RecentSecrets::default());
        let context = StagingContext {
            directory: directory.clone(),
            cache: cache.clone(),
            images: images.clone(),
            secrets: secrets.clone(),
            objects: Arc::default(),
            fetcher: fetcher.clone(),
            mount: mount.clone(),
            storage: storage.clone(),
            masters,
            read_hints,
            may_learn_storage: has_masters,
            hidden,
            user_rules: UserRules::new(config, startup.user_id_first, config.sandbox),
            timeout: config.stage_timeout,
            free_bytes_min: config.free_bytes_min,
            has_reflinks: startup.scratch.has_reflinks,
            gate: gate.clone(),
        };

        Ok(Self {
            cache,
            images,
            fetcher,
            mount,
            stage_failures: BTreeMap::new(),
            staged_jobs: BTreeMap::new(),
            stager: start_stagers(&context, JOB_STAGERS, &staged_tx)?,
            run_stager: start_stagers(&context, RUN_STAGERS, &staged_tx)?,
            has_masters,
            secrets,
            staged,
            queries,
            open_queries: OpenQueries::new(),
            reported_counts: InputCounts::default(),
            reads_checked_at: Instant::default(),
            _mounted: mounted,
        })
    }

    pub(super) fn counts(&self) -> InputCounts {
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
    pub(super) fn reads_check_due(&self) -> Option<Instant> {
        self.mount
            .is_some()
            .then_some(self.reads_checked_at + READS_CHECK_INTERVAL)
    }

    /// Fails the reads of programs that are being stopped. `ending` has the process ids of their
    /// slot processes.
    pub(super) fn fail_reads(&mut self, ending: &[u32], now: Instant) {
        self.reads_checked_at = now;
        if let Some(mount) = &self.mount {
            mount.fail_reads_of_ending(ending);
        }
    }

    /// The workspace paths that a finished cached run has accessed. `None` if its workspace is not
    /// mounted.
    pub(super) fn take_trace(&self, run: &ChunkRun) -> Option<WorkspaceTrace> {
        let mount = self.mount.as_ref()?;
        let (used, machine) = mount.take_trace(run.inputs)?;
        Some(WorkspaceTrace {
            used,
            machine,
            workspace: mount.workspace_of(run.job.id)?,
        })
    }

    /// Frees some disk space. Returns false if the cache has nothing left to evict.
    pub(super) fn give_way(&self) -> bool {
        let has_shrunk = self.cache.give_way();
        if let Some(mount) = &self.mount {
            mount.close_idle_files();
        }
        has_shrunk
    }

    /// Forwards the masters' answer to the stager that sent the query.
    pub(super) fn on_answered(&mut self, request: u64, answer: Result<Vec<u8>, Refusal>) {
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
            .unwrap_or_else(|| node::disk::total_bytes(directory.root()) / 2),
        disk: directory.cache(),
        // The cache shrinks before the disk counts as almost full.
        free_bytes_min: config
            .free_bytes_min
            .saturating_add(config.free_bytes_min / 2),
    };
    let store = Store::open_cache(&directory.cache(), node)?;
    Ok(Arc::new(Cache::new(store, cache_limits)?))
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

fn start_stagers(
    context: &StagingContext,
    count: usize,
    done: &Outbox<StagingResult>,
) -> Result<OrderQueue<StageOrder>, ShellError> {
    let orders = context.start(count, done).map_err(cannot_start_threads)?;
    Ok(OrderQueue::new(orders))
}

impl Shell {
    /// Passes the results and queries of the stagers to the core.
    pub(super) fn poll_inputs(&mut self) -> Result<(), ShellError> {
        while let Ok(staged) = self.inputs.staged.try_recv() {
            self.on_staged(staged)?;
        }
        while let Ok(MasterQuery {
            request,
            query,
            answer,
        }) = self.inputs.queries.try_recv()
        {
            self.inputs.open_queries.insert(request, answer);
            self.step(Event::Ask { request, query })?;
        }

        self.inputs.secrets.drop_old(self.now);
        self.inputs.stager.flush();
        self.inputs.run_stager.flush();

        let counts = self.inputs.counts();
        if counts != self.inputs.reported_counts {
            self.inputs.reported_counts = counts;
            self.step(Event::InputsCounted { counts })?;
        }
        Ok(())
    }

    fn on_staged(&mut self, staged: StagingResult) -> Result<(), ShellError> {
        let StagingResult {
            job,
            inputs,
            run,
            result,
        } = staged;
        let result = match (result, run) {
            (Ok(StagedFiles::Run(run)), _) => return self.on_run_staged(run.id, inputs, Ok(*run)),
            (Err(error), Some(run)) => return self.on_run_staged(run, inputs, Err(error)),
            (Ok(StagedFiles::Job(staged)), _) => {
                let size = staged.copy_size;
                self.inputs.staged_jobs.insert(job, staged);
                if size > 0 {
                    let free_bytes = self.space_for_copies();
                    self.step(Event::CopiesMeasured {
                        job,
                        size,
                        free_bytes,
                    })?;
                }
                Ok(())
            }
            (Err(error), None) => Err(error),
        };

        if !self.jobs.contains_key(&job) {
            // The job was removed while its files were being fetched.
            self.release_inputs(job);
        }
        self.inputs.stage_failures.remove(&job);
        let Err(error) = result else {
            return self.step(Event::Staged { job });
        };

        tracing::warn!(%job, %error, "cannot fetch the inputs");
        self.check_disk()?;
        let is_temporary = error.kind == Disturbance::Temporary;
        if !is_temporary && self.jobs.contains_key(&job) {
            self.inputs.stage_failures.insert(job, error.why);
        }
        self.step(Event::StageFailed { job, is_temporary })
    }

    /// Releases cached inputs, images and mounted names that only this job used.
    pub(super) fn release_inputs(&mut self, job: JobId) {
        self.inputs.staged_jobs.remove(&job);
        self.inputs.cache.release(job);
        self.inputs
            .images
            .clone()
            .release(job, |path| self.discard(path));
        // This comes last, because it cancels fetches of files that no job needs any more.
        if let Some(mount) = &self.inputs.mount {
            mount.withdraw(job);
        }
    }
}
