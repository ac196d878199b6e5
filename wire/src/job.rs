//! The job body: the part of `submit_job` and `worker_request` after their fixed fields.
//!
//! It consists of the program's bytes (none if the spec names the program), the uuids of the input files, and the spec,
//! which describes everything else. The same bytes travel from the client through the log to the load balancer and the
//! worker.

mod fit;
mod placeholder;
mod rule;

pub use placeholder::{PlaceholderError, PlaceholderValues, check_placeholders, expand, replace};
pub use rule::SpecError;

use crate::encoding::{Encoding, encode_fields, export_encoding};
use crate::{ArraySpec, Cause, DecodeError, DependencyKind, FileId, Hash, JobId, Keep, Reader, WallTime, Writer};

export_encoding!(Input JobControl);

encode_fields! {
    Dependency: kind, job;
    EarlySignal: number, before_ms, is_for_children;
    JobControl: is_held, priority, running_max, begin_at, time_limit_ms, memory;
    ResultInput: job, is_same_chunk, path, to;
    Service: reservation, workload, port, until, volumes;
    Volume: workload, size, path;
}

/// A job that has to end before another one starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Dependency {
    pub kind: DependencyKind,
    pub job: JobId,
}

/// The settings that decide when the chunks of a job start. They can be changed until it ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct JobControl {
    /// No further chunks are started.
    pub is_held: bool,
    pub priority: i32,
    /// Maximum number of chunks that run at the same time; 0 = no limit.
    pub running_max: u32,
    /// No chunk starts before this time. Once the time has passed, the masters reset the field to zero.
    pub begin_at: WallTime,
    /// Time limit for each chunk, in milliseconds; 0 = no limit.
    pub time_limit_ms: u64,
    /// Memory for each chunk, in bytes; 0 = not specified. It grows when a chunk is retried after running out of
    /// memory.
    pub memory: u64,
}

/// A signal that a program gets before its time limit, so that it can save its state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EarlySignal {
    /// Number of the signal in Linux, from 1 to 31.
    pub number: u8,
    /// Time before the limit, in milliseconds.
    pub before_ms: u64,
    /// The signal goes to the processes that the program has started, instead of the program itself.
    pub is_for_children: bool,
}

/// An input that consists of another job's results. The results only have to exist once a chunk that uses them starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResultInput {
    pub job: JobId,
    /// Only the results of the chunk with the same number.
    pub is_same_chunk: bool,
    /// A file or directory in the results; empty = all of them.
    pub path: Vec<u8>,
    /// Relative path under `$ZG_INPUT_DIR`.
    pub to: Vec<u8>,
}

/// A container that is reserved in the ledger. It is restarted whenever it fails, and its resources stay reserved on
/// the node in between.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service {
    /// The reservation in the ledger, and its workload.
    pub reservation: u32,
    pub workload: u32,
    /// The container may listen on this port of its node.
    pub port: u32,
    /// The end of the reservation.
    pub until: WallTime,
    pub volumes: Vec<Volume>,
}

/// A directory of limited size that the containers of a reservation share on a node. It persists when they exit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Volume {
    /// The volume's workload number in the reservation.
    pub workload: u32,
    /// Bytes.
    pub size: u64,
    /// Absolute path in the container.
    pub path: Vec<u8>,
}

/// The three parts of a job body, borrowed from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobBody<'a> {
    pub program: &'a [u8],
    pub inputs: &'a [FileId],
    /// Empty if the client implements only the original protocol (message kinds 1 to 4).
    pub spec: &'a [u8],
}

impl<'a> JobBody<'a> {
    /// Splits `body`. The lengths are fields of the message.
    pub fn decode(body: &'a [u8], program_length: u64, num_input_files: u64) -> Result<Self, DecodeError> {
        let beyond = |_| DecodeError::Body { what: "program and inputs exceed the body" };
        let mut from = Reader::new(body);
        let program = from.raw(usize::try_from(program_length).map_err(beyond)?)?;
        let inputs = from.slice::<FileId>(usize::try_from(num_input_files).map_err(beyond)?)?;
        Ok(Self { program, inputs, spec: from.rest() })
    }

