//! Finds an earlier result that a run of a cached job can reuse: one with the same key, whose
//! recorded reads would return the same data now.

pub(crate) mod keys;
pub(crate) mod reads;
pub(crate) mod stamps;
pub(crate) mod visible;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use reads::{ReadMemory, RunReads};
use sandbox::{AsUser, Credentials};
use stamps::{NamedPaths, Stamps};
use visible::VisibleFiles;
use wire::job::{CacheMark, JobCache};
use wire::reads::{Access, Read, ReadRecord};
use wire::result::Bundle;
use wire::{ChunkState, Hash};

use super::stager::{InputFile, Stager};
use crate::core::{JobDetails, KeyedRun};
use crate::mount::fetcher::InputError;
use crate::stage::chunk_run::ChunkRun;

/// Maximum number of results with the same key that are compared.
const CANDIDATES_MAX: usize = 8;

/// State that a worker computes once for all chunks of a cached job.
#[derive(Debug)]
pub(crate) struct CachedJob {
    /// Hash of the parts of the key that all chunks share.
    pub(super) shared: Hash,
    /// The results of the earlier jobs by key, newest first.
    earlier: BTreeMap<Hash, Vec<Bundle>>,
    pub(super) memory: ReadMemory,
    stamps: Stamps,
}

/// Information about a run that is not reused, collected before its program starts.
#[derive(Clone, Debug)]
pub(crate) struct CacheMiss {
    /// The stamps of the worker's paths that the run names.
    pub(super) named: Vec<Read>,
    /// The real paths of the worker that `--input` or the row names, and that are compared as a
    /// whole, so the run may read them without being traced.
    pub(crate) named_inputs: Vec<PathBuf>,
    /// See `ReadRecord::miss`.
    pub(super) changed: Option<Read>,
}

/// The permissions with which a run sees the machine.
#[derive(Clone, Debug)]
pub(super) struct MachineAccess {
    /// The outer `None` = this worker cannot take the job's user.
    user: Option<Option<Credentials>>,
}

impl MachineAccess {
    /// Looks with the permissions of the job's user, who must learn nothing else from it. Returns
    /// `None` if this thread cannot take them.
    pub(super) fn as_user<T>(&self, look: impl FnOnce() -> T) -> Option<T> {
        let _acting = AsUser::of(self.user.as_ref()?.as_ref()).ok()?;
        Some(look())
    }
}

impl Stager {
    /// Computes the state that all chunks of a cached job share. `files` are the inputs that all
    /// chunks get.
    pub(super) fn cached_job(
        &self,
        job: &JobDetails,
        cache: &JobCache,
        files: &[InputFile],
    ) -> Result<CachedJob, InputError> {
        let earlier = self.earlier_results(cache);
        Ok(CachedJob {
            shared: self.shared_key(job, files)?,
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
            if self.masters()?.job(*id)?.files_lost > 0 {
                break;
            }

            self.for_each_record(*id, |record| {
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

    /// Computes a run's key, and assigns it an earlier result if one matches.
    pub(super) fn look_for_result(
        &self,
        run: &mut ChunkRun,
        cached: &CachedJob,
        key: Hash,
    ) -> Result<(), InputError> {
        let user = self.context.user_rules.user_of(&run.job).ok();
        let is_of_cluster = user.iter().flatten().any(|it| it.ids.is_of_cluster);
        let access = MachineAccess {
            user: user.map(|user| user.map(|it| it.ids)),
        };
        let named = access.as_user(|| {
            let hidden = &self.context.hidden;
            let visible = VisibleFiles::new(&run.job, &run.plan, hidden, is_of_cluster);
            cached.stamps.of_run(run, &visible)
        });
        let named = named.unwrap_or_else(NamedPaths::unknown);

        let mount = self.context.mount.as_ref();
        let reads = RunReads::new(
            run,
            cached,
            mount.and_then(|it| it.workspace_of(run.job.id)),
        );
        let mut found = None;
        let mut first_changed = None;
        for bundle in cached.earlier.get(&key).into_iter().flatten() {
            let Some(record) = self.stored_record(bundle, key) else {
                break;
            };
            let mut changed = reads.first_change(&record.reads, &named.reads);
            if changed.is_none()
                && !self
                    .masters()?
                    .deleted(record.contents.as_slice())?
                    .is_empty()
            {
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
        run.keyed = Some(KeyedRun {
            mark: CacheMark { key, is_reused },
            bundle: found,
        });
        let miss = CacheMiss {
            named: named.reads,
            named_inputs: named.inputs,
            changed: first_changed,
        };
        run.miss = (!is_reused).then(|| Arc::new(miss));
        Ok(())
    }

    /// Reads the stored record of an earlier run. Returns `None` if the record cannot be read. The
    /// chunk then simply runs again.
    fn stored_record(&self, bundle: &Bundle, key: Hash) -> Option<ReadRecord> {
        let reader = self.reader();
        let record = ReadRecord::load(bundle, |address| {
            Ok::<_, InputError>(reader.read_all(&[address])?.pop().unwrap_or_default())
        });

        let record = record.inspect_err(|error| {
            tracing::warn!(file = %bundle.file, %error, "cannot read the record of an earlier run");
        });
        record.ok().filter(|record| record.key == key)
    }
}
