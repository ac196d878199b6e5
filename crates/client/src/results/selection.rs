//! The results that the user has selected on a command line.

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use wire::change::JobStep;
use wire::record::JobRecord;
use wire::{ChunkRange, ChunkState};

use super::listing::{PartialOutputChoice, ResultPages, result_pages};
use super::selector::ResultSelector;
use crate::report::{Failure, Notes};
use crate::{ClientError, Connection};

// The arguments of the commands that read results. Clap would show a doc comment as their
// description.
#[derive(Args)]
pub struct Selection {
    /// Results, e.g. 36, 36.1, 36.1-3, 36.1/log.txt or '36/*.bam'
    #[arg(value_parser = results_parser())]
    pub results: ResultSelector,
    /// Use the files of this attempt of a chunk [default: the chunk's result, or else its last
    /// attempt]
    #[arg(long, value_name = "N", hide_short_help = true)]
    pub attempt: Option<u32>,
}

pub fn results_parser() -> impl TypedValueParser<Value = ResultSelector> {
    OsStringValueParser::new().try_map(|word| ResultSelector::from_word(&word))
}

impl Selection {
    /// The selected job. A graph can be selected only as a whole.
    pub fn find(&self, connection: &mut Connection) -> Result<JobRecord, ClientError> {
        let job = &self.results.chunks.job;
        if self.is_whole() {
            connection.job_or_graph(job)
        } else {
            connection.job(job)
        }
    }

    /// The selected results of a job, in the directories that its rows name. The files of the running
    /// chunks that are selected without an attempt are saved first.
    pub fn pages<'a>(
        &'a self,
        connection: &mut Connection,
        notes: &dyn Notes,
        job: &'a JobRecord,
    ) -> Result<ResultPages<'a>, Failure> {
        let mut pages = result_pages(
            job,
            &self.results,
            PartialOutputChoice::Attempt(self.attempt),
        )?;
        pages.names = connection.directory_names(job)?;

        if pages.is_single() && job.counts.running > 0 && self.attempt.is_none() {
            connection.save_if_running(notes, job, pages.next)?;
        } else if pages.partial_directory() == Some(ChunkState::Running) {
            let states = connection.chunk_states(job.job)?;
            for running in states
                .iter()
                .filter(|record| record.state == ChunkState::Running)
            {
                for chunk in running.chunks.ranges().flat_map(ChunkRange::chunks) {
                    connection.save_if_running(notes, job, chunk)?;
                }
            }
        }
        Ok(pages)
    }

    pub fn is_whole(&self) -> bool {
        self.results.is_whole() && self.attempt.is_none()
    }
}

impl Connection {
    /// Records that the user has all files of these jobs, so that her own ones may expire.
    pub fn mark_downloaded<'a>(
        &mut self,
        jobs: impl Iterator<Item = &'a JobRecord>,
    ) -> Result<(), ClientError> {
        for job in jobs.filter(|job| job.awaits_download) {
            if job.owner == self.own_account()? {
                self.change_job(job.job, JobStep::MarkDownloaded)?;
            }
        }
        Ok(())
    }
}
