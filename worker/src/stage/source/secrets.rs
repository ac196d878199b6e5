//! Fetches the secrets of jobs from the masters. They stay in memory only, and only until their
//! programs have started.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use wire::query::GetJobSecrets;
use wire::secret::{AssignmentProof, SecretValues, SecretsAnswer};
use wire::{Duration, Hash, Instant, JobId};

use crate::mount::fetcher::InputError;
use crate::plan::chunk::Chunk;
use crate::stage::masters::MasterQueries;

/// How long a job's secrets are cached for further chunks. Changing or removing a secret takes
/// effect after this time.
const KEPT_MAX: Duration = Duration::from_secs(10);

/// The secrets of one job.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobSecrets {
    pub(crate) values: SecretValues,
    /// Set if the job's program gets secrets.
    pub(crate) digest: Option<Hash>,
}

/// The source of secrets.
pub(crate) struct Secrets {
    masters: MasterQueries,
    /// The secrets of each job, with the time at which the main loop first saw them.
    recent: Mutex<BTreeMap<JobId, (JobSecrets, Option<Instant>)>>,
}

impl Secrets {
    pub(crate) fn new(masters: MasterQueries) -> Self {
        Self {
            masters,
            recent: Mutex::default(),
        }
    }

    pub(crate) fn drop_old(&self, now: Instant) {
        self.recent
            .lock()
            .retain(|_, (_, since)| now.since(*since.get_or_insert(now)) < KEPT_MAX);
    }

    /// See `JobSecrets::digest`. Also `None` if the job's secrets are not here.
    pub(crate) fn known_digest(&self, job: JobId) -> Option<Hash> {
        self.recent.lock().get(&job)?.0.digest
    }

    pub(crate) fn of_run(
        &self,
        run: &Chunk,
        proof: Option<&AssignmentProof>,
    ) -> Result<JobSecrets, InputError> {
        let job = run.job.id;
        let spec = &run.job.spec;
        if job::secret::needed_secrets(&spec.command).next().is_none() {
            return Ok(JobSecrets::default());
        }
        if let Some((secrets, _)) = self.recent.lock().get(&job) {
            return Ok(secrets.clone());
        }

        let proof = proof
            .cloned()
            .ok_or("the chunk was not assigned by a load balancer")?;
        let query = GetJobSecrets { job, proof };
        match self.masters.ask(query)? {
            SecretsAnswer::Values { values, digest } => {
                let digest = (!spec.command.secrets.is_empty()).then_some(digest);
                let secrets = JobSecrets { values, digest };
                self.recent.lock().insert(job, (secrets.clone(), None));
                Ok(secrets)
            }
            SecretsAnswer::NotHeld => {
                Err(InputError::temporary("this attempt of the chunk has ended"))
            }
            SecretsAnswer::Refused { why } => Err(why.into()),
        }
    }
}
