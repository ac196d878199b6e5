//! Finds an earlier result that a run of a cached job can reuse: one with the same key, whose
//! recorded reads would return the same data now.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use wire::job::{CacheMark, JobCache};
use wire::reads::{Access, Read, ReadRecord};
use wire::result::Bundle;
use wire::{ChunkState, Hash};

use super::layout::stored_input;
use super::mentions::{JobMentions, Mentions};
use super::named_paths::{MachineAccess, MachineMemory, NamedPaths};
use super::reads::{ReadMemory, RunReads};
use super::stage::{InputFile, Stager};
use crate::core::{JobDetails, KeyedRun};
use crate::fetcher::InputError;
use crate::shell::runs::chunk_run::ChunkRun;
use crate::shell::runs::isolation::Isolation;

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
    machine: MachineMemory,
    /// The host paths that the job's program and shared inputs mention.
    named: OnceLock<Vec<Read>>,
    pub(super) mentions: JobMentions,
}

/// Information about a run that is not reused, collected before its program starts.
#[derive(Clone, Debug)]
pub(crate) struct CacheMiss {
    pub(super) access: MachineAccess,
    /// The host paths mentioned by the run's command and by its inputs outside the workspace.
    pub(super) named: Vec<Read>,
    /// See `ReadRecord::miss`.
    pub(super) changed: Option<Read>,
    /// The environment variables mentioned by the run's files outside the workspace.
    pub(super) mentions: Mentions,
}

impl CachedJob {
    pub(super) fn named_paths<'a>(
        &'a self,
        run: &'a ChunkRun,
        access: &'a MachineAccess,
    ) -> NamedPaths<'a> {
        NamedPaths {
            run,
            access,
            memory: &self.machine,
        }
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
            machine: MachineMemory::default(),
            named: OnceLock::new(),
            mentions: JobMentions::of(files),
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
        isolation: Isolation,
    ) -> Result<(), InputError> {
        let access = self.machine_access(run, isolation);
        let machine = cached.named_paths(run, &access);
        let named = machine.of_command();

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
            let mut changed = reads.first_change(&record.reads, &named, &machine);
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
            access,
            named,
            changed: first_changed,
            mentions: Mentions::new(),
        };
        run.miss = (!is_reused).then(|| Arc::new(miss));
        Ok(())
    }

    /// Completes the `CacheMiss` of a run that is not reused. `files` now include its objects.
    pub(super) fn search_inputs(&self, run: &mut ChunkRun, files: &[InputFile]) {
        let Some((miss, cached)) = run.miss.take().zip(run.staged.cached.as_ref()) else {
            return;
        };

        let mut miss = Arc::unwrap_or_clone(miss);
        if !run.job.spec.is_transfer() {
            let machine = cached.named_paths(run, &miss.access);
            let search_shared = || {
                let program = run.job.spec.inputs.program;
                let mut shared = cached.mentions.files.clone();
                shared.extend(program.map(|at| stored_input(&run.job, at as usize)));

                let mut named = machine.of_file(Hash::NIL, Path::new("/"), &run.job.program[..]);
                named.extend(self.named_in_inputs(&machine, &shared));
                named
            };

            miss.named
                .extend(cached.named.get_or_init(search_shared).clone());
            miss.named.extend(self.named_in_inputs(&machine, files));
        }

        miss.mentions = self.mentions(run, &cached.mentions, files);
        run.miss = Some(Arc::new(miss));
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
