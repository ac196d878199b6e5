//! Checks the spec of a job, subject by subject.

use wire::gang::MEMBERS_MAX;
use wire::job::{
    EARLIER_JOBS_MAX, FactorRows, Input, InputRole, JobBody, JobSpec, Requirements, ResultInput,
    ResultTable, TableFactor,
};
use wire::limit::WRITABLE_MAX;
use wire::path::{RelativePath, UserPath, check_path, is_plain_absolute};
use wire::resources::{WHOLE, check_word};
use wire::stream::ClientStdin;
use wire::{bytes_text, limit, secret};

use super::error::{SpecError, TableError};
use super::project::check_project;
use super::study::check_study;
use super::table::{check_array, check_table};
use crate::result_input::fixed_path;
use crate::secret::{check_variable_name, needed_secrets};
use crate::self_test::is_self_test;
use crate::template::{TemplateNames, templates};

/// Checks the job in a `submit_job` with this body and number of chunks.
pub fn check_spec(spec: &JobSpec, body: &JobBody<'_>, chunk_count: u32) -> Result<(), SpecError> {
    check_chunks(spec, chunk_count)?;
    if spec.limits.cpus_milli == 0 && !is_self_test(spec, body) {
        return Err(SpecError::NoCpu);
    }

    check_members(spec)?;
    check_command(spec, body)?;
    check_inputs(spec, body)?;
    check_files(spec)?;

    match spec.limits.signal.map(|signal| signal.number) {
        Some(number @ (0 | 32..)) => return Err(SpecError::Signal { number }),
        Some(_) if spec.inputs.image.is_some() => return Err(SpecError::SignalInImage),
        Some(_) | None => {}
    }

    if spec.requirements.is_preemptible && spec.retry.crash_limit == 0 {
        return Err(SpecError::PreemptibleOnce);
    }
    if spec.requirements.is_preemptible && spec.start.is_urgent {
        return Err(SpecError::PreemptibleUrgent);
    }
    if spec.outputs.checkpoint_ms.is_some() && spec.outputs.keep != wire::Keep::All {
        return Err(SpecError::Needs {
            option: "--checkpoint",
            other: "--keep all",
        });
    }

    check_amounts(spec)?;
    check_requirements(&spec.requirements)?;
    check_cache(spec)?;
    check_study(spec, chunk_count)?;
    check_transfer(spec)?;
    check_secrets(spec)?;
    check_tags(spec)?;
    check_host(spec)?;

    let submit_dir = spec.command.submit_dir.iter().map(UserPath::as_bytes);
    for path in submit_dir.chain(spec.outputs.patterns.iter().map(Vec::as_slice)) {
        no_nul("path", path)?;
    }
    for pattern in [
        &spec.host.cwd,
        &spec.host.stdin,
        &spec.host.stdout,
        &spec.host.stderr,
    ]
    .into_iter()
    .flatten()
    {
        no_nul("path", pattern)?;
    }

    let names = TemplateNames::of(spec).without_replace();
    for template in templates(spec) {
        names.check(template)?;
    }
    for input in &spec.project.chunk_inputs {
        names.check_for_client(&input.path)?;
        names.check_for_client(input.to.as_deref().unwrap_or_default())?;
    }

    check_size("the job's name", spec.name.len(), limit::NAME_SIZE_MAX)?;
    no_nul("name", &spec.name)
}

fn check_members(spec: &JobSpec) -> Result<(), SpecError> {
    let is_on_each = spec.command.is_on_each;
    let Some(members) = spec.requirements.members else {
        if is_on_each {
            return Err(SpecError::Needs {
                option: "--on-each",
                other: "--nodes",
            });
        }
        return Ok(());
    };
    if !(1..=MEMBERS_MAX).contains(&members) {
        return Err(SpecError::Members { members });
    }

    let client_stdin = spec.inputs.client_stdin;
    let has_terminal = matches!(client_stdin, ClientStdin::Terminal(_));
    let conflicts = [
        (spec.inputs.image.is_some(), "--image"),
        (spec.payment.is_some(), "a fund that pays for the job"),
        (spec.redundancy.is_some(), "--redundancy"),
        (spec.cache.is_some(), "--cache"),
        (
            spec.members_share_files() && (spec.project.is_copy || spec.host.no_sandbox),
            "--copy or --no-sandbox, unless --cwd names a shared directory",
        ),
        (spec.inputs.has_live_files, "the live files of a client"),
        (is_on_each && has_terminal, "both --on-each and --pty"),
        (client_stdin == ClientStdin::Socket, "an executor"),
        (spec.command.is_noop, "--noop"),
        (spec.is_transfer(), "a transfer"),
    ];
    match conflicts.into_iter().find(|(applies, _)| *applies) {
        Some((_, other)) => Err(SpecError::Conflict {
            option: "--nodes",
            other,
        }),
        None => Ok(()),
    }
}

