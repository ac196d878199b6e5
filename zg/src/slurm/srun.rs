//! `srun`: inside a job, starts a command once for each task; outside, submits it and prints its output.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};

use clap::ArgMatches;
use wire::ErrorCode;

use super::super::context::{CommandResult, Context};
use super::super::failure::Failure;
use super::super::output::print;
use super::super::submit;
use super::options::{check_nodes, parse, text};
use super::request::{DefaultStreams, inherited, request, tasks};
use super::user_name;

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let matches = parse("srun", words)?;
    let command: Vec<OsString> = matches.get_many("command").into_iter().flatten().cloned().collect();
    let Some(program) = command.first() else {
        return Err(Failure::usage("no command given").hint("E.g. srun -n 4 hostname"));
    };
    if std::env::var_os("SLURM_JOB_ID").is_some() {
        return run_step(&matches, &command);
    }
    let mut request = request(&matches, &program.to_string_lossy(), &DefaultStreams::Kept)?;
    let tasks = tasks(&matches)?.unwrap_or(1);
    let command = match tasks {
        1 => command,
        _ => ["sh", "-c", TASKS, "srun", &tasks.to_string()].into_iter().map(OsString::from).chain(command).collect(),
    };
    request.command = command.into_iter().map(Into::into).collect();
    if text(&matches, "account").is_some() {
        request.project = super::request::project(&mut context.connect()?, &matches)?;
    }
    submit::run(context, request, matches.get_flag("label"))
}

/// A shell script that runs a command once for each task, in parallel, and exits with the highest exit code.
const TASKS: &str = r#"count=$1; shift; task=0; code=0
while [ $task -lt $count ]; do
  SLURM_PROCID=$task SLURM_LOCALID=$task "$@" &
  started="$started $!"; task=$((task + 1))
done
for process in $started; do wait $process; ended=$?; [ $ended -gt $code ] && code=$ended; done
exit $code"#;

/// Runs the command on this machine, within the resources of the job.
fn run_step(matches: &ArgMatches, command: &[OsString]) -> CommandResult {
    check_nodes(matches)?;
    let given = std::env::var("SLURM_NTASKS").ok().and_then(|tasks| tasks.parse().ok());
    let tasks = tasks(matches)?.or(given).unwrap_or(1);
    let step = |task: u32| -> Result<Command, Failure> {
        let mut step = Command::new(&command[0]);
        if let Some(export) = text(matches, "export").filter(|export| *export != "ALL") {
            let own =
                std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("SLURM") || name == "PATH");
            let own: Vec<_> = own.collect();
            step.env_clear().envs(own);
            for pair in inherited(export) {
                let pair = pair.to_string_lossy().into_owned();
                if let Some((name, value)) = pair.split_once('=') {
                    step.env(name, value);
                } else if let Some(value) = std::env::var_os(&pair) {
                    step.env(pair, value);
                }
            }
        }
        step.args(&command[1..]).env("SLURM_PROCID", task.to_string()).env("SLURM_LOCALID", task.to_string());
        step.env("SLURM_STEP_ID", "0")
            .env("SLURM_NTASKS", tasks.to_string())
            .env("SLURM_STEP_NUM_TASKS", tasks.to_string());
        if let Some(directory) = text(matches, "chdir") {
            step.current_dir(directory);
        }
        let open = |option: &str| -> Result<Option<File>, Failure> {
            let Some(path) = text(matches, option).map(|pattern| expand(pattern, task)) else { return Ok(None) };
            let file = File::options().append(true).create(true).open(&path);
            file.map(Some).map_err(|error| Failure::unwritable(path.as_ref(), &error))
        };
        let (output, error) = (open("output")?, open("error")?);
        if error.is_none()
            && let Some(output) = &output
        {
            step.stderr(output.try_clone().map_err(|error| Failure::new(ErrorCode::System, error.to_string()))?);
        }
        if let Some(file) = output {
            step.stdout(file);
        }
        if let Some(file) = error {
            step.stderr(file);
        }
        if let Some(path) = text(matches, "input").filter(|path| *path != "all") {
            let file = if path == "none" { Ok(Stdio::null()) } else { File::open(path).map(Stdio::from) };
            step.stdin(file.map_err(|error| Failure::unreadable(path.as_ref(), &error))?);
        }
        Ok(step)
    };
    let failed = |error: std::io::Error| {
        Failure::new(ErrorCode::System, format!("cannot run {}: {error}", command[0].display())).exit(127)
    };
    let has_label = matches.get_flag("label") && text(matches, "output").is_none();
    if tasks == 1 && !has_label {
        // The command takes the place of this process, so signals reach it.
        return Err(failed(step(0)?.exec()));
    }
    let mut printers = Vec::new();
    let mut started: Vec<Child> = Vec::new();
    for task in 0..tasks {
        let mut step = step(task)?;
        if has_label {
            step.stdout(Stdio::piped());
        }
        let mut child = step.spawn().map_err(failed)?;
        let lines = child.stdout.take().map(|output| BufReader::new(output).split(b'\n'));
        printers.extend(lines.map(|lines| {
            std::thread::spawn(move || {
                lines
                    .map_while(Result::ok)
                    .for_each(|line| print(&format!("{task}: {}", String::from_utf8_lossy(&line))));
            })
        }));
        started.push(child);
    }
    // A signal from `sbatch --signal` is meant for the tasks, and must not end `srun` itself.
    for signal in [libc::SIGUSR1, libc::SIGUSR2] {
        // SAFETY: no handler is installed.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
    let ended = started.iter_mut().map(|child| child.wait().map_err(failed));
    let codes: Vec<u8> = ended.map(|status| status.map(code_of)).collect::<Result<_, _>>()?;
    for printer in printers {
        let _ = printer.join();
    }
    Ok(codes.into_iter().max().unwrap_or(0))
}

fn code_of(status: ExitStatus) -> u8 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) as u8
}

/// Replaces the placeholders of a step's output file.
fn expand(pattern: &str, task: u32) -> String {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let id = variable("SLURM_JOB_ID");
    let job = std::env::var("SLURM_ARRAY_JOB_ID").unwrap_or_else(|_| id.clone());
    let mut path = String::new();
    let mut letters = pattern.chars();
    while let Some(letter) = letters.next() {
        if letter != '%' {
            path.push(letter);
            continue;
        }
        path += &match letters.next() {
            Some('j') => id.clone(),
            Some('J') => format!("{id}.0"),
            Some('A') => job.clone(),
            Some('a') => variable("SLURM_ARRAY_TASK_ID"),
            Some('t') => task.to_string(),
            Some('n' | 's') => "0".into(),
            Some('N') => variable("SLURMD_NODENAME"),
            Some('u') => user_name(),
            Some('x') => variable("SLURM_JOB_NAME"),
            other => other.map(String::from).unwrap_or_default(),
        };
    }
    path
}
