//! The rules for jobs. Clients check them before they send a job; masters check every submit.

use super::Requirements;
use super::{
    CHUNK_FILES_PATH, FactorRows, Input, JobBody, JobSpec, PlaceholderError, ROOT_PATH, TableFactor,
};
use crate::array::Repetition;
use crate::gang::MEMBERS_MAX;
use crate::resources::{WHOLE, check_word, thousandths_text};
use crate::stream::ClientStdin;
use crate::tree::check_name;
use crate::{JobId, bytes_text, limit, secret};

/// A rule that a job breaks, with the invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("the array is empty: a job has at least one chunk")]
    NoChunks,
    #[error("the array has {listed} chunks, but the request has {chunk_count}")]
    CountDiffers { listed: u64, chunk_count: u32 },
    #[error("the array {0}")]
    Repetition(#[from] Repetition),
    #[error("invalid table: {0}")]
    Table(String),
    #[error("the table has rows 1 to {rows}, but the array has chunk {number}")]
    NoSuchRow { number: u64, rows: u64 },
    #[error("{0}")]
    Project(String),
    #[error("the input '{path}' is missing, or of the wrong kind")]
    ReservedInput { path: String },
    #[error("no command given")]
    NoCommand,
    #[error("{what} '{value}' contains a NUL byte")]
    Nul { what: &'static str, value: String },
    #[error("{what}: {size} bytes exceed the limit of {max}")]
    TooLarge {
        what: &'static str,
        size: usize,
        max: usize,
    },
    #[error("{what} is {amount}, but must be at least {min}")]
    TooSmall {
        what: &'static str,
        amount: u64,
        min: u64,
    },
    #[error("invalid input '{value}': {why}")]
    Name { value: String, why: &'static str },
    #[error("the path '{path}' is taken by another input")]
    InputTwice { path: String },
    #[error(
        "{inputs} inputs exceed the limit of {}: submit a directory instead",
        limit::INPUTS_MAX
    )]
    TooManyInputs { inputs: usize },
    #[error("the spec has {inputs} inputs, but the body has {uuids}")]
    InputsDiffer { inputs: usize, uuids: usize },
    #[error("{what} refers to input {position}, but there are only {inputs}")]
    NoSuchInput {
        what: &'static str,
        position: u32,
        inputs: usize,
    },
    #[error("the piece {offset}+{length} exceeds the input of {file_length} bytes")]
    PieceBeyondFile {
        offset: u64,
        length: u64,
        file_length: u64,
    },
    #[error("input '{path}' is a directory: it cannot be {what}, and has no pieces")]
    TreeMisused { path: String, what: &'static str },
    #[error("environment name '{value}' is empty or contains '='")]
    EnvironmentName { value: String },
    #[error("{0}")]
    Placeholder(#[from] PlaceholderError),
    #[error(
        "the results of job {job} are an input, but that job is missing from the spec's list of used jobs"
    )]
    NotUsed { job: JobId },
    #[error("a chunk needs more than 0 cpus")]
    NoCpu,
    #[error("--nodes is {members}, but must be from 1 to {MEMBERS_MAX}")]
    Members { members: u32 },
    #[error("{0}")]
    Requirement(String),
    /// Options that cannot be used together.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Secret(String),
    #[error("{0}")]
    Tag(String),
    #[error("{umask:o} is not a umask from 0 to 777")]
    Umask { umask: u32 },
    #[error("{number} is not a signal from 1 to 31")]
    Signal { number: u8 },
    #[error("a program in a container image cannot get a signal before its time limit")]
    SignalInImage,
    #[error(
        "--preemptible starts a stopped chunk again, which --crash-limit 0 forbids: omit one of the two"
    )]
    PreemptibleOnce,
    #[error(
        "--preemptible runs a job after all others, but --urgent runs it first: omit one of the two"
    )]
    PreemptibleUrgent,
}

