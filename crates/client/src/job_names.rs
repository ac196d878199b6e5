//! Settles arguments that could be the name of a job, or mean something else.
//!
//! `v1.2` is the job of that name if there is one, and otherwise chunk 2 of `v1`. A command that
//! changes jobs refuses an argument that has both meanings.

use wire::ErrorCode;
use wire::record::JobRecord;

use crate::jobs::selector::can_be_name;
use crate::request::{After, FutureResults};
use crate::{
    ChunkSelector, ClientError, Connection, JobRequest, JobSelector, ResultSelector, Selector,
};

impl Connection {
    /// The newest job or graph of this account with this name.
    fn job_named(&mut self, name: &str) -> Result<Option<JobRecord>, ClientError> {
        match self.job_or_graph(&exactly(name)) {
            Err(error) if matches!(error.code(), Ok(ErrorCode::UnknownJob)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Makes the selector select a whole job, if its text is that job's name.
    pub fn settle_chunks(&mut self, selector: &mut ChunkSelector) -> Result<(), ClientError> {
        if let Some(name) = selector.name.take()
            && self.job_named(&name)?.is_some()
        {
            *selector = ChunkSelector::whole(exactly(&name));
        }
        Ok(())
    }

    /// Like `settle_chunks`. A job that is selected by its name may be a graph.
    pub fn settle(&mut self, selector: &mut Selector) -> Result<(), ClientError> {
        if let Selector::Chunks(chunks) = selector {
            self.settle_chunks(chunks)?;
            if chunks.chunks.is_none() && chunks.state.is_none() {
                *selector = Selector::Jobs(JobSelector::One(chunks.job.clone()));
            }
        }
        Ok(())
    }

    /// Like `settle_chunks`, for results.
    pub fn settle_results(&mut self, selector: &mut ResultSelector) -> Result<(), ClientError> {
        if let Some(name) = selector.name.take()
            && self.job_named(&name)?.is_some()
        {
            selector.chunks = ChunkSelector::whole(exactly(&name));
            selector.pattern = None;
        }
        self.settle_chunks(&mut selector.chunks)
    }

    /// Like `settle_chunks`, for a command that changes the chunks.
    pub fn settle_to_change(&mut self, selector: &mut ChunkSelector) -> Result<(), ClientError> {
        if let Some(name) = &selector.name
            && let Some(named) = self.job_named(name)?
            && let Some(other) = self.job_named(&selector.job)?
        {
            let meaning = format!("chunks of job {}", other.number);
            return Err(two_meanings(name, &named, &meaning));
        }
        self.check_one_meaning(&JobSelector::One(selector.job.clone()))?;
        self.settle_chunks(selector)
    }

    /// Refuses `all`, `last` or a range if a job has that name, as a job of `sbatch` can.
    pub fn check_one_meaning(&mut self, selector: &JobSelector) -> Result<(), ClientError> {
        let meaning = match selector {
            JobSelector::All => "all your jobs",
            JobSelector::Numbers(_) => "the jobs with those numbers",
            JobSelector::One(word) if word == "last" => "your newest job",
            JobSelector::One(_) | JobSelector::Several(_) => return Ok(()),
        };

        let word = selector.to_string();
        match self.job_named(&word)? {
            Some(named) => Err(two_meanings(&word, &named, meaning)),
            None => Ok(()),
        }
    }

    /// Like `settle_chunks`, for the dependencies and the `job:` inputs of a request.
    pub(crate) fn settle_names(&mut self, request: &mut JobRequest) -> Result<(), ClientError> {
        for condition in &mut request.after {
            if let After::Job { job, chunk, .. } = condition
                && let Some(name) = chunk.map(|chunk| format!("{job}.{chunk}"))
                && can_be_name(job)
                && self.job_named(&name)?.is_some()
            {
                *job = exactly(&name);
                *chunk = None;
            }
        }

        for input in request.input.iter_mut().chain(&mut request.software) {
            if let Some(results) = FutureResults::parse(input)
                && results.chunk.is_some()
                && can_be_name(results.job)
                && self.job_named(results.selector())?.is_some()
            {
                *input = format!("job:{}", exactly(results.word)).into();
            }
        }
        Ok(())
    }
}

/// The selector that is always read as this name.
fn exactly(name: &str) -> String {
    format!("name:{name}")
}

fn two_meanings(word: &str, named: &JobRecord, other: &str) -> ClientError {
    ClientError::Refused {
        code: ErrorCode::InvalidRequest,
        detail: format!(
            "'{word}' is the name of job {}, but also means {other}. Use job numbers, or {}",
            named.number,
            exactly(word)
        ),
    }
}
