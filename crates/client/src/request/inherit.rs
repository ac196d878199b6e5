//! A cached job inherits the table of a job on which it depends chunk by chunk.

use wire::job::{OBJECTS_PATH, TABLE_PATH};
use wire::{ArraySpec, DependencyKind};

use super::{
    After, Array, CacheChoice, FutureResults, JobRequest, ParentRows, ResultNames, StoredSource,
};
use crate::JobDraft;

impl ParentRows {
    /// Returns the rows of a job's table, or `None` if the job has no table.
    pub fn of(draft: &JobDraft) -> Option<Self> {
        if draft.spec.table.is_empty() {
            return None;
        }
        let JobRequest {
            table, mut input, ..
        } = JobRequest::of(draft, |job| job.to_string());
        input.retain(|word| {
            StoredSource::parse(word)
                .is_some_and(|it| it.path.starts_with(TABLE_PATH) && it.path != OBJECTS_PATH)
        });

        Some(Self {
            table,
            inputs: input,
            naming: draft.spec.outputs.naming,
            array: ArraySpec {
                running_max: None,
                ..draft.spec.array.clone()
            },
        })
    }

    pub fn give_to(self, request: &mut JobRequest) {
        request.table = self.table;
        request.result_names.get_or_insert(ResultNames(self.naming));
        request.input.extend(self.inputs);
        request.array.get_or_insert(Array(self.array));
    }
}

impl JobRequest {
    pub fn is_cached(&self) -> bool {
        self.cache
            .as_ref()
            .is_some_and(|choice| *choice != CacheChoice::Off)
    }

    /// The selectors of the jobs on which this job depends chunk by chunk.
    pub(super) fn each_parents(&self) -> Vec<String> {
        let inputs = self
            .input
            .iter()
            .filter_map(FutureResults::parse)
            .filter(|results| results.is_same_chunk);
        let mut words: Vec<String> = inputs.map(|results| results.job.to_owned()).collect();

        for condition in &self.after {
            if let After::Job {
                kind: DependencyKind::Each,
                job,
                ..
            } = condition
            {
                words.push(job.clone());
            }
        }
        words
    }
}
