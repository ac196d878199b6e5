//! Fetches the secrets of jobs from the masters. They stay in memory only, and only until their
//! programs have started.

use std::collections::BTreeMap;
use std::sync::Mutex;

use wire::query::GetJobSecrets;
use wire::secret::{SecretValues, SecretsAnswer};
use wire::{Duration, Instant, JobId};

use super::stage::Stager;
use crate::lock;
use crate::shell::runs::chunk_run::ChunkRun;
use crate::supply::InputError;

/// Time for which the values of a job serve further chunks. A changed or removed secret takes
/// effect after it.
const KEPT_MAX: Duration = Duration::from_secs(10);

/// The values of each job, with the time at which the main loop first saw them.
#[derive(Debug, Default)]
pub(crate) struct RecentSecrets(Mutex<BTreeMap<JobId, (SecretValues, Option<Instant>)>>);

impl RecentSecrets {
    pub(super) fn drop_old(&self, now: Instant) {
        lock(&self.0).retain(|_, (_, since)| now.since(*since.get_or_insert(now)) < KEPT_MAX);
    }
}

impl Stager {
    pub(super) fn secrets(&self, run: &ChunkRun) -> Result<SecretValues, InputError> {
        let job = run.job.id;
        if let Some((values, _)) = lock(&self.context.secrets.0).get(&job) {
            return Ok(values.clone());
        }
        let proof = run
            .proof
            .clone()
            .ok_or("the chunk was not assigned by a load balancer")?;
        match self.masters()?.ask(GetJobSecrets { job, proof })? {
            SecretsAnswer::Values { values } => {
                lock(&self.context.secrets.0).insert(job, (values.clone(), None));
                Ok(values)
            }
            SecretsAnswer::NotHeld => {
                Err(InputError::temporary("this attempt of the chunk has ended"))
            }
            SecretsAnswer::Refused { why } => Err(why.into()),
        }
    }
}
