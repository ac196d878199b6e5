//! Builds a job that runs another command in place of a chunk that has ended. The job gets the
//! chunk's inputs and environment variables, and the files that the chunk left behind.

use content::{Source, SourcePart, temporary_file};
use job::TemplateNames;
use wire::EntryKind;
use wire::job::RetryPolicy;
use wire::limit::INPUTS_MAX;
use wire::path::as_path;
use wire::record::JobRecord;
use wire::stream::ClientStdin;

use crate::error::{file_unknown, put_failed};
use crate::{ClientError, Connection, JobDraft, ReadError, Rerun, ResultEntry, Staged};

/// Replaces the entry point of an image.
const IMAGE_PROGRAM: &[u8] = b"#!/bin/sh\nexec \"$@\"\n";

impl Connection {
    /// Returns the job, and the entries of `partial_outputs` that cannot be placed in its working
    /// directory.
    pub fn job_in_place_of(
        &mut self,
        job: &JobRecord,
        chunk: u32,
        command: Vec<Vec<u8>>,
        partial_outputs: Vec<ResultEntry>,
    ) -> Result<(JobDraft, Vec<ResultEntry>), ClientError> {
        let mut draft = self
            .again(job, Rerun::Only(&[chunk]), false)?
            .jobs
            .swap_remove(0);
        let number = job.array.number(chunk);
        draft.spec.name = format!("shell for {}.{number}", job.number).into();
        replace_command(&mut draft, command);

        let mut left_out = Vec::new();
        for result in partial_outputs {
            match result.entry.kind {
                EntryKind::Directory => {}
                EntryKind::File if self.add_partial_outputs(&mut draft, &result)? => {}
                EntryKind::File | EntryKind::Symlink => left_out.push(result),
            }
        }
        Ok((draft, left_out))
    }

    /// Adds a partial output to the job's inputs. Returns false if the file's path is outside the
    /// working directory, or inside another input.
    fn add_partial_outputs(
        &mut self,
        draft: &mut JobDraft,
        file: &ResultEntry,
    ) -> Result<bool, ClientError> {
        let name = &file.entry.name;
        let files = draft.spec.inputs.files.iter().map(|input| &*input.path);
        let results = draft
            .spec
            .inputs
            .results
            .iter()
            .map(|input| as_path(&input.to));
        let own = draft
            .spec
            .project
            .chunk_inputs
            .iter()
            .filter_map(|input| input.to.as_deref().map(as_path));
        let mut taken = files
            .chain(results)
            .chain(own)
            .filter(|path| !path.is_empty());

        let is_taken = taken.any(|path| as_path(name).starts_with(path));
        if is_taken || as_path(name).starts_with(".zg") || draft.inputs.len() == INPUTS_MAX {
            return Ok(false);
        }

        let staged = self.result_as_input(file)?;
        draft.add_input(staged, name.clone().into()).modified_ns = Some(file.entry.modified_ns);
        Ok(true)
    }

    /// Makes an input of one result file, without copying it.
    fn result_as_input(&mut self, result: &ResultEntry) -> Result<Staged, ClientError> {
        let executable = result.entry.mode & 0o111 != 0;
        let Some(place) = result.place.filter(|_| result.entry.holes.is_empty()) else {
            // The file is empty, or has holes. An input cannot refer to such a result, so store a
            // plain copy.
            return Ok(Staged {
                executable,
                ..self.store_again(result)?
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
                ..self.store_again(result)?
            });
        }
        Ok(Staged {
            piece: place.piece,
            executable,
            file: place.file,
            ..Staged::whole(record.hash, record.length)
        })
    }

    /// Stores the content of a result as a file of its own.
    fn store_again(&mut self, result: &ResultEntry) -> Result<Staged, ClientError> {
        let mut file = temporary_file().map_err(put_failed)?;
        let mut list = self.result_list(std::slice::from_ref(result));
        self.read_result(&mut list, result, &mut file)
            .map_err(|error| match error {
                ReadError::Client(ClientError::Refused { code, detail }) => ClientError::Refused {
                    code,
                    detail: format!("{}: {detail}", result.path),
                },
                error => error.into(),
            })?;

        let length = file
            .metadata()
            .map_err(|error| ClientError::local("a temporary file", error))?
            .len();
        let mut content = Source::new(vec![SourcePart::Open { file, length }]);
        let staged = Staged::whole(content.hash().map_err(put_failed)?, length);
        self.store(content, &staged)?;
        Ok(staged)
    }
}

/// Replaces the job's command, and removes the options that apply only to the chunk's original
/// program.
fn replace_command(draft: &mut JobDraft, mut command: Vec<Vec<u8>>) {
    let spec = &mut draft.spec;
    draft.program.clear();
    if spec.inputs.image.is_some() {
        draft.program = IMAGE_PROGRAM.to_vec();
        command.insert(0, b"shell".to_vec());
    }

    let names = TemplateNames::of(spec);
    spec.command.arguments = command.iter().map(|word| names.escape(word)).collect();
    spec.command.is_shell = false;
    spec.command.is_noop = false;
    spec.command.is_on_each = false;
    spec.project.program = None;
    spec.inputs.program = None;

    let chunk_inputs = &mut spec.project.chunk_inputs;
    chunk_inputs.retain(|input| !input.is_stdin());
    spec.inputs.stdin = None;
    spec.inputs.client_stdin = ClientStdin::Unused;
    spec.inputs.has_live_files = false;
    spec.host.stdin = None;
    spec.host.stdout = None;
    spec.host.stderr = None;
    spec.host.truncates = false;

    spec.outputs.patterns.clear();
    spec.outputs.checkpoint_ms = None;
    spec.outputs.continues.clear();
    spec.limits.time_limit_ms = None;
    spec.limits.signal = None;
    spec.retry = RetryPolicy::default();
    spec.redundancy = None;
    spec.cache = None;
}