    pub fn encode(program: &[u8], inputs: &[FileId], spec: &JobSpec) -> Vec<u8> {
        let mut to = Writer::new();
        to.raw(program).plain(inputs);
        spec.encode(&mut to);
        to.bytes
    }
}

/// An environment variable: name and value.
pub type Variable = (Vec<u8>, Vec<u8>);

/// An input file, as the program sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Input {
    /// Hash of the whole file; nil if the client does not know it.
    pub hash: Hash,
    /// Length of the whole file in bytes.
    pub file_length: u64,
    /// The piece of the file to use, as `(offset, length)`; `None` = the whole file.
    pub piece: Option<(u64, u64)>,
    /// Relative path under `$ZG_INPUT_DIR`.
    pub path: Vec<u8>,
    pub executable: bool,
    /// The file is a tree. The program finds its contents under `path`.
    pub is_tree: bool,
}

/// Everything about a job except the bytes of its program and the uuids of its inputs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobSpec {
    /// Display name; may be empty.
    pub name: Vec<u8>,
    /// The command: the name of the program, then its arguments. The program is looked up on the worker unless it is in
    /// the body.
    pub arguments: Vec<Vec<u8>>,
    /// Variables added to the base environment of the worker.
    pub environment: Vec<Variable>,
    /// Further variables, whose values may contain placeholders such as `%{CHUNK}`.
    pub chunk_environment: Vec<Variable>,
    /// Pattern to replace in the arguments. It is replaced by the chunk's line of `entries`, or by the chunk's number
    /// if there are no entries. Empty = the arguments are literal.
    pub replace: Vec<u8>,
    /// Working directory on the worker's machine; empty = a private directory for each run. May contain placeholders,
    /// like `stdout` and `stderr`.
    pub cwd: Vec<u8>,
    /// File on the worker's machine that standard output is appended to; empty = the output is stored as a result.
    pub stdout: Vec<u8>,
    /// The same for standard error.
    pub stderr: Vec<u8>,
    /// Directory in which `zg submit` was called.
    pub submit_dir: Vec<u8>,
    pub array: ArraySpec,
    /// Lines of `--each-line`: none, or one for each chunk.
    pub entries: Vec<Vec<u8>>,
    /// Inputs in the order of the uuids in the body.
    pub inputs: Vec<Input>,
    /// Position in `inputs` of the file for standard input; `None` = /dev/null.
    pub stdin_input: Option<u32>,
    /// Position in `inputs` of the program, if it is a stored file.
    pub program_input: Option<u32>,
    /// Patterns of `--output`. Each must match at least one file in the working directory.
    pub outputs: Vec<Vec<u8>>,
    /// CPUs for each chunk, in thousandths.
    pub cpus_milli: u32,
    /// Memory for each chunk, in bytes; 0 = not specified.
    pub memory: u64,
    /// Jobs with a higher priority run first.
    pub priority: i32,
    /// Time limit for each chunk, in milliseconds; 0 = no limit.
    pub time_limit_ms: u64,
    /// Number of retries after a failure with a cause in `retry_on`.
    pub retries: u32,
    /// Causes to retry, as bits of `Cause`.
    pub retry_on: u32,
    /// Exit codes to retry if `retry_on` contains `exit`; empty = all.
    pub retry_exit_codes: Vec<u8>,
    /// Number of lost attempts after which the chunk fails.
    pub crash_limit: u32,
    /// The job is aborted if more chunks than this fail; `None` = never.
    pub max_fails: Option<u32>,
    /// Limit for the outputs of each chunk, in bytes; 0 = the limit of the worker.
    pub output_size_max: u64,
    /// Fetch inputs completely before the program starts, however large they are.
    pub prefetch: bool,
    /// Run the program on the machine itself, without a sandbox.
    pub no_sandbox: bool,
    /// Show the machine's /tmp instead of a private one.
    pub host_tmp: bool,
    /// Run no program: each chunk succeeds as soon as it could start.
    pub is_noop: bool,
    /// The researcher's account, packed as in the ledger; 0 = the job is unpaid.
    pub researcher: u64,
    /// Owner of the ledger protocol that pays for the job; 0 = the researcher's main protocol pays.
    pub payer: u64,
    /// Position in `inputs` of the container image in which the command runs; `None` = no container.
    pub image_input: Option<u32>,
    /// Interval at which the output directory of running programs is saved, in milliseconds; 0 = never.
    pub save_every_ms: u64,
    pub keep: Keep,
    /// Jobs whose results are inputs. They cannot be deleted before this job has ended.
    pub uses: Vec<JobId>,
    /// Jobs that have to end before this one starts.
    pub after: Vec<Dependency>,
    /// Start nothing until the job is released.
    pub is_held: bool,
    /// Start nothing before this time; zero = start at once.
    pub begin_at: WallTime,
    /// Delay before the first retry of a failed chunk, in milliseconds. It doubles with each further retry.
    pub retry_wait_ms: u64,
    /// Inputs produced by other jobs. These jobs are also in `uses`.
    pub results: Vec<ResultInput>,
    /// Number of copies of the job to run on nodes of different owners, so that their outputs can be compared; 0 or 1 =
    /// run the job itself, without copies.
    pub redundancy: u32,
    /// The original job, if this is a copy; otherwise nil. Only masters make copies.
    pub copy_of: JobId,
    /// For a copy: either the account whose node runs it (packed as in the ledger), or the copy's number, starting at
    /// 1.
    pub copy_for: u64,
    /// Set if the job is a reserved container. Only masters make such jobs.
    pub service: Option<Service>,
    pub signal: Option<EarlySignal>,
    /// Time from SIGTERM to SIGKILL, in milliseconds. A worker may allow less.
    pub grace_ms: u64,
}

