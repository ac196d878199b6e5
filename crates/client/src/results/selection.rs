//! The results that the user has selected on a command line.

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use content::PathPattern;
use wire::change::JobStep;
use wire::record::JobRecord;
use wire::{ChunkRange, ChunkSet, ChunkState};

use super::listing::{PartialOutputChoice, ResultPages, result_pages};
use super::selector::ResultSelector;
use crate::jobs::selection::parts_of;
use crate::report::{Failure, Notes};
use crate::study::{RowSelection, Versions};
use crate::{ClientError, Connection, LoadedTable};

// The arguments of the commands that read results. Clap would show a doc comment as their
// description.
#[derive(Args, Clone)]
pub struct Selection {
    /// Results, e.g. 36, 36.1, 36.1-3, 36.1/log.txt, '36/*.bam' or NAME/lr=0.1
    #[arg(value_parser = results_parser())]
    pub results: ResultSelector,
    /// Use the files of this attempt of a chunk [default: the chunk's result, or else its last
    /// attempt]
    #[arg(long, value_name = "N", hide_short_help = true)]
    pub attempt: Option<u32>,
}

/// The selected results of a job, a graph or a study, divided by their jobs.
pub struct SelectedResults {
    /// The named job, stage or graph.
    pub found: JobRecord,
    /// The selection within `found`.
    pub selection: Selection,
    pub parts: Vec<ResultsOfJob>,
}

pub struct ResultsOfJob {
    pub job: JobRecord,
    /// The directory of the job's stage, if a whole graph is selected.
    pub below: Option<Vec<u8>>,
    pub selection: Selection,
    /// The job's table with the columns of its study, if it may differ from the stored one.
    pub table: Option<LoadedTable>,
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

    /// Resolves the selection, which may name a study, a stage or rows.
    pub fn divide(mut self, connection: &mut Connection) -> Result<SelectedResults, Failure> {
        let word = self.results.name.clone();
        let word = word.unwrap_or_else(|| self.results.chunks.word());
        if self.attempt.is_none()
            && let Some(rows) = connection.select_rows(&word, Versions::Newest)?
        {
            return Self::of_rows(rows);
        }

        connection.settle_results(&mut self.results)?;
        let found = self.find(connection)?;
        let mut parts = Vec::new();
        for (job, below) in parts_of(connection, &found)? {
            parts.push(ResultsOfJob {
                job,
                below,
                selection: self.clone(),
                table: None,
            });
        }
        Ok(SelectedResults {
            found,
            selection: self,
            parts,
        })
    }

    fn of_rows(rows: RowSelection) -> Result<SelectedResults, Failure> {
        if rows.found.num_jobs.is_some() && !rows.is_filtered && !rows.rest.is_empty() {
            return Err(rows.into_rows().expect_err("it has a rest"));
        }

        let number = rows.found.number;
        let mut results: ResultSelector = number.to_string().parse()?;
        if !rows.rest.is_empty() {
            results = format!("{number}/{}", rows.path).parse()?;
            results.inner_pattern = PathPattern::new(&rows.rest).ok();
        }
        results.rows = rows.is_filtered.then(ChunkSet::new);
        let selection = Self {
            results,
            attempt: None,
        };

        let mut parts = Vec::new();
        for mut part in rows.parts {
            if part.is_left_out {
                part.chunks
                    .retain(|chunk| chunk.state == ChunkState::Finished);
            }
            if part.chunks.is_empty() {
                continue;
            }

            let mut selection = selection.clone();
            let is_all = part.chunks.len() as u64 == part.job.counts.total();
            selection.results.rows = (!is_all).then(|| part.indexes());
            parts.push(ResultsOfJob {
                job: part.job,
                below: part.stage_directory,
                selection,
                table: Some(part.table),
            });
        }
        Ok(SelectedResults {
            found: rows.found,
            selection,
            parts,
        })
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