fn check_tags(spec: &JobSpec) -> Result<(), SpecError> {
    let size: usize = spec
        .tags
        .iter()
        .map(|(key, value)| key.len() + value.len() + 2)
        .sum();
    if size > limit::TAGS_SIZE_MAX {
        return Err(SpecError::TagsTooLarge { size });
    }
    match spec
        .tags
        .iter()
        .find(|(key, value)| key.is_empty() || key.contains(['=', '\0']) || value.contains('\0'))
    {
        Some((key, _)) => Err(SpecError::Tag { key: key.clone() }),
        None => Ok(()),
    }
}

fn check_host(spec: &JobSpec) -> Result<(), SpecError> {
    let host = &spec.host;
    if let Some(umask) = host
        .umask
        .max(spec.command.inherited.umask)
        .filter(|umask| *umask > 0o777)
    {
        return Err(SpecError::Umask { umask });
    }

    let writable = host
        .writable
        .as_ref()
        .map_or(&[][..], |writable| &writable.paths);
    if writable.len() > WRITABLE_MAX {
        return Err(SpecError::TooManyWritable);
    }
    if let Some(path) = writable.iter().find(|path| !crate::can_be_covered(path)) {
        let path = path.to_string();
        return Err(SpecError::Writable { path });
    }

    let has_stdin = host.stdin.is_some();
    let has_image = spec.inputs.image.is_some();
    let client_stdin = spec.inputs.client_stdin;
    let has_terminal = matches!(client_stdin, ClientStdin::Terminal(_));
    let conflicts = [
        (
            has_stdin && spec.has_stored_stdin(),
            "--host-stdin",
            "--stdin",
        ),
        (
            client_stdin != ClientStdin::Unused && spec.has_stdin_file(),
            "--stdin and --host-stdin",
            "--pty, or with input from the client",
        ),
        (
            has_terminal && (host.stdout.is_some() || host.stderr.is_some()),
            "--pty",
            "--stdout or --stderr",
        ),
        (has_terminal && spec.cache.is_some(), "--pty", "--cache"),
        (
            spec.inputs.has_live_files && spec.cache.is_some(),
            "zg shell",
            "--cache: use zg run",
        ),
        (
            spec.inputs.has_live_files && !spec.outputs.patterns.is_empty(),
            "zg shell",
            "--output: its files are not results",
        ),
        (
            client_stdin.is_streamed() && spec.redundancy.is_some(),
            "--redundancy",
            "--pty, or with input from the client",
        ),
        (
            has_stdin && spec.cache.is_some(),
            "--host-stdin",
            "--cache: use --stdin",
        ),
        (
            has_stdin && has_image,
            "--host-stdin",
            "--image: use --stdin",
        ),
        (host.umask.is_some() && has_image, "--umask", "--image"),
        (
            host.stack_limit.is_some() && has_image,
            "stack_limit",
            "--image",
        ),
    ];

    if let Some((_, option, other)) = conflicts.into_iter().find(|(applies, ..)| *applies) {
        return Err(SpecError::Conflict { option, other });
    }

    if host.truncates && host.stdout.is_none() && host.stderr.is_none() {
        return Err(SpecError::Needs {
            option: "--truncate",
            other: "--stdout or --stderr",
        });
    }
    Ok(())
}

