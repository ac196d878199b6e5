//! Reads a submitted job back as the request that submits it again.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use wire::record::JobRecord;
use wire::{ErrorCode, JobId};

use super::Referents;
use crate::{ClientError, Connection, JobDraft, JobRequest};

/// The fields that define columns or use them. If one changes, the placeholders are checked again.
const COLUMN_FIELDS: [&str; 8] = [
    "table", "param", "entries", "command", "shell", "env", "input", "output",
];

impl Connection {
    /// Returns the request that submits the same job, without the inherited values. `None` for a
    /// graph, or if only the job's owner may see it.
    pub fn request_of(&mut self, job: &JobRecord) -> Result<Option<JobRequest>, ClientError> {
        if job.num_jobs.is_some() {
            return Ok(None);
        }
        let draft = match self.definition(job) {
            Ok(draft) => draft,
            Err(ClientError::Refused {
                code: ErrorCode::NotAllowed,
                ..
            }) => return Ok(None),
            Err(error) => return Err(error),
        };

        let mut request = self.request_for(&draft);
        request.hide_inherited(job.job.to_string());
        Ok(Some(request))
    }

    /// Builds a job from the request of `job` and a JSON merge patch. It has the same owner.
    pub fn draft_changed(
        &mut self,
        job: &JobRecord,
        patch: Map<String, Value>,
    ) -> Result<JobDraft, ClientError> {
        let Some(mut stored) = self.request_of(job)? else {
            return Err(ClientError::Refused {
                code: ErrorCode::NotAllowed,
                detail: format!("only its owner can read the request of job {}", job.number),
            });
        };
        let has_new_name = patch.contains_key("name");
        let affects_columns = COLUMN_FIELDS.iter().any(|&name| patch.contains_key(name));

        stored.hold = false;
        let mut fields = stored.to_json();
        apply_patch(&mut fields, patch);
        let mut referents = Referents {
            rerun_of: (job.owner != self.own_account()?).then_some(job.job),
            ..Referents::default()
        };
        let mut request = self.completed(JobRequest::from_json(fields)?, &mut referents)?;

        if has_new_name && !request.slurm {
            let typed = JobRequest {
                name: request.name.clone(),
                ..JobRequest::default()
            };
            typed.check_name()?;
        }
        if affects_columns && !request.slurm {
            let table = self.load_rows(request.table.to_table()?, &request.input, &referents)?;
            request.settle_placeholders(&table)?;
        }
        self.draft(&request, &mut referents)
    }

    /// Returns the request that submits a job whose files are stored.
    pub fn request_for(&mut self, draft: &JobDraft) -> JobRequest {
        let mut numbers: BTreeMap<JobId, String> = BTreeMap::new();
        for other in draft
            .spec
            .start
            .after
            .iter()
            .map(|after| after.job)
            .chain(draft.spec.needed_jobs())
        {
            let known = self.job_by_id(other).map(|job| job.number.to_string());
            numbers.insert(other, known.unwrap_or_else(|_| other.to_string()));
        }

        JobRequest::of(draft, |job| {
            numbers
                .get(&job)
                .cloned()
                .unwrap_or_else(|| job.to_string())
        })
    }
}

/// Applies a JSON merge patch (RFC 7396): null removes a member, and objects are merged.
fn apply_patch(target: &mut Map<String, Value>, patch: Map<String, Value>) {
    for (name, change) in patch {
        match (target.get_mut(&name), change) {
            (_, Value::Null) => drop(target.shift_remove(&name)),
            (Some(Value::Object(inner)), Value::Object(change)) => apply_patch(inner, change),
            (_, change) => drop(target.insert(name, change)),
        }
    }
}
