//! Drops the contents of results that a transfer has written to a store, while storage is full.
//!
//! Such contents are stored as a separate file, which is listed as a part of the file with the
//! chunk's logs (`wire::result::ContentsFile`). They are kept until every job that references that
//! file has written them.

use std::collections::{BTreeMap, BTreeSet};

use wire::{ChunkState, DependencyKind, FileId, JobId};

use super::{AcceptedJob, State};

/// Maximum number of files that one `Expire` request drops.
const DROPPED_AT_ONCE_MAX: usize = 1_000;

impl State {
    /// The files of bundles whose contents may be dropped, oldest first.
    pub fn written_results(&self) -> Vec<FileId> {
        let mut puts = BTreeMap::<JobId, Vec<&AcceptedJob>>::new();
        for put in self.jobs.values() {
            if let (Some(b"put"), [after]) = (put.settings.transfer_verb(), &put.settings.after[..])
            {
                puts.entry(after.job).or_default().push(put);
            }
        }

        let read = self.jobs_being_read();
        let mut writers = BTreeMap::<FileId, u64>::new();
        for (job, puts) in puts.iter().filter(|(job, _)| !read.contains(job)) {
            for file in self
                .jobs
                .get(job)
                .iter()
                .flat_map(|it| written_files(it, puts))
            {
                *writers.entry(file).or_default() += 1;
            }
        }

        let mut droppable = BTreeMap::new();
        for (id, count) in writers {
            let file = self.files.get(id).filter(|file| file.needed_by == count);
            let contents = self.files.contents_of(id).and_then(|it| self.files.get(it));
            if let Some((file, contents)) = file.zip(contents)
                && contents.needed_by == 1
            {
                droppable.insert(file.number, id);
            }
        }
        droppable.into_values().take(DROPPED_AT_ONCE_MAX).collect()
    }

    /// Drops the contents of results that were written to a store. Returns the number of dropped
    /// files.
    pub(super) fn drop_written(&mut self) -> u64 {
        let files = self.written_results();
        for file in &files {
            let contents = self.files.drop_contents(*file, self.stamp);
            self.shared_files.remove(&contents);
        }
        files.len() as u64
    }

    /// The jobs whose results are inputs of unfinished programs. For a cache, a dropped file is
    /// only a miss.
    fn jobs_being_read(&self) -> BTreeSet<JobId> {
        let mut read = BTreeSet::new();
        for job in &self.jobs_live {
            let settings = &self.jobs[job].settings;
            let earlier = settings.cache.as_ref().map_or(0, |it| it.earlier.len());
            if !settings.is_transfer() {
                read.extend(&settings.uses[..settings.uses.len() - earlier]);
            }
        }
        read
    }
}

/// Returns the files of the results that at least one job in `puts` has written, and that no job in
/// `puts` still has to write.
fn written_files(job: &AcceptedJob, puts: &[&AcceptedJob]) -> BTreeSet<FileId> {
    let is_written = |has_written: &dyn Fn(&AcceptedJob) -> bool| {
        let mut live = puts.iter().filter(|put| put.is_live());
        puts.iter().any(|put| has_written(put)) && live.all(|put| has_written(put))
    };

    // This includes the chunks whose records are archived.
    let has_caught_up = |put: &AcceptedJob| match put.settings.after[0].kind {
        DependencyKind::Each => put.counts().finished == job.counts().finished,
        DependencyKind::Ok | DependencyKind::Any | DependencyKind::Fail | DependencyKind::NotOk => {
            put.counts().finished > 0
        }
    };

    let mut written = BTreeSet::new();
    let is_all_written = is_written(&has_caught_up);
    if is_all_written {
        written.clone_from(&job.files);
    }

    for accepted in job.results.read(job.range()) {
        let Some(bundle) = accepted.result.bundle else {
            continue;
        };
        let is_finished =
            |job: &AcceptedJob| job.ended_state(accepted.chunk) == Some(ChunkState::Finished);
        let has_written = |put: &AcceptedJob| {
            put.settings.after[0].kind == DependencyKind::Each && is_finished(put)
        };

        if is_finished(job) && (is_all_written || is_written(&has_written)) {
            written.insert(bundle.file);
        } else {
            written.remove(&bundle.file);
        }
    }
    written
}