/// Returns the rule of `--cache` that the job breaks, if any.
fn check_cache(spec: &JobSpec) -> Result<(), SpecError> {
    let Some(cache) = &spec.cache else {
        return Ok(());
    };

    let mut inputs = cache.in_place_inputs.iter();
    if let Some(path) = inputs.find(|path| !is_plain_absolute(path)) {
        let path = bytes_text(path);
        return Err(SpecError::InPlaceInput { path });
    }

    let obstacles = [
        (
            spec.host.cwd.is_some(),
            "--cwd",
            "the files in that directory are not in the key",
        ),
        (
            spec.host.host_tmp,
            "--host-tmp",
            "the files in the worker's /tmp are not compared",
        ),
        (
            spec.host.stdout.is_some(),
            "--stdout",
            "a reused chunk would write nothing there",
        ),
        (
            spec.host.stderr.is_some(),
            "--stderr",
            "a reused chunk would write nothing there",
        ),
        (
            spec.redundancy.is_some(),
            "--redundancy",
            "each redundant run has to do the work itself",
        ),
        (
            spec.payment.is_some(),
            "a paid job",
            "only work that actually runs can be paid for",
        ),
    ];
    if let Some((_, other, why)) = obstacles.into_iter().find(|(applies, ..)| *applies) {
        return Err(SpecError::CacheConflict { other, why });
    }

    match cache.earlier.len() {
        count if count > EARLIER_JOBS_MAX => Err(SpecError::TooManyEarlierJobs { count }),
        _ => Ok(()),
    }
}

/// Returns the rule for transfers that the job breaks, if any.
fn check_transfer(spec: &JobSpec) -> Result<(), SpecError> {
    if !spec.is_transfer() {
        return Ok(());
    }

    let obstacles = [
        (spec.inputs.image.is_some(), "--image"),
        (spec.host.cwd.is_some(), "--cwd"),
        (spec.redundancy.is_some(), "--redundancy"),
        (spec.payment.is_some(), "a paid job"),
    ];
    match obstacles.into_iter().find(|(applies, _)| *applies) {
        Some((_, other)) => Err(SpecError::Conflict {
            option: "a transfer",
            other,
        }),
        None => Ok(()),
    }
}

fn check_secrets(spec: &JobSpec) -> Result<(), SpecError> {
    let secrets = &spec.command.secrets;
    let count = needed_secrets(&spec.command).count();
    if count > secret::NAMED_MAX {
        return Err(SpecError::TooManySecrets { count });
    }
    let is_set = |name: &&String| {
        [&spec.command.environment, &spec.command.chunk_environment]
            .iter()
            .any(|it| it.contains_key(name.as_bytes()))
    };
    if let Some(name) = secrets.iter().find(is_set) {
        return Err(SpecError::SecretIsVariable { name: name.clone() });
    }
    for name in secrets {
        check_variable_name(name)?;
    }
    Ok(())
}

fn check_amounts(spec: &JobSpec) -> Result<(), SpecError> {
    let amounts = [
        ("the memory", spec.limits.memory, 1),
        ("the time limit", spec.limits.time_limit_ms, 1),
        ("the interval of checkpoints", spec.outputs.checkpoint_ms, 1),
        ("the redundancy", spec.redundancy.map(u64::from), 2),
    ];
    for (what, amount, min) in amounts {
        if let Some(amount) = amount.filter(|amount| *amount < min) {
            return Err(SpecError::TooSmall { what, amount, min });
        }
    }
    Ok(())
}

fn check_chunks(spec: &JobSpec, chunk_count: u32) -> Result<(), SpecError> {
    if chunk_count == 0 {
        return Err(SpecError::NoChunks);
    }
    let listed = spec.array.count();
    if listed != u64::from(chunk_count) {
        return Err(SpecError::CountDiffers {
            listed,
            chunk_count,
        });
    }
    spec.array.check_distinct()?;
    check_rows(spec)
}

fn check_rows(spec: &JobSpec) -> Result<(), SpecError> {
    if spec.table.is_empty() {
        return Ok(());
    }
    check_table(&spec.table).map_err(SpecError::Table)?;
    check_array(&spec.table, &spec.array)?;
    for (position, factor) in spec.table.factors.iter().enumerate() {
        if matches!(factor.rows, FactorRows::Stored(_)) {
            check_reserved(spec, &TableFactor::input_path(position), false)?;
        }
    }
    Ok(())
}

