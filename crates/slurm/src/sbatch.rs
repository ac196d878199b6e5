//! `sbatch`: submits a script, whose `#SBATCH` lines are options.

use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use client::report::Failure;
use client::request::{ProgramBytes, Text};
use client::{Connection, JobRequest, Submitted};
use submit::local::script;
use submit::{Caller, draft};
use terminal::context::CommandResult;
use terminal::job::survive_outages;
use terminal::output::{eprint, print};
use wire::record::JobRecord;

use crate::Context;
use crate::options::{note_hints, parse, text};
use crate::request::{self, DefaultStreams, request};

const PROGRAM: &str = "sbatch";
const PREFIX: &str = "#SBATCH";
/// Environment variables that set options.
const VARIABLES: &[(&str, &str)] = &[
    ("SBATCH_ACCOUNT", "account"),
    ("SBATCH_ARRAY_INX", "array"),
    ("SBATCH_CLUSTERS", "clusters"),
    ("SBATCH_CONSTRAINT", "constraint"),
    ("SBATCH_CPUS_PER_GPU", "cpus-per-gpu"),
    ("SBATCH_ERROR", "error"),
    ("SBATCH_EXCLUSIVE", "exclusive"),
    ("SBATCH_EXPORT", "export"),
    ("SBATCH_GPUS", "gpus"),
    ("SBATCH_GPUS_PER_NODE", "gpus-per-node"),
    ("SBATCH_GPUS_PER_TASK", "gpus-per-task"),
    ("SBATCH_GRES", "gres"),
    ("SBATCH_INPUT", "input"),
    ("SBATCH_JOB_NAME", "job-name"),
    ("SBATCH_MEM_PER_CPU", "mem-per-cpu"),
    ("SBATCH_MEM_PER_GPU", "mem-per-gpu"),
    ("SBATCH_MEM_PER_NODE", "mem"),
    ("SBATCH_OPEN_MODE", "open-mode"),
    ("SBATCH_OUTPUT", "output"),
    ("SBATCH_PARTITION", "partition"),
    ("SBATCH_QOS", "qos"),
    ("SBATCH_RESERVATION", "reservation"),
    ("SBATCH_SIGNAL", "signal"),
    ("SBATCH_TIMELIMIT", "time"),
    ("SBATCH_WAIT", "wait"),
];
/// The name given to a script that is read from standard input.
const STDIN_NAME: &str = "sbatch";

/// A batch script and its arguments.
struct Script {
    path: PathBuf,
    content: Vec<u8>,
    arguments: Vec<OsString>,
}

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let script = read_script(&parse(PROGRAM, words.clone())?)?;
    let matches = all_options(context, &script, words)?;
    if matches.get_flag("pty") {
        return Err(Failure::usage("--pty is an option of srun"));
    }
    note_hints(PROGRAM, &matches);

    let name = script
        .path
        .file_name()
        .unwrap_or(STDIN_NAME.as_ref())
        .to_os_string();
    let mut connection = context.connect()?;
    let layout = request::fitting_layout(&mut connection, &matches)?;
    let mut request = request(
        &matches,
        &layout,
        &name.to_string_lossy(),
        &DefaultStreams::File,
    )?;
    request.env.push("ENVIRONMENT=BATCH".to_owned().into());

    request::resolve_dependencies(&mut connection, &mut request)?;
    let program = [OsString::from("./"), name].join("".as_ref());
    let command = [vec![program], script.arguments].concat();
    let command = command
        .iter()
        .map(request::escaped)
        .map(Text::from)
        .collect();
    let project = request::project(&mut connection, &matches)?;
    let request = JobRequest {
        command,
        project,
        program: Some(ProgramBytes(script.content)),
        ..request
    };
    let draft = draft::prepare(
        &mut connection,
        request,
        &Default::default(),
        Caller::Slurm,
        &context.zg.output,
    )?
    .graph
    .jobs
    .remove(0);

    if matches.get_flag("test-only") {
        connection.check_fit(std::slice::from_ref(&draft))?;
        eprint("sbatch: the job can run\n");
        return Ok(0);
    }

    let submitted = connection.submit(&draft)?;
    match (matches.get_flag("parsable"), matches.get_flag("quiet")) {
        (true, _) => print(&submitted.number.to_string()),
        (false, true) => {}
        (false, false) => print(&format!("Submitted batch job {}", submitted.number)),
    }
    if let Some(warning) = connection.budget_warning_for(submitted, std::slice::from_ref(&draft)) {
        eprint(&format!("sbatch: {warning}\n"));
    }

    if text(&matches, "wait").is_none() {
        Ok(0)
    } else {
        exit_code(context, &mut connection, &submitted)
    }
}

