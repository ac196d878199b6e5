//! Finds an earlier result that a run of a cached job can reuse: one with the same key, whose
//! recorded reads would return the same data now.

mod keys;
pub(crate) mod reads;
mod stamps;
mod visible;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use content::reads::{Access, Read, ReadRecord};
use job::ObjectList;
use sandbox::{AsUser, Credentials};
use wire::job::{CacheMark, JobCache};
use wire::path::as_path;
use wire::result::Bundle;
use wire::{ChunkState, FileAddress, Hash, JobId};

use super::input_file::InputFile;
use super::masters::MasterQueries;
use super::records::ChunkRecords;
use super::source::workspace::StagedWorkspace;
use super::stored_files::StoredFiles;
use crate::core::{JobDetails, KeyedRun};
use crate::host::user::{UserRules, listed_home};
use crate::mount::fetcher::InputError;
use crate::mount::{MachineView, Mount};
use crate::plan::chunk::Chunk;
use crate::plan::job::JobPlan;
use crate::plan::machine::Homes;
use keys::Keys;
use reads::{ReadMemory, RunReads};
use stamps::{NamedPaths, Stamps};
use visible::VisibleFiles;

/// Maximum number of results with the same key that are compared.
const CANDIDATES_MAX: usize = 8;

/// State that a worker computes once for all chunks of a cached job.
#[derive(Debug)]
pub(crate) struct CachedJob {
    /// Hash of the parts of the key that all chunks share.
    shared: Hash,
    /// The results of the earlier jobs by key, newest first.
    earlier: BTreeMap<Hash, Vec<Bundle>>,
    memory: ReadMemory,
    stamps: Stamps,
}

/// A run of a cached job, with the staged files that its key and its reads refer to.
#[derive(Clone, Copy)]
pub(crate) struct CachedRun<'a> {
    pub(crate) chunk: &'a Chunk,
    pub(crate) job: &'a CachedJob,
    pub(crate) workspace: Option<&'a StagedWorkspace>,
    pub(crate) machine: Option<&'a Arc<MachineView>>,
    pub(crate) objects: &'a ObjectList,
}

impl CachedRun<'_> {
    pub(crate) fn has_earlier_results(&self) -> bool {
        !self.job.earlier.is_empty()
    }
}

/// Information about a run that is not reused, collected before its program starts.
#[derive(Clone, Debug)]
pub(crate) struct CacheMiss {
    /// The stamps of the worker's paths that the run names.
    named: Vec<Read>,
    /// The real paths of the worker that `--input` or the row names, and that are compared as a
    /// whole, so the run may read them without being traced.
    pub(crate) named_inputs: Vec<PathBuf>,
    /// See `ReadRecord::miss`.
    changed: Option<Read>,
}

/// The permissions with which a run sees the machine.
#[derive(Clone, Debug)]
struct MachineAccess {
    /// The outer `None` = this worker cannot take the job's user.
    user: Option<Option<Credentials>>,
}

impl MachineAccess {
    /// Looks with the permissions of the job's user, who must learn nothing else from it. Returns
    /// `None` if this thread cannot take them.
    fn as_user<T>(&self, look: impl FnOnce() -> T) -> Option<T> {
        let _acting = AsUser::of(self.user.as_ref()?.as_ref()).ok()?;
        Some(look())
    }
}

/// Finds the results that the runs of cached jobs can reuse, and traces the other runs.
pub(crate) struct Reuse {
    pub(crate) files: Arc<StoredFiles>,
    pub(crate) masters: MasterQueries,
    pub(crate) records: ChunkRecords,
    pub(crate) mount: Option<Arc<Mount>>,
    /// The paths of this machine that sandboxes hide.
    pub(crate) hidden: Vec<PathBuf>,
    pub(crate) user_rules: UserRules,
}

impl Reuse {
    /// Computes the state that all chunks of a cached job share. `files` are the inputs that all
    /// chunks get.
    pub(crate) fn cached_job(
        &self,
        job: &JobDetails,
        cache: &JobCache,
        files: &[InputFile],
    ) -> Result<CachedJob, InputError> {
        let earlier = if job::can_reuse(&job.spec) {
            self.earlier_results(cache)
        } else {
            Ok(BTreeMap::new())
        };
        Ok(CachedJob {
            shared: self.keys(job.id).shared_key(job, files)?,
            earlier: earlier.map_err(|error| error.about("the keys of an earlier job"))?,
            memory: ReadMemory::default(),
            stamps: Stamps::default(),
        })
    }

    fn earlier_results(&self, cache: &JobCache) -> Result<BTreeMap<Hash, Vec<Bundle>>, InputError> {
        let mut earlier = BTreeMap::<Hash, Vec<Bundle>>::new();
        for id in &cache.earlier {
            // The response does not identify the lost files, and a reused result in one of them
            // would never be recomputed. Older jobs are skipped too, because they may have results
            // that this job has refreshed.
            if self.masters.job(*id)?.files_lost > 0 {
                break;
            }

            self.records.for_each(*id, |record| {
                let result = record.result;
                let result = result.filter(|_| record.state == ChunkState::Finished);
                let Some((mark, bundle)) = result.and_then(|it| it.cache.zip(it.bundle)) else {
                    return;
                };

                let known = earlier.entry(mark.key).or_default();
                let is_same = |it: &Bundle| (it.file, it.offset) == (bundle.file, bundle.offset);
                if known.len() < CANDIDATES_MAX && !known.iter().any(is_same) {
                    known.push(bundle);
                }
            })?;
        }
        Ok(earlier)
    }