fn check_files(spec: &JobSpec) -> Result<(), SpecError> {
    let project = &spec.project;
    check_project(spec)?;
    if project.workspace.is_none() && !project.chunk_inputs.is_empty() && !spec.has_objects() {
        check_reserved(spec, &InputRole::ChunkFiles.path(), true)?;
    }
    project
        .program
        .iter()
        .try_for_each(|path| no_nul("path", path))
}

/// Checks that a whole stored file is the input at `path`.
fn check_reserved(spec: &JobSpec, path: &RelativePath, is_tree: bool) -> Result<(), SpecError> {
    match spec
        .input_at(path)
        .map(|position| &spec.inputs.files[position])
    {
        Some(input) if input.is_tree == is_tree && input.piece.is_none() => Ok(()),
        Some(_) | None => Err(SpecError::ReservedInput {
            path: bytes_text(path.as_bytes()),
        }),
    }
}

fn check_command(spec: &JobSpec, body: &JobBody<'_>) -> Result<(), SpecError> {
    if body.program.is_empty()
        && spec.inputs.program.is_none()
        // An image has a default command.
        && spec.inputs.image.is_none()
        && spec.command.arguments.first().is_none_or(|name| name.is_empty())
    {
        return Err(SpecError::NoCommand);
    }
    check_size("the program", body.program.len(), limit::PROGRAM_SIZE_MAX)?;

    let mut size = 0usize;
    for argument in &spec.command.arguments {
        no_nul("argument", argument)?;
        size = size.saturating_add(argument.len() + 1);
    }
    for (key, value) in spec
        .command
        .environment
        .iter()
        .chain(&spec.command.chunk_environment)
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

fn check_inputs(spec: &JobSpec, body: &JobBody<'_>) -> Result<(), SpecError> {
    if spec.inputs.files.len() != body.inputs.len() {
        return Err(SpecError::InputsDiffer {
            inputs: spec.inputs.files.len(),
            uuids: body.inputs.len(),
        });
    }
    let count = spec.inputs.files.len() + spec.inputs.results.len();
    if count > limit::INPUTS_MAX {
        return Err(SpecError::TooManyInputs { inputs: count });
    }

    let mut paths: Vec<&[u8]> = Vec::new();
    for input in &spec.inputs.files {
        check_input(input)?;
        paths.push(input.path.as_bytes());
    }

    let names = TemplateNames::of(spec);
    let mut fixed = Vec::new();
    for results in &spec.inputs.results {
        check_result_input(results, spec)?;
        fixed.extend(fixed_path(results, &names));
    }
    paths.extend(fixed.iter().map(Vec::as_slice));
    check_distinct_paths(paths)?;

    check_special_inputs(spec)
}

/// Checks that the standard input, the program and the image are files among the inputs.
fn check_special_inputs(spec: &JobSpec) -> Result<(), SpecError> {
    let used = [
        ("standard input", spec.inputs.stdin),
        ("the program", spec.inputs.program),
        ("the container image", spec.inputs.image),
    ];

    for (what, position) in used {
        let Some(position) = position else { continue };
        match spec.inputs.files.get(position as usize) {
            None => {
                return Err(SpecError::NoSuchInput {
                    what,
                    position,
                    inputs: spec.inputs.files.len(),
                });
            }
            Some(input) if input.is_tree => {
                return Err(SpecError::TreeMisused {
                    path: input.path.to_string(),
                    what,
                });
            }
            Some(_) => {}
        }
    }
    Ok(())
}

fn check_requirements(requirements: &Requirements) -> Result<(), SpecError> {
    if requirements.gpus_milli > WHOLE && !requirements.gpus_milli.is_multiple_of(WHOLE) {
        return Err(SpecError::GpuFraction {
            gpus_milli: requirements.gpus_milli,
        });
    }

    let names = requirements.nodes.len() + requirements.excluded_nodes.len();
    if requirements.named.len() + requirements.labels.len() > limit::LABELS_MAX
        || names > limit::NAMED_NODES_MAX
    {
        return Err(SpecError::TooManyRequirements);
    }

    for (name, amount) in &requirements.named {
        check_word("the name of a resource", name)?;
        if *amount == 0 {
            return Err(SpecError::NoAmount { name: name.clone() });
        }
    }

    for choice in requirements.labels.iter().flat_map(|rule| rule.split('|')) {
        choice
            .splitn(2, '=')
            .try_for_each(|word| check_word("part of a label", word))?;
    }

    let is_invalid = |name: &&String| name.is_empty() || name.len() > limit::NAME_SIZE_MAX;
    match requirements
        .nodes
        .iter()
        .chain(&requirements.excluded_nodes)
        .find(is_invalid)
    {
        Some(name) => Err(SpecError::NodeName { name: name.clone() }),
        None => Ok(()),
    }
}

fn check_result_input(input: &ResultInput, spec: &JobSpec) -> Result<(), SpecError> {
    if !spec.inputs.uses.contains(&input.job) {
        return Err(SpecError::NotUsed { job: input.job });
    }

    let names = TemplateNames::of(spec).without_replace();
    for path in [&input.path, &input.to] {
        names.check(path)?;
        if !path.is_empty() {
            check_path(path.strip_suffix(b"/").unwrap_or(path))?;
        }
    }

    let Some(ResultTable { table, files, .. }) = &input.names else {
        return Ok(());
    };
    check_table(table).map_err(SpecError::Table)?;
    if ResultTable::stored_positions(table).count() != files.len() {
        return Err(SpecError::Table(TableError::NoFile));
    }
    files
        .iter()
        .try_for_each(|file| check_reserved(spec, &ResultTable::input_path(*file), false))
}

fn check_input(input: &Input) -> Result<(), SpecError> {
    if !input.is_tree || !input.path.is_empty() {
        check_path(input.path.as_bytes())?;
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
            path: input.path.to_string(),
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
        let is_mount = matches!(InputRole::of(pair[0]), InputRole::Mount(path) if path != "/");
        let is_nested = |rest: &[u8]| rest.is_empty() || rest.starts_with(b"/") && !is_mount;
        if pair[1].strip_prefix(pair[0]).is_some_and(is_nested) {
            return Err(SpecError::InputTwice {
                path: bytes_text(pair[1]),
            });
        }
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use wire::job::{HostAccess, JobInputs};
    use wire::{ArraySpec, FileId, Repetition};

    use super::*;
    use crate::self_test::self_test;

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
        check_spec(
            spec,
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

        let array = ArraySpec {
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
        let table = wire::job::JobTable {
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
        covering.project.project_dir = Some("/etc".into());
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
                matches!(check(&with(&[path]), 1), Err(SpecError::Name(_))),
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

    fn check_with_program(spec: &JobSpec, program: &[u8]) -> Result<(), SpecError> {
        let body = JobBody {
            program,
            inputs: &[FileId([1; 16])],
            ..JobBody::default()
        };
        check_spec(spec, &body, spec.array.count() as u32)
    }

    #[test]
    fn no_other_job_runs_without_cpus() {
        let self_test = self_test("w1");
        assert_eq!(check_with_program(&self_test, b""), Ok(()));
        assert_eq!(
            check_with_program(&self_test, b"#!/bin/sh"),
            Err(SpecError::NoCpu)
        );

        let changes: [fn(&mut JobSpec); 6] = [
            |spec| spec.command.arguments[2] = b"./mine".to_vec(),
            |spec| spec.command.environment = [(b"LD_PRELOAD".into(), b"./input".into())].into(),
            |spec| spec.inputs.files[0].piece = None,
            |spec| spec.array = ArraySpec::plain(2),
            |spec| spec.limits.time_limit_ms = None,
            |spec| spec.requirements.nodes.clear(),
        ];
        for change in changes {
            let mut spec = self_test.clone();
            change(&mut spec);
            assert_eq!(
                check_with_program(&spec, b""),
                Err(SpecError::NoCpu),
                "{spec:?}"
            );
        }
    }
}
