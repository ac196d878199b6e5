//! `sbatch`: submits a script, whose `#SBATCH` lines are options.

use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use client::request::{ProgramBytes, Text};
use client::{Connection, JobRequest, Submitted};
use wire::record::JobRecord;

use super::super::context::{CommandResult, Context};
use super::super::draft::{self, Defaults};
use super::super::failure::Failure;
use super::super::output::{eprint, print};
use super::super::{script, wait};
use super::options::{parse, text};
use super::request::{DefaultStreams, request};

const PROGRAM: &str = "sbatch";
const PREFIX: &str = "#SBATCH";
/// Environment variables that set options.
const VARIABLES: [(&str, &str); 5] = [
    ("SBATCH_ARRAY_INX", "array"),
    ("SBATCH_EXPORT", "export"),
    ("SBATCH_JOB_NAME", "job-name"),
    ("SBATCH_MEM_PER_NODE", "mem"),
    ("SBATCH_TIMELIMIT", "time"),
];
/// The name given to a script that is read from standard input.
const STDIN_NAME: &str = "sbatch";

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let matches = parse(PROGRAM, words.clone())?;
    let command: Vec<OsString> = matches.get_many("command").into_iter().flatten().cloned().collect();
    let (path, content, arguments) = match (text(&matches, "wrap"), command.split_first()) {
        (Some(_), Some(_)) => return Err(Failure::usage("--wrap cannot be combined with a script")),
        (Some(line), None) => {
            (PathBuf::from("wrap"), format!("#!/bin/sh\n# Made by sbatch --wrap.\n\n{line}\n").into_bytes(), &[][..])
        }
        (None, Some((path, arguments))) => {
            let path = PathBuf::from(path);
            let content = std::fs::read(&path).map_err(|error| Failure::unreadable(&path, &error))?;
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
        let message = format!("{} is not a batch script: it must start with #! and an interpreter", path.display());
        return Err(Failure::usage(message).hint("E.g. #!/bin/sh"));
    }
    script::check_line_ends(&path, &content)?;
    let variables = VARIABLES.iter().filter_map(|(name, option)| {
        let value = std::env::var(name).ok().filter(|value| !value.is_empty())?;
        Some(OsString::from(format!("--{option}={value}")))
    });
    script::warn_of_unread(PREFIX, &path, &content);
    let of_script = script::options(PREFIX, &path, &content)?;
    // All options after such a word would be taken for its arguments.
    if let Some(word) = parse(PROGRAM, of_script.clone())?.get_one::<OsString>("command") {
        let message = format!("{}: '{}' in a {PREFIX} line is not an option", path.display(), word.display());
        return Err(Failure::usage(message).hint("Put values with spaces in quotes"));
    }
    // Later options override earlier ones.
    let matches = parse(PROGRAM, [of_script, variables.collect(), words].concat())?;
    let name = path.file_name().unwrap_or(STDIN_NAME.as_ref()).to_os_string();
    let request = request(&matches, &name.to_string_lossy(), &DefaultStreams::File)?;
    let mut connection = context.connect()?;
    let command = [&[[OsString::from("./"), name].join("".as_ref())], arguments].concat();
    let command = command.into_iter().map(Text::from).collect();
    let project = super::request::project(&mut connection, &matches)?;
    let request = JobRequest { command, project, program: Some(ProgramBytes(content)), ..request };
    let draft = draft::prepare(&mut connection, request, Defaults::Nothing, &context.output)?.graph.jobs.remove(0);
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
    if text(&matches, "wait").is_none() { Ok(0) } else { exit_code(context, &mut connection, &submitted) }
}

/// Waits until a job has ended. Returns the highest exit code of its chunks.
fn exit_code(context: &Context, connection: &mut Connection, submitted: &Submitted) -> CommandResult {
    wait::survive_restarts(connection, &context.output, submitted.number);
    let ended: JobRecord = connection
        .wait_job(submitted.job, None, |_, _| {})
        .map_err(|error| wait::wait_failure(error, submitted.number))?;
    if ended.counts.finished == ended.counts.total() {
        return Ok(0);
    }
    let chunks = connection.chunks(submitted.job)?;
    let codes = chunks.iter().filter_map(|chunk| chunk.result.as_ref()?.exit_code);
    Ok(codes.max().unwrap_or(0).max(1))
}