/// The default of [`JobSpec::grace_ms`].
pub const GRACE_MS_DEFAULT: u64 = 30_000;

impl Default for JobSpec {
    fn default() -> Self {
        Self {
            name: Vec::new(),
            arguments: Vec::new(),
            environment: Vec::new(),
            chunk_environment: Vec::new(),
            replace: Vec::new(),
            cwd: Vec::new(),
            stdout: Vec::new(),
            stderr: Vec::new(),
            submit_dir: Vec::new(),
            array: ArraySpec::plain(1),
            entries: Vec::new(),
            inputs: Vec::new(),
            stdin_input: None,
            program_input: None,
            outputs: Vec::new(),
            cpus_milli: 1000,
            memory: 0,
            priority: 0,
            time_limit_ms: 0,
            retries: 0,
            retry_on: Cause::Exit.bit() | Cause::Signal.bit() | Cause::Oom.bit() | Cause::Timeout.bit(),
            retry_exit_codes: Vec::new(),
            crash_limit: 3,
            max_fails: None,
            output_size_max: 0,
            prefetch: false,
            no_sandbox: false,
            host_tmp: false,
            is_noop: false,
            researcher: 0,
            payer: 0,
            image_input: None,
            save_every_ms: 0,
            keep: Keep::All,
            uses: Vec::new(),
            after: Vec::new(),
            is_held: false,
            begin_at: WallTime(0),
            retry_wait_ms: 0,
            results: Vec::new(),
            redundancy: 0,
            copy_of: JobId::NIL,
            copy_for: 0,
            service: None,
            signal: None,
            grace_ms: GRACE_MS_DEFAULT,
        }
    }
}

/// Version of the layout, the first byte of a spec.
const VERSION: u8 = 1;

encode_fields! {
    JobSpec: name, arguments, environment, cwd, submit_dir, array, entries, inputs, stdin_input, program_input, outputs,
        cpus_milli, memory, priority, time_limit_ms, retries, retry_on, retry_exit_codes, crash_limit, max_fails,
        output_size_max, ..Self::default();
}