impl JobSpec {
    /// Checks the job in a `submit_job` with this body and number of chunks.
    pub fn check(&self, body: &JobBody<'_>, chunk_count: u32) -> Result<(), SpecError> {
        self.check_chunks(chunk_count)?;
        if self.limits.cpus_milli == 0 && !self.is_self_test(body) {
            return Err(SpecError::NoCpu);
        }

        self.check_members()?;
        self.check_command(body)?;
        self.check_inputs(body)?;
        self.check_project()?;

        match self.limits.signal.map(|signal| signal.number) {
            Some(number @ (0 | 32..)) => return Err(SpecError::Signal { number }),
            Some(_) if self.inputs.image.is_some() => return Err(SpecError::SignalInImage),
            Some(_) | None => {}
        }

        if self.requirements.is_preemptible && self.retry.crash_limit == 0 {
            return Err(SpecError::PreemptibleOnce);
        }
        if self.requirements.is_preemptible && self.start.is_urgent {
            return Err(SpecError::PreemptibleUrgent);
        }

        self.check_amounts()?;
        self.requirements.check().map_err(SpecError::Requirement)?;
        self.check_cache()
            .and_then(|()| self.check_transfer())
            .map_err(SpecError::Conflict)?;
        self.check_secrets().map_err(SpecError::Secret)?;
        self.check_tags().map_err(SpecError::Tag)?;
        self.check_host()?;

        for path in self.command.submit_dir.iter().chain(&self.outputs.patterns) {
            no_nul("path", path)?;
        }
        for pattern in [
            &self.host.cwd,
            &self.host.stdin,
            &self.host.stdout,
            &self.host.stderr,
        ]
        .into_iter()
        .flatten()
        {
            no_nul("path", pattern)?;
        }

        let names = self.template_names().without_replace();
        for template in self.templates() {
            names.check(template)?;
        }
        for input in &self.project.chunk_inputs {
            names.check_for_client(&input.path)?;
            names.check_for_client(input.to.as_deref().unwrap_or_default())?;
        }

        check_size("the job's name", self.name.len(), limit::NAME_SIZE_MAX)?;
        no_nul("name", &self.name)
    }

    fn check_members(&self) -> Result<(), SpecError> {
        let is_on_each = self.command.is_on_each;
        let Some(members) = self.requirements.members else {
            if is_on_each {
                return Err(SpecError::Conflict("--on-each needs --nodes".into()));
            }
            return Ok(());
        };
        if !(1..=MEMBERS_MAX).contains(&members) {
            return Err(SpecError::Members { members });
        }

        let client_stdin = self.inputs.client_stdin;
        let has_terminal = matches!(client_stdin, ClientStdin::Terminal(_));
        let conflicts = [
            (self.inputs.image.is_some(), "--image"),
            (self.payment.is_some(), "a fund that pays for the job"),
            (self.redundancy.is_some(), "--redundancy"),
            (self.cache.is_some(), "--cache"),
            (
                self.outputs.save_every_ms.is_some(),
                "--save-every: keep checkpoints in a shared --cwd",
            ),
            (is_on_each && has_terminal, "both --on-each and --pty"),
            (client_stdin == ClientStdin::Socket, "an executor"),
            (self.command.is_noop, "--noop"),
            (self.is_transfer(), "a transfer"),
        ];
        match conflicts.into_iter().find(|(applies, _)| *applies) {
            Some((_, other)) => Err(SpecError::Conflict(format!(
                "--nodes cannot be used with {other}"
            ))),
            None => Ok(()),
        }
    }

    fn check_tags(&self) -> Result<(), String> {
        let size: usize = self
            .tags
            .iter()
            .map(|(key, value)| key.len() + value.len() + 2)
            .sum();
        if size > limit::TAGS_SIZE_MAX {
            return Err(format!(
                "the job's tags have {size} bytes, the limit is {}",
                limit::TAGS_SIZE_MAX
            ));
        }
        match self.tags.iter().find(|(key, value)| {
            key.is_empty() || key.contains(['=', '\0']) || value.contains('\0')
        }) {
            Some((key, _)) => Err(format!("'{key}' is not a tag such as run=first")),
            None => Ok(()),
        }
    }

