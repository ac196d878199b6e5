//! A job that has not been submitted: its spec, its program and its input files.

use std::ops::Range;

use wire::job::{Input, JobBody, JobSpec, LayerKind};
use wire::workspace::JobWorkspace;
use wire::{FileId, FixedPart, JobId, NodeId, SubmitJob, limit};

use crate::ClientError;

/// A job that has not been submitted.
#[derive(Debug, Clone)]
pub struct JobDraft {
    /// The ID of the job. Submitting the same draft again does not create a second job.
    pub job: JobId,
    pub spec: JobSpec,
    /// The program, if it is sent within the request.
    pub program: Vec<u8>,
    /// The files of `spec.inputs`, in the same order.
    pub inputs: Vec<FileId>,
}

impl JobDraft {
    /// Creates a job with one chunk that runs the command `arguments`.
    pub fn new(arguments: Vec<Vec<u8>>) -> Self {
        let spec = JobSpec::of_command(arguments);
        Self {
            job: JobId::now(),
            spec,
            program: Vec::new(),
            inputs: Vec::new(),
        }
    }

    /// The number of chunks.
    pub fn chunk_count(&self) -> Result<u32, ClientError> {
        let count = self.spec.array.count();
        u32::try_from(count).map_err(|_| {
            ClientError::Request(format!(
                "the array has {count} chunks, the limit is {}",
                limit::CHUNKS_MAX
            ))
        })
    }

    /// Clears the job's dependencies, hold and begin time.
    pub fn start_at_once(&mut self) {
        self.spec.start.after.clear();
        self.spec.start.is_held = false;
        self.spec.start.begin_at = None;
    }

    /// Copies the workspace listings from an earlier job. They can change even if the work is the
    /// same.
    pub(super) fn keep_listings_of(&mut self, first: &JobDraft) {
        let Some((workspace, earlier)) = self
            .spec
            .project
            .workspace
            .as_mut()
            .zip(first.spec.project.workspace.as_ref())
        else {
            return;
        };
        *workspace = JobWorkspace {
            project_dir: workspace.project_dir.take(),
            subdirectory: std::mem::take(&mut workspace.subdirectory),
            ..earlier.clone()
        };

        for kind in [LayerKind::Hints, LayerKind::Listing] {
            self.replace_layers(kind, first.layers_of(kind));
        }
    }

    /// The files of all layers, in order.
    pub fn layer_files(&self) -> Vec<FileId> {
        let inputs = self.inputs.iter().zip(&self.spec.inputs.files);
        let layers = inputs.filter(|(_, input)| input.is_layer());
        layers.map(|(file, _)| *file).collect()
    }

    /// The layers whose `LayerKind::whole` is `kind`.
    pub fn layers_of(&self, kind: LayerKind) -> Vec<(FileId, Input)> {
        let inputs = self.inputs.iter().zip(&self.spec.inputs.files);
        let layers = inputs.filter(|(_, input)| input.role().whole_layer() == Some(kind));
        layers.map(|(file, input)| (*file, input.clone())).collect()
    }

    /// Puts other layers in place of the `layers_of` a kind. If there are none, they come just before
    /// the listing, or else last.
    pub fn replace_layers(&mut self, kind: LayerKind, layers: Vec<(FileId, Input)>) {
        let inputs = &self.spec.inputs.files;
        let position_of = |kind| {
            inputs
                .iter()
                .position(|input| input.role().whole_layer() == Some(kind))
        };
        let start = position_of(kind)
            .or(position_of(LayerKind::Listing))
            .unwrap_or(inputs.len());

        let end = start + self.layers_of(kind).len();
        self.splice_inputs(start..end, layers);
    }

    /// Puts other inputs in place of those at these positions.
    pub fn splice_inputs(&mut self, positions: Range<usize>, new: Vec<(FileId, Input)>) {
        let inputs = &mut self.spec.inputs;
        for position in [&mut inputs.program, &mut inputs.image, &mut inputs.stdin]
            .into_iter()
            .flatten()
        {
            if *position as usize >= positions.end {
                *position = (*position as usize + new.len() - positions.len()) as u32;
            }
        }

        let (files, new): (Vec<FileId>, Vec<Input>) = new.into_iter().unzip();
        self.inputs.splice(positions.clone(), files);
        inputs.files.splice(positions, new);
    }