impl JobSpec {
    fn encode(&self, to: &mut Writer) {
        self.put(to.raw(&[VERSION]));
        [self.prefetch, self.is_noop, self.no_sandbox, self.host_tmp].put(to);
        (self.researcher, self.image_input).put(to);
        (&self.replace[..], (&self.stdout[..], &self.stderr[..])).put(to);
        (self.save_every_ms, self.keep).put(to);
        self.uses.put(to);
        self.after.put(to);
        (self.is_held, (self.begin_at, self.retry_wait_ms)).put(to);
        self.results.put(to);
        self.payer.put(to);
        (self.redundancy, (self.copy_of, self.copy_for)).put(to);
        self.service.is_some().put(to);
        self.service.iter().for_each(|service| service.put(to));
        self.chunk_environment.put(to);
        if self.signal.is_some() || self.grace_ms != GRACE_MS_DEFAULT {
            self.signal.unwrap_or(EarlySignal { number: 0, before_ms: 0, is_for_children: false }).put(to);
            self.grace_ms.put(to);
        }
    }

    /// The settings that can be changed later, as they were submitted.
    pub fn control(&self) -> JobControl {
        let Self { is_held, priority, begin_at, time_limit_ms, memory, .. } = *self;
        JobControl { is_held, priority, running_max: self.array.running_max, begin_at, time_limit_ms, memory }
    }

    /// True if the job asks for more access to the worker's file system than the default sandbox gives.
    pub fn uses_machine(&self) -> bool {
        self.no_sandbox || self.host_tmp || [&self.cwd, &self.stdout, &self.stderr].iter().any(|path| !path.is_empty())
    }

    /// Reads a spec. Fields of newer versions at the end are skipped. Empty bytes are a spec with all defaults.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let from = &mut Reader::new(bytes);
        if from.raw(1)?[0] != VERSION {
            return Err(DecodeError::Body { what: "unknown version of the job spec" });
        }
        let mut spec = Self::take(from)?;
        // The spec of an older client may end before any of the following groups of fields.
        if !from.is_empty() {
            [spec.prefetch, spec.is_noop, spec.no_sandbox, spec.host_tmp] = Encoding::take(from)?;
        }
        if !from.is_empty() {
            (spec.researcher, spec.image_input) = Encoding::take(from)?;
        }
        if !from.is_empty() {
            (spec.replace, (spec.stdout, spec.stderr)) = Encoding::take(from)?;
        }
        if !from.is_empty() {
            (spec.save_every_ms, (spec.keep, spec.uses)) = Encoding::take(from)?;
        }
        if !from.is_empty() {
            (spec.after, (spec.is_held, (spec.begin_at, spec.retry_wait_ms))) = Encoding::take(from)?;
        }
        if !from.is_empty() {
            spec.results = Encoding::take(from)?;
        }
        if !from.is_empty() {
            spec.payer = Encoding::take(from)?;
        }
        if !from.is_empty() {
            (spec.redundancy, (spec.copy_of, spec.copy_for)) = Encoding::take(from)?;
        }
        if !from.is_empty() && bool::take(from)? {
            spec.service = Some(Encoding::take(from)?);
        }
        if !from.is_empty() {
            spec.chunk_environment = Encoding::take(from)?;
        }
        if !from.is_empty() {
            spec.signal = Some(Encoding::take(from)?).filter(|signal: &EarlySignal| signal.number != 0);
        }
        if !from.is_empty() {
            spec.grace_ms = Encoding::take(from)?;
        }
        Ok(spec)
    }
}

impl Encoding<'_> for Input {
    fn put(&self, to: &mut Writer) {
        to.plain(&self.hash).varint(self.file_length);
        [self.executable, self.piece.is_some(), self.is_tree].put(to);
        if let Some(piece) = &self.piece {
            piece.put(to);
        }
        to.string(&self.path);
    }

    fn take(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (hash, file_length) = Encoding::take(from)?;
        let [executable, has_piece, is_tree] = Encoding::take(from)?;
        let piece = if has_piece { Some(Encoding::take(from)?) } else { None };
        Ok(Self { hash, file_length, piece, path: Encoding::take(from)?, executable, is_tree })
    }
}