    fn check_host(&self) -> Result<(), SpecError> {
        let host = &self.host;
        if let Some(umask) = host.umask.filter(|umask| *umask > 0o777) {
            return Err(SpecError::Umask { umask });
        }

        let has_stdin = host.stdin.is_some();
        let has_image = self.inputs.image.is_some();
        let client_stdin = self.inputs.client_stdin;
        let has_terminal = matches!(client_stdin, ClientStdin::Terminal(_));
        let conflicts = [
            (
                has_stdin && self.has_stored_stdin(),
                "--host-stdin cannot be used with --stdin",
            ),
            (
                client_stdin != ClientStdin::Unused && self.has_stdin_file(),
                "--stdin and --host-stdin cannot be used with --pty, or with input from the client",
            ),
            (
                has_terminal && (host.stdout.is_some() || host.stderr.is_some()),
                "--pty cannot be used with --stdout or --stderr",
            ),
            (
                has_terminal && self.cache.is_some(),
                "--pty cannot be used with --cache",
            ),
            (
                client_stdin.is_streamed() && self.redundancy.is_some(),
                "--redundancy cannot be used with --pty, or with input from the client",
            ),
            (
                has_stdin && self.cache.is_some(),
                "--host-stdin cannot be used with --cache: use --stdin",
            ),
            (
                has_stdin && has_image,
                "--host-stdin cannot be used with --image: use --stdin",
            ),
            (
                host.umask.is_some() && has_image,
                "--umask cannot be used with --image",
            ),
            (
                host.truncates && host.stdout.is_none() && host.stderr.is_none(),
                "--truncate needs --stdout or --stderr",
            ),
        ];

        match conflicts.into_iter().find(|(applies, _)| *applies) {
            Some((_, conflict)) => Err(SpecError::Conflict(conflict.into())),
            None => Ok(()),
        }
    }

    fn check_secrets(&self) -> Result<(), String> {
        let secrets = &self.command.secrets;
        let count = self.command.needed_secrets().count();
        if count > secret::NAMED_MAX {
            return Err(format!(
                "the job names {count} secrets, the limit is {}",
                secret::NAMED_MAX
            ));
        }
        let is_set = |name: &&String| {
            [&self.command.environment, &self.command.chunk_environment]
                .iter()
                .any(|it| it.contains_key(name.as_bytes()))
        };
        if let Some(name) = secrets.iter().find(is_set) {
            return Err(format!(
                "{name} is both a secret and an environment variable of the job. Remove one of them"
            ));
        }
        secrets
            .iter()
            .try_for_each(|name| secret::check_variable_name(name))
    }

    fn check_amounts(&self) -> Result<(), SpecError> {
        let amounts = [
            ("the memory", self.limits.memory, 1),
            ("the time limit", self.limits.time_limit_ms, 1),
            ("the interval of saves", self.outputs.save_every_ms, 1),
            ("the redundancy", self.redundancy.map(u64::from), 2),
        ];
        for (what, amount, min) in amounts {
            if let Some(amount) = amount.filter(|amount| *amount < min) {
                return Err(SpecError::TooSmall { what, amount, min });
            }
        }
        Ok(())
    }

    fn check_chunks(&self, chunk_count: u32) -> Result<(), SpecError> {
        if chunk_count == 0 {
            return Err(SpecError::NoChunks);
        }
        let listed = self.array.count();
        if listed != u64::from(chunk_count) {
            return Err(SpecError::CountDiffers {
                listed,
                chunk_count,
            });
        }
        self.array.check_distinct()?;
        self.check_table()
    }

    fn check_table(&self) -> Result<(), SpecError> {
        if self.table.is_empty() {
            return Ok(());
        }
        self.table.check().map_err(SpecError::Table)?;
        self.table.check_array(&self.array)?;
        for (position, factor) in self.table.factors.iter().enumerate() {
            if matches!(factor.rows, FactorRows::Stored(_)) {
                self.check_reserved(&TableFactor::input_path(position), false)?;
            }
        }
        Ok(())
    }

    fn check_project(&self) -> Result<(), SpecError> {
        let project = &self.project;
        project.check().map_err(SpecError::Project)?;
        if !project.mounts.is_empty() && self.inputs.image.is_some() {
            return Err(SpecError::Project(
                "an image cannot show software or files at their absolute paths".into(),
            ));
        }
        if project.project_dir.is_some() && self.host.cwd.is_some() {
            return Err(SpecError::Project(
                "the job has both a project directory and a working directory on the worker's machine".into(),
            ));
        }
        if project.workspace.is_some() && (self.payment.is_some() || self.redundancy.is_some()) {
            return Err(SpecError::Project(
                "a paid or redundant job cannot have a workspace: it gets only its inputs".into(),
            ));
        }
        if project.workspace.is_none() && !project.chunk_inputs.is_empty() && !self.has_objects() {
            self.check_reserved(CHUNK_FILES_PATH, true)?;
        }
        project
            .program
            .iter()
            .try_for_each(|path| no_nul("path", path))
    }