    /// Encodes the `submit_job` message.
    pub(crate) fn frame(&self, sender: NodeId, request: u64) -> Result<Vec<u8>, ClientError> {
        self.check()?;
        let fixed = SubmitJob {
            job_uuid: self.job,
            program_length: self.program.len() as u64,
            num_input_files: self.inputs.len() as u64,
            request,
            chunk_count: self.chunk_count()?,
            ..SubmitJob::DEFAULT
        };
        Ok(fixed.frame(
            sender,
            &JobBody::encode(&self.program, &self.inputs, &self.spec),
        ))
    }

    /// Keeps only the given chunks, which retain their numbers and therefore their table rows.
    /// `chunks` are indexes into the array, in order.
    pub fn retain(&mut self, chunks: &[u32]) {
        let array = &mut self.spec.array;
        let mut parts: Vec<(u64, u64, u64)> = Vec::new();
        for number in chunks.iter().map(|chunk| array.number(*chunk)) {
            match parts.last_mut() {
                Some((_, last, _)) if *last + 1 == number => *last = number,
                _ => parts.push((number, number, 1)),
            }
        }
        array.parts = parts;
    }

    /// Checks the draft as far as that is possible without the cluster.
    pub fn check(&self) -> Result<(), ClientError> {
        // `spec.check` runs first: if a single part is too large, its error names that part.
        let body = JobBody {
            program: &self.program,
            inputs: &self.inputs,
            spec: &[],
            additions: &[],
        };
        job::check_spec(&self.spec, &body, self.chunk_count()?)?;

        let size = size_of::<wire::layout::SubmitJob>()
            + JobBody::encode(&self.program, &self.inputs, &self.spec).len();
        if size > limit::SUBMIT_SIZE_MAX {
            let max = limit::SUBMIT_SIZE_MAX;
            let what = "program, arguments, environment, table and inputs";
            return Err(ClientError::Request(format!(
                "{what} take {size} bytes in total, the limit is {max}"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use wire::ArraySpec;

    use super::*;

    fn a_draft() -> JobDraft {
        JobDraft::new(vec![b"true".to_vec()])
    }

    #[test]
    fn a_plain_command_is_valid() {
        a_draft().check().unwrap();
    }

    #[test]
    fn arguments_beyond_the_limit_are_refused_with_size_and_limit() {
        let mut draft = a_draft();
        draft.spec.command.arguments.push(vec![b'x'; 2 << 20]);
        let error = draft.check().unwrap_err().to_string();
        assert!(
            error.contains("arguments and environment: 2097158 bytes exceed the limit of 1048576"),
            "{error}"
        );
    }

    #[test]
    fn lines_beyond_the_limit_are_refused_with_size_and_limit() {
        let mut draft = a_draft();
        let rows = wire::job::FactorRows::Listed {
            cells: vec![vec![b'x'; 1000]; 3000],
        };
        draft.spec.table.factors = vec![wire::job::TableFactor {
            columns: vec!["line".into()],
            rows,
        }];
        draft.spec.array = ArraySpec::parse("1-3000").unwrap();
        let error = draft.check().unwrap_err().to_string();
        assert!(
            error.contains("table") && error.contains("the limit is 2031616"),
            "{error}"
        );
    }

    #[test]
    fn some_chunks_keep_their_numbers() {
        let mut draft = a_draft();
        draft.spec.array = ArraySpec::parse("1-9:2").unwrap();
        draft.retain(&[0, 3, 4]);
        assert_eq!(draft.spec.array.parts, [(1, 1, 1), (7, 7, 1), (9, 9, 1)]);
        draft.spec.array = ArraySpec::parse("0-9%2").unwrap();
        draft.retain(&[2, 3, 4, 9]);
        assert_eq!(
            (draft.spec.array.parts, draft.spec.array.running_max),
            (vec![(2, 4, 1), (9, 9, 1)], Some(2))
        );
    }
}