impl Encoding<'_> for ArraySpec {
    fn put(&self, to: &mut Writer) {
        to.varint(self.parts.len() as u64);
        for (first, last, step) in &self.parts {
            to.varint(*first).varint(last - first).varint(*step);
        }
        to.varint(self.running_max.into());
    }

    fn take(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let wrong = DecodeError::Body { what: "malformed array" };
        let count = from.varint()?;
        let mut parts = Vec::new();
        let mut chunks = 0u128;
        for _ in 0..count {
            let (first, span, step) = (from.varint()?, from.varint()?, from.varint()?);
            let last = first.checked_add(span).ok_or(wrong)?;
            chunks += u128::from(span.checked_div(step).ok_or(wrong)?) + 1;
            parts.push((first, last, step));
        }
        if chunks > u128::from(crate::limit::CHUNKS_MAX) {
            return Err(wrong);
        }
        Ok(Self { parts, running_max: from.varint32()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_body_round_trips() {
        let spec = JobSpec {
            name: b"count".to_vec(),
            arguments: vec![b"sh".to_vec(), b"-c".to_vec(), b"a\nb \xff".to_vec()],
            environment: vec![(b"K".to_vec(), b"V=1".to_vec())],
            array: ArraySpec::parse("1-10:3%2").unwrap(),
            inputs: vec![Input {
                hash: Hash([3; 32]),
                file_length: 9,
                piece: Some((1, 2)),
                path: b"in put".to_vec(),
                executable: true,
                is_tree: true,
            }],
            stdin_input: Some(0),
            priority: -5,
            max_fails: Some(0),
            prefetch: true,
            is_noop: true,
            researcher: u64::MAX,
            image_input: Some(0),
            replace: b"{}".to_vec(),
            stderr: b"/logs/%{CHUNK}".to_vec(),
            host_tmp: true,
            save_every_ms: 600_000,
            signal: Some(EarlySignal { number: 10, before_ms: 60_000, is_for_children: true }),
            keep: Keep::Streams,
            grace_ms: 0,
            uses: vec![JobId([4; 16])],
            after: vec![Dependency { kind: DependencyKind::Each, job: JobId([5; 16]) }],
            is_held: true,
            begin_at: WallTime(9),
            retry_wait_ms: 1_000,
            results: vec![ResultInput {
                job: JobId([4; 16]),
                is_same_chunk: true,
                path: b"a/b".to_vec(),
                to: b"b".to_vec(),
            }],
            chunk_environment: vec![(b"A".to_vec(), b"%{CHUNK}".to_vec())],
            service: Some(Service {
                reservation: 7,
                workload: 2,
                port: 31_000,
                until: WallTime(5),
                volumes: vec![Volume { workload: 1, size: 9, path: b"/data".to_vec() }],
            }),
            ..JobSpec::default()
        };
        let inputs = [FileId([7; 16])];
        let body = JobBody::encode(b"#!/bin/sh\n", &inputs, &spec);
        let parts = JobBody::decode(&body, 10, 1).unwrap();
        assert_eq!((parts.program, parts.inputs), (&b"#!/bin/sh\n"[..], &inputs[..]));
        assert_eq!(JobSpec::decode(parts.spec).unwrap(), spec);
    }

    #[test]
    fn a_spec_of_an_older_client_gets_defaults() {
        let mut to = Writer::new();
        JobSpec::default().encode(&mut to);
        // Each length cuts off one more group of fields, as in the spec of an older client.
        for length in [1, 2, 20, 21, 22, 26, 29, 32, 34, 35] {
            let older = &to.bytes[..to.bytes.len() - length];
            assert_eq!(JobSpec::decode(older).unwrap(), JobSpec::default());
        }
    }

    #[test]
    fn a_body_without_a_spec_is_one_chunk() {
        let body = JobBody::decode(b"prog", 4, 0).unwrap();
        assert_eq!(JobSpec::decode(body.spec).unwrap(), JobSpec::default());
        assert!(JobBody::decode(b"prog", u64::MAX, 0).is_err());
        assert!(JobBody::decode(b"prog", 0, u64::MAX).is_err());
    }
}