    /// Checks that a whole stored file is the input at `path`.
    pub(super) fn check_reserved(&self, path: &[u8], is_tree: bool) -> Result<(), SpecError> {
        match self
            .input_at(path)
            .map(|position| &self.inputs.files[position])
        {
            Some(input) if input.is_tree == is_tree && input.piece.is_none() => Ok(()),
            Some(_) | None => Err(SpecError::ReservedInput {
                path: bytes_text(path),
            }),
        }
    }

    fn check_command(&self, body: &JobBody<'_>) -> Result<(), SpecError> {
        if body.program.is_empty()
            && self.inputs.program.is_none()
            // An image has a default command.
            && self.inputs.image.is_none()
            && self.command.arguments.first().is_none_or(|name| name.is_empty())
        {
            return Err(SpecError::NoCommand);
        }
        check_size("the program", body.program.len(), limit::PROGRAM_SIZE_MAX)?;

        let mut size = 0usize;
        for argument in &self.command.arguments {
            no_nul("argument", argument)?;
            size = size.saturating_add(argument.len() + 1);
        }
        for (key, value) in self
            .command
            .environment
            .iter()
            .chain(&self.command.chunk_environment)
        {
            if key.is_empty() || key.contains(&b'=') {
                return Err(SpecError::EnvironmentName {
                    value: bytes_text(key),
                });
            }
            no_nul("environment variable", key)?;
            no_nul("environment value", value)?;
            size = size.saturating_add(key.len() + value.len() + 2);
        }

        check_size("arguments and environment", size, limit::ARGUMENTS_SIZE_MAX)
    }

    fn check_inputs(&self, body: &JobBody<'_>) -> Result<(), SpecError> {
        if self.inputs.files.len() != body.inputs.len() {
            return Err(SpecError::InputsDiffer {
                inputs: self.inputs.files.len(),
                uuids: body.inputs.len(),
            });
        }
        let count = self.inputs.files.len() + self.inputs.results.len();
        if count > limit::INPUTS_MAX {
            return Err(SpecError::TooManyInputs { inputs: count });
        }

        let mut paths: Vec<&[u8]> = Vec::new();
        for input in &self.inputs.files {
            check_input(input)?;
            paths.push(&input.path);
        }

        let names = self.template_names();
        let mut fixed = Vec::new();
        for results in &self.inputs.results {
            results.check(self)?;
            fixed.extend(results.fixed_path(&names));
        }
        paths.extend(fixed.iter().map(Vec::as_slice));
        check_distinct_paths(paths)?;

        self.check_special_inputs()
    }

