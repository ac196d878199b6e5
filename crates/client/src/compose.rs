//! Makes inputs from the results of jobs. A directory of results is a tree that refers to their
//! stored bytes, so nothing is copied.

use std::thread;
use std::time::Duration as StdDuration;

use content::{
    ComposeTree, PlacedResult, Source, SourcePart, compose_tree, hash_bytes, temporary_file,
};
use wire::array_results::ArrayResults;
use wire::query::{ListSegments, Paging};
use wire::record::JobRecord;
use wire::tree::Tree;
use wire::{Duration, EntryKind, FileId, Hash, bytes_text};

use crate::batch::{Staged, Trust};
use crate::error::put_failed;
use crate::file::{file_unknown, whole};
use crate::{ClientError, Connection, ReadError, ResultEntry};

/// Maximum size in bytes of a result that is copied to make an input, because it has holes or its
/// stored file is damaged.
const STORED_AGAIN_SIZE_MAX: u64 = 4 << 30;
/// How long the masters may take to move the records of a job to storage.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);
const SEAL_PAUSE: StdDuration = StdDuration::from_millis(20);

impl Connection {
    /// Makes an input of one result file, without copying it.
    pub fn result_as_input(&mut self, result: &ResultEntry) -> Result<Staged, ClientError> {
        let executable = result.entry.mode & 0o111 != 0;
        let Some(place) = result.place.filter(|_| result.entry.holes.is_empty()) else {
            // The file is empty, or has holes. An input cannot refer to such a result, so store a
            // plain copy.
            return Ok(Staged {
                executable,
                ..self.join_results(std::slice::from_ref(result))?
            });
        };
        let record = self
            .file(place.file)?
            .ok_or_else(|| file_unknown(place.file))?;
        if record.replicas == 0 {
            // The stored file has no intact replica, but the part with this result may be
            // undamaged. Store that part again.
            return Ok(Staged {
                executable,
                ..self.join_results(std::slice::from_ref(result))?
            });
        }
        Ok(Staged {
            piece: place.piece,
            executable,
            file: place.file,
            ..whole(record.hash, record.length)
        })
    }

    /// Stores one file with the concatenated contents of `results`.
    pub fn join_results(&mut self, results: &[ResultEntry]) -> Result<Staged, ClientError> {
        let mut file = temporary_file().map_err(put_failed)?;
        let mut list = self.result_list(results);
        for result in results
            .iter()
            .filter(|result| result.entry.kind == EntryKind::File)
        {
            self.read_result(&mut list, result, &mut file)
                .map_err(|error| match error {
                    ReadError::Client(ClientError::Refused { code, detail }) => {
                        ClientError::Refused {
                            code,
                            detail: format!("{}: {detail}", bytes_text(&result.path)),
                        }
                    }
                    error => error.into(),
                })?;
        }
        let length = file
            .metadata()
            .map_err(|error| ClientError::local("a temporary file", error))?
            .len();
        let mut content = Source::new(vec![SourcePart::Open { file, length }]);
        let staged = whole(content.hash().map_err(put_failed)?, length);
        self.store(content, &staged)?;
        Ok(staged)
    }

    /// Stores a tree that refers to `results`, without copying their contents.
    pub fn compose_results(&mut self, results: &[ResultEntry]) -> Result<Staged, ClientError> {
        let placed = results.iter().map(|it| PlacedResult {
            path: &it.path,
            entry: &it.entry,
            place: it.place,
        });
        let placed: Vec<PlacedResult<'_>> = placed.collect();
        let (bytes, listed) = compose_tree(
            &placed,
            &mut ClientComposer {
                connection: self,
                results,
            },
        )?;
        // Validate the tree, because its file names come from workers.
        let tree =
            Tree::decode(&bytes[..]).map_err(|error| ClientError::Protocol(error.to_string()))?;
        let staged = Staged {
            is_tree: true,
            parts_length: Some(tree.parts_length()),
            ..whole(hash_bytes(&bytes), bytes.len() as u64)
        };
        self.store_each(&[staged], &listed, Trust::Known, |_| {
            Ok(Source::of_bytes(bytes.clone()))
        })?;
        Ok(staged)
    }

    /// Makes an input of all results of a finished array, in time independent of the array's
    /// length. Returns `None` if the masters do not move its records to storage within
    /// `SEAL_TIMEOUT`.
    pub fn refer_to_results(&mut self, job: &JobRecord) -> Result<Option<Staged>, ClientError> {
        let deadline = self.clock.now() + SEAL_TIMEOUT;
        loop {
            let results = ArrayResults {
                job: job.job,
                array: job.array.clone(),
                segments: self.list(ListSegments {
                    job: job.job,
                    wants_all: true,
                    page: Paging::default(),
                })?,
            };
            let bytes = results.encode();
            if matches!(ArrayResults::decode(&bytes), Some(Ok(_))) {
                let parts_length =
                    Some(results.segments.iter().map(|segment| segment.length).sum());
                let staged = Staged {
                    is_tree: true,
                    parts_length,
                    ..whole(hash_bytes(&bytes), bytes.len() as u64)
                };
                let listed: Vec<FileId> = results
                    .segments
                    .iter()
                    .map(|segment| segment.file)
                    .collect();
                self.store_each(&[staged], &listed, Trust::Known, |_| {
                    Ok(Source::of_bytes(bytes.clone()))
                })?;
                return Ok(Some(staged));
            }

            if self.clock.now() >= deadline {
                return Ok(None);
            }
            thread::sleep(SEAL_PAUSE);
        }
    }
}

struct ClientComposer<'a> {
    connection: &'a mut Connection,
    results: &'a [ResultEntry],
}

impl ComposeTree for ClientComposer<'_> {
    type Error = ClientError;

    fn describe(&mut self, file: FileId) -> Result<Option<(Hash, u64)>, ClientError> {
        let record = self
            .connection
            .file(file)?
            .ok_or_else(|| file_unknown(file))?;
        Ok((record.replicas > 0).then_some((record.hash, record.length)))
    }

    fn store_again(&mut self, position: usize) -> Result<(Hash, u64), ClientError> {
        let result = &self.results[position];
        if result.entry.length > STORED_AGAIN_SIZE_MAX {
            let path = bytes_text(&result.path);
            let gib = result.entry.length >> 30;
            let what = format!(
                "'{path}' is damaged or has holes, and is too large ({gib} GiB) to be stored again; exclude it"
            );
            return Err(ClientError::Request(what));
        }
        let stored = self.connection.join_results(std::slice::from_ref(result))?;
        Ok((stored.hash, stored.length))
    }
}
