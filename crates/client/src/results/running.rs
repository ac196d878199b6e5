//! Has a worker save the files of a running chunk. They can then be listed and fetched like the
//! partial outputs of any other attempt.

use wire::record::{ChunkRecord, JobRecord};
use wire::{ChunkSaved, ChunkState, Duration, FixedPart, JobId, SaveChunk, ToClient};

use crate::report::Notes;
use crate::{ClientError, Connection};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which the user is told why the command waits.
const NOTE_DELAY: Duration = Duration::from_secs(2);

impl Connection {
    /// Saves the current files of the chunk with index `index`, if it is running. If that fails, a
    /// warning says that the stored files may be older.
    pub(super) fn save_if_running(
        &mut self,
        notes: &dyn Notes,
        job: &JobRecord,
        index: u32,
    ) -> Result<(), ClientError> {
        let chunk = self.chunk_at(job.job, index)?;
        if chunk.state != ChunkState::Running {
            return Ok(());
        }

        let name = format!("{}.{}", job.number, job.array.number(index));
        let why = match self.wait_for_save(notes, job.job, &chunk) {
            Ok(answer) if answer.is_stored => return Ok(()),
            // The chunk has ended meanwhile.
            Ok(_) if self.chunk_at(job.job, index)?.state.is_terminal() => return Ok(()),
            Ok(answer) if answer.has_ended => {
                "the worker could not pause its program, or not store all files".to_owned()
            }
            Ok(_) => "its program is ending, or its job keeps no partial outputs".to_owned(),
            Err(error @ ClientError::Refused { .. }) => error.to_string(),
            Err(error) => return Err(error),
        };
        notes.warn(&format!(
            "warning: cannot save the current files of {name}, so only earlier ones are available: \
             {why}"
        ));
        Ok(())
    }

    /// Repeats the request until the save has ended, or the attempt is no longer running.
    fn wait_for_save(
        &mut self,
        notes: &dyn Notes,
        job: JobId,
        chunk: &ChunkRecord,
    ) -> Result<ChunkSaved, ClientError> {
        let sender = self.cluster.node;
        let mut note_at = Some(self.clock.now() + NOTE_DELAY);
        let mut ticket = 0;
        loop {
            let frame =
                self.request_within(self.pacing.resend_interval, self.query_timeout, |request| {
                    SaveChunk {
                        request,
                        job_uuid: job,
                        chunk: chunk.chunk,
                        attempt: chunk.attempt,
                        ticket,
                        ..SaveChunk::DEFAULT
                    }
                    .frame(sender, b"")
                })?;
            let ToClient::ChunkSaved(answer, _) = ToClient::decode(&frame)? else {
                return Err(ClientError::Protocol(
                    "unexpected message in answer to a save".into(),
                ));
            };

            if answer.has_ended || answer.ticket == 0 {
                return Ok(answer);
            }
            if note_at.take_if(|at| *at <= self.clock.now()).is_some() {
                notes.note("zg: waiting for the worker to save the files of the running chunk");
            }
            ticket = answer.ticket;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