/// Reads the script from `--wrap`, a file or standard input, and checks its form.
fn read_script(matches: &ArgMatches) -> Result<Script, Failure> {
    let command: Vec<OsString> = matches
        .get_many("command")
        .into_iter()
        .flatten()
        .cloned()
        .collect();
    let (path, content, arguments) = match (text(matches, "wrap"), command.split_first()) {
        (Some(_), Some(_)) => {
            return Err(Failure::usage("--wrap cannot be combined with a script"));
        }
        (Some(line), None) => (
            PathBuf::from("wrap"),
            format!("#!/bin/sh\n# Made by sbatch --wrap.\n\n{line}\n").into_bytes(),
            &[][..],
        ),
        (None, Some((path, arguments))) => {
            let path = PathBuf::from(path);
            let content =
                std::fs::read(&path).map_err(|error| Failure::unreadable(&path, &error))?;
            (path, content, arguments)
        }
        (None, None) => {
            let mut content = Vec::new();
            let read = io::stdin().lock().read_to_end(&mut content);
            read.map_err(|error| Failure::unreadable(Path::new("-"), &error))?;
            (PathBuf::from(STDIN_NAME), content, &[][..])
        }
    };

    if !content.starts_with(b"#!") {
        let message = format!(
            "{} is not a batch script: it must start with #! and an interpreter",
            path.display()
        );
        return Err(Failure::usage(message).hint("E.g. #!/bin/sh"));
    }
    script::check_startable(&path, &content)?;
    Ok(Script {
        path,
        content,
        arguments: arguments.to_vec(),
    })
}

/// Parses the options of the script, of the environment, and of the command line `words`.
fn all_options(
    context: &Context,
    script: &Script,
    words: Vec<OsString>,
) -> Result<ArgMatches, Failure> {
    let Script { path, content, .. } = script;
    let variables = VARIABLES.iter().filter_map(|(name, option)| {
        let value = std::env::var(name).ok().filter(|value| !value.is_empty())?;
        Some(OsString::from(format!("--{option}={value}")))
    });
    script::warn_of_unread(PREFIX, path, &as_slurm_reads(content), &context.zg.output);
    let of_script = script::options(PREFIX, path, &as_slurm_reads(content))?;

    // All options after a positional argument would be mistaken for script arguments.
    if let Some(word) = parse(PROGRAM, of_script.clone())?.get_one::<OsString>("command") {
        let message = format!(
            "{}: '{}' in a {PREFIX} line is not an option",
            path.display(),
            word.display()
        );
        return Err(Failure::usage(message).hint("Put values with spaces in quotes"));
    }

    // Later options override earlier ones.
    let matches = parse(PROGRAM, [of_script, variables.collect(), words].concat())?;
    if let Some(prefix) = other_directives(content).filter(|_| !matches.get_flag("ignore-pbs")) {
        let message = format!(
            "{}: {prefix} lines are options for Slurm, but are not read here",
            path.display()
        );
        return Err(
            Failure::usage(message).hint("Write them as #SBATCH lines, or add --ignore-pbs")
        );
    }
    Ok(matches)
}

/// Rewrites the option lines for `script::options`. In Slurm, the prefix need not be followed by a
/// space, and a comment may begin inside an argument.
fn as_slurm_reads(content: &[u8]) -> Vec<u8> {
    let mut rewritten = Vec::new();
    for line in content.split_inclusive(|byte| *byte == b'\n') {
        let options = line
            .strip_prefix(PREFIX.as_bytes())
            .filter(|rest| matches!(rest, [b' ' | b'\t' | b'-', ..]));
        let Some(options) = options else {
            rewritten.extend(line);
            continue;
        };

        rewritten.extend(format!("{PREFIX} ").bytes());
        let mut quote = None;
        let mut is_escaped = false;
        for &byte in options {
            match byte {
                _ if is_escaped => {}
                b'#' if quote.is_none() => rewritten.push(b' '),
                b'"' | b'\'' if quote.is_none() => quote = Some(byte),
                _ if quote == Some(byte) => quote = None,
                _ => {}
            }
            is_escaped = !is_escaped && byte == b'\\';
            rewritten.push(byte);
        }
    }
    rewritten
}

/// The prefix of option lines for PBS or LSF, if the script has some.
fn other_directives(content: &[u8]) -> Option<&'static str> {
    let has = |prefix: &&str| {
        script::options(prefix, Path::new(""), content)
            .ok()
            .is_none_or(|words| !words.is_empty())
    };
    ["#PBS", "#BSUB"].into_iter().find(has)
}

/// Waits until a job has ended. Returns the highest exit code of its chunks.
fn exit_code(
    context: &Context,
    connection: &mut Connection,
    submitted: &Submitted,
) -> CommandResult {
    survive_outages(connection, &context.zg.output, submitted.number);
    let ended: JobRecord = connection.wait_job(submitted.job, None, |_, _| {})?;
    if ended.counts.finished == ended.counts.total() {
        return Ok(0);
    }

    let chunks = connection.chunks(submitted.job)?;
    let codes = chunks
        .iter()
        .filter_map(|chunk| chunk.result.as_ref()?.exit_code);
    Ok(codes.max().unwrap_or(0).max(1))
}