    /// Checks that the standard input, the program and the image are files among the inputs.
    fn check_special_inputs(&self) -> Result<(), SpecError> {
        let used = [
            ("standard input", self.inputs.stdin),
            ("the program", self.inputs.program),
            ("the container image", self.inputs.image),
        ];

        for (what, position) in used {
            let Some(position) = position else { continue };
            match self.inputs.files.get(position as usize) {
                None => {
                    return Err(SpecError::NoSuchInput {
                        what,
                        position,
                        inputs: self.inputs.files.len(),
                    });
                }
                Some(input) if input.is_tree => {
                    return Err(SpecError::TreeMisused {
                        path: bytes_text(&input.path),
                        what,
                    });
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

fn check_input(input: &Input) -> Result<(), SpecError> {
    if !input.is_tree || !input.path.is_empty() {
        check_path(&input.path)?;
    }

    if let Some((offset, length)) = input.piece
        && offset
            .checked_add(length)
            .is_none_or(|end| end > input.file_length)
    {
        return Err(SpecError::PieceBeyondFile {
            offset,
            length,
            file_length: input.file_length,
        });
    }

    if input.is_tree && (input.piece.is_some() || input.executable) {
        return Err(SpecError::TreeMisused {
            path: bytes_text(&input.path),
            what: "executable",
        });
    }
    Ok(())
}

/// Checks that no input is at or below the path of another.
pub fn check_distinct_paths(mut paths: Vec<&[u8]>) -> Result<(), SpecError> {
    paths.sort_by(|a, b| {
        a.split(|byte| *byte == b'/')
            .cmp(b.split(|byte| *byte == b'/'))
    });

    // Sorted by components, a path is next to the paths below it. A file and a directory cannot
    // have the same path.
    for pair in paths.windows(2) {
        // One mount may be nested in another, such as a venv inside its editable package.
        let is_mount = pair[0]
            .strip_prefix(ROOT_PATH)
            .is_some_and(|rest| rest.starts_with(b"/"));
        let is_nested = |rest: &[u8]| rest.is_empty() || rest.starts_with(b"/") && !is_mount;
        if pair[1].strip_prefix(pair[0]).is_some_and(is_nested) {
            return Err(SpecError::InputTwice {
                path: bytes_text(pair[1]),
            });
        }
    }
    Ok(())
}

impl Requirements {
    fn check(&self) -> Result<(), String> {
        if self.gpus_milli > WHOLE && !self.gpus_milli.is_multiple_of(WHOLE) {
            let gpus = thousandths_text(self.gpus_milli);
            return Err(format!(
                "a chunk cannot have {gpus} gpus: use a whole number, or a fraction below 1"
            ));
        }

        let names = self.nodes.len() + self.excluded_nodes.len();
        if self.named.len() + self.labels.len() > limit::LABELS_MAX
            || names > limit::NAMED_NODES_MAX
        {
            let labels = limit::LABELS_MAX;
            let nodes = limit::NAMED_NODES_MAX;
            return Err(format!(
                "a job can name at most {labels} resources and labels, and {nodes} nodes"
            ));
        }

        for (name, amount) in &self.named {
            check_word("the name of a resource", name)?;
            if *amount == 0 {
                return Err(format!(
                    "the amount of the resource '{name}' must be at least 1"
                ));
            }
        }

        for choice in self.labels.iter().flat_map(|rule| rule.split('|')) {
            choice
                .splitn(2, '=')
                .try_for_each(|word| check_word("part of a label", word))?;
        }

        let is_invalid = |name: &&String| name.is_empty() || name.len() > limit::NAME_SIZE_MAX;
        match self
            .nodes
            .iter()
            .chain(&self.excluded_nodes)
            .find(is_invalid)
        {
            Some(name) => Err(format!("'{name}' cannot be the name of a node")),
            None => Ok(()),
        }
    }
}

fn no_nul(what: &'static str, value: &[u8]) -> Result<(), SpecError> {
    if value.contains(&0) {
        Err(SpecError::Nul {
            what,
            value: bytes_text(value),
        })
    } else {
        Ok(())
    }
}

fn check_size(what: &'static str, size: usize, max: usize) -> Result<(), SpecError> {
    if size > max {
        Err(SpecError::TooLarge { what, size, max })
    } else {
        Ok(())
    }
}

/// Checks that `path` is relative and that its components are valid names.
pub fn check_path(path: &[u8]) -> Result<(), SpecError> {
    let fits = if path.len() > limit::PATH_SIZE_MAX {
        Err("it is longer than 4096 bytes")
    } else {
        Ok(())
    };
    fits.and_then(|()| path.split(|byte| *byte == b'/').try_for_each(check_name))
        .map_err(|why| SpecError::Name {
            value: bytes_text(path),
            why,
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{HostAccess, JobInputs};
    use crate::{ArraySpec, FileId};

    fn a_spec(words: &[&str]) -> JobSpec {
        JobSpec::of_command(words.iter().copied())
    }

    fn an_input(path: &str) -> Input {
        Input {
            file_length: 10,
            path: path.into(),
            ..Input::default()
        }
    }

    fn check(spec: &JobSpec, chunk_count: u32) -> Result<(), SpecError> {
        let inputs = vec![FileId([1; 16]); spec.inputs.files.len()];
        spec.check(
            &JobBody {
                program: b"",
                inputs: &inputs,
                spec: b"",
                additions: b"",
            },
            chunk_count,
        )
    }

    #[test]
    fn a_plain_command_is_accepted() {
        assert_eq!(
            check(&a_spec(&["curl", "-w", "%{http_code} {}"]), 1),
            Ok(())
        );
    }

    #[test]
    fn each_broken_rule_is_reported() {
        assert_eq!(check(&a_spec(&[]), 1), Err(SpecError::NoCommand));
        assert_eq!(check(&a_spec(&["x"]), 0), Err(SpecError::NoChunks));
        assert_eq!(
            check(&a_spec(&["x"]), 2),
            Err(SpecError::CountDiffers {
                listed: 1,
                chunk_count: 2
            })
        );

        let array = crate::ArraySpec {
            parts: vec![(1, 9, 2), (4, 6, 1)],
            running_max: None,
        };
        let twice = JobSpec {
            array,
            ..a_spec(&["x"])
        };
        assert_eq!(
            check(&twice, 8),
            Err(SpecError::Repetition(Repetition::Of(5)))
        );

        let wrong_path = JobSpec {
            host: HostAccess {
                stdout: Some(b"/{zg.no}".to_vec()),
                ..a_spec(&["x"]).host
            },
            ..a_spec(&["x"])
        };
        assert!(matches!(
            check(&wrong_path, 1),
            Err(SpecError::Placeholder(_))
        ));

        assert!(matches!(
            check(&a_spec(&["x\0"]), 1),
            Err(SpecError::Nul { .. })
        ));
        let large = "x".repeat(limit::ARGUMENTS_SIZE_MAX);
        assert!(matches!(
            check(&a_spec(&["x", &large]), 1),
            Err(SpecError::TooLarge { .. })
        ));

        let factor = TableFactor {
            columns: vec!["a".into()],
            rows: FactorRows::Values {
                values: vec![b"1-2".into()],
            },
        };
        let table = crate::job::JobTable {
            factors: vec![factor],
        };
        let array = JobSpec {
            array: ArraySpec::parse("1-3").unwrap(),
            table,
            ..a_spec(&["x"])
        };
        assert_eq!(
            check(&array, 3),
            Err(SpecError::NoSuchRow { number: 3, rows: 2 })
        );

        let mut covering = a_spec(&["x"]);
        covering.project.project_dir = Some(b"/etc".to_vec());
        assert!(matches!(check(&covering, 1), Err(SpecError::Project(_))));
    }

    #[test]
    fn inputs_have_distinct_relative_paths() {
        let with = |paths: &[&str]| JobSpec {
            inputs: JobInputs {
                files: paths.iter().map(|p| an_input(p)).collect(),
                ..a_spec(&["x"]).inputs
            },
            ..a_spec(&["x"])
        };
        assert_eq!(check(&with(&["a b", "d/e\n", "d/f", "ä"]), 1), Ok(()));
        for path in ["", "/a", "a//b", "../a", "a/.", "a\0", "a/"] {
            assert!(
                matches!(check(&with(&[path]), 1), Err(SpecError::Name { .. })),
                "{path:?}"
            );
        }

        assert!(matches!(
            check(&with(&["a", "a"]), 1),
            Err(SpecError::InputTwice { .. })
        ));
        assert!(matches!(
            check(&with(&["a", "a/b"]), 1),
            Err(SpecError::InputTwice { .. })
        ));

        let many: Vec<String> = (0..=limit::INPUTS_MAX)
            .map(|number| number.to_string())
            .collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(check(&with(&many[1..]), 1), Ok(()));
        assert_eq!(
            check(&with(&many), 1),
            Err(SpecError::TooManyInputs {
                inputs: limit::INPUTS_MAX + 1
            })
        );

        let mut piece = with(&["a"]);
        piece.inputs.files[0].piece = Some((5, u64::MAX));
        assert!(matches!(
            check(&piece, 1),
            Err(SpecError::PieceBeyondFile { .. })
        ));
    }

    #[test]
    fn a_directory_cannot_be_used_as_a_file() {
        let tree = Input {
            is_tree: true,
            ..an_input("d")
        };
        let plain = JobSpec {
            inputs: JobInputs {
                files: vec![tree.clone()],
                ..a_spec(&["x"]).inputs
            },
            ..a_spec(&["x"])
        };
        assert_eq!(check(&plain, 1), Ok(()));

        let wrong = [
            JobSpec {
                inputs: JobInputs {
                    stdin: Some(0),
                    ..plain.inputs.clone()
                },
                ..plain.clone()
            },
            JobSpec {
                inputs: JobInputs {
                    program: Some(0),
                    ..plain.inputs.clone()
                },
                ..plain.clone()
            },
            JobSpec {
                inputs: JobInputs {
                    files: vec![Input {
                        piece: Some((0, 1)),
                        ..tree.clone()
                    }],
                    ..a_spec(&["x"]).inputs
                },
                ..a_spec(&["x"])
            },
            JobSpec {
                inputs: JobInputs {
                    files: vec![Input {
                        executable: true,
                        ..tree
                    }],
                    ..a_spec(&["x"]).inputs
                },
                ..a_spec(&["x"])
            },
        ];

        for spec in wrong {
            assert!(
                matches!(check(&spec, 1), Err(SpecError::TreeMisused { .. })),
                "{:?}",
                check(&spec, 1)
            );
        }
    }
}