    /// Computes a run's key, and finds an earlier result that matches, or else returns a miss.
    /// `files` are the inputs that only its chunk gets, and `secrets` is `JobSecrets::digest`.
    pub(crate) fn look_for_result(
        &self,
        run: CachedRun<'_>,
        files: &[InputFile],
        secrets: Option<Hash>,
    ) -> Result<(KeyedRun, Option<CacheMiss>), InputError> {
        let chunk = run.chunk;
        let keys = self.keys(chunk.inputs);
        let key = keys.chunk_key(chunk, run.job.shared, run.objects, files, secrets)?;

        let user = self.user_rules.user_of(&chunk.job).ok();
        let is_of_cluster = user.iter().flatten().any(|it| it.ids.is_of_cluster);
        let access = MachineAccess {
            user: user.map(|user| user.map(|it| it.ids)),
        };
        let named = access.as_user(|| {
            let visible = VisibleFiles::new(&chunk.job, &chunk.plan, &self.hidden, is_of_cluster);
            run.job.stamps.of_run(run, &visible)
        });
        let named = named.unwrap_or_else(NamedPaths::unknown);

        let mount = self.mount.as_ref();
        let reads = RunReads::new(run, mount.and_then(|it| it.workspace_of(chunk.job.id)));
        let mut found = None;
        let mut first_changed = None;
        for bundle in run.job.earlier.get(&key).into_iter().flatten() {
            let Some(record) = self.stored_record(bundle, key) else {
                break;
            };
            let mut changed = reads.first_change(&record.reads, &named.reads);
            if changed.is_none() && !self.masters.deleted(record.contents.as_slice())?.is_empty() {
                changed = Some(Read {
                    access: Access::Dropped,
                    path: Vec::new(),
                    found: None,
                });
            }
            let Some(changed) = changed else {
                found = Some(*bundle);
                break;
            };

            first_changed.get_or_insert(changed);
            if record.is_refresh {
                break;
            }
        }

        let is_reused = found.is_some();
        let keyed = KeyedRun {
            mark: CacheMark { key, is_reused },
            bundle: found,
        };
        let miss = CacheMiss {
            named: named.reads,
            named_inputs: named.inputs,
            changed: first_changed,
        };
        Ok((keyed, (!is_reused).then_some(miss)))
    }

    /// Returns the result that `look_for_result` compares first.
    pub(crate) fn newest_result(
        &self,
        run: CachedRun<'_>,
        files: &[InputFile],
        secrets: Option<Hash>,
    ) -> Result<Option<Bundle>, InputError> {
        let keys = self.keys(run.chunk.inputs);
        let key = keys.chunk_key(run.chunk, run.job.shared, run.objects, files, secrets)?;
        Ok(run
            .job
            .earlier
            .get(&key)
            .and_then(|bundles| bundles.first().copied()))
    }

    /// Fetches the blocks in which the records of these results begin.
    pub(crate) fn fetch_records(&self, bundles: &[Bundle]) -> Result<(), InputError> {
        let start_of = |bundle: &Bundle| FileAddress {
            file: bundle.file,
            piece: Some((bundle.end(), 1)),
        };
        self.files
            .reader()
            .fetch_blocks(bundles.iter().map(start_of))
    }

    fn keys(&self, inputs: JobId) -> Keys<'_> {
        Keys {
            files: &self.files,
            inputs,
        }
    }

    /// Reads the stored record of an earlier run. Returns `None` if the record cannot be read. The
    /// chunk then simply runs again.
    fn stored_record(&self, bundle: &Bundle, key: Hash) -> Option<ReadRecord> {
        let reader = self.files.reader();
        let record = ReadRecord::load(bundle, |address| {
            Ok::<_, InputError>(reader.read_all(&[address])?.pop().unwrap_or_default())
        });

        let record = record.inspect_err(|error| {
            tracing::warn!(file = %bundle.file, %error, "cannot read the record of an earlier run");
        });
        record.ok().filter(|record| record.key == key)
    }

    /// Makes the mount record which paths a cached run accesses.
    pub(crate) fn trace(&self, run: CachedRun<'_>) -> Result<(), InputError> {
        let chunk = run.chunk;
        let place = chunk.plan.mounted_workspace.clone();

        let Some((mount, place)) = self.mount.as_ref().zip(place) else {
            return Ok(());
        };

        mount
            .trace(chunk.inputs, place)
            .map_err(InputError::temporary)?;
        if let Some(view) = run.machine {
            mount.trace_machine(chunk.inputs, chunk.job.id, view.clone());
        }
        Ok(())
    }

    /// The worker's own directories for a job that reads them through the mount.
    pub(crate) fn machine_view(
        &self,
        job: &JobDetails,
        plan: &JobPlan,
    ) -> Result<Option<MachineView>, InputError> {
        let workspace = job.spec.project.workspace.as_ref();
        let Some(workspace) = workspace.filter(|_| plan.traces_machine) else {
            return Ok(None);
        };

        let user = self.user_rules.user_of(job);
        let user = user.map_err(InputError::temporary)?;
        let variable = job.spec.command.environment.get(&b"HOME"[..]);
        let homes = Homes {
            variable: variable.map(|it| as_path(it).into()),
            listed: listed_home(user.as_ref()).map(Path::to_owned),
        };

        let user = user.map(|it| it.ids);
        let view = MachineView::new(workspace, user, homes, &self.hidden);
        let view =
            view.map_err(|error| InputError::temporary(error).about("the worker's directories"))?;
        Ok(Some(view))
    }
}
