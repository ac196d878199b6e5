//! `srun`: inside a job, runs a step; outside, submits a job of one step and prints its output.

use std::ffi::OsString;
use std::path::Path;

use clap::ArgMatches;
use client::report::Failure;
use client::request::Signal;
use terminal::context::CommandResult;
use wire::SignalTarget;

use crate::layout::JobLayout;
use crate::options::{is_given, note_hints, parse, text};
use crate::request::{
    DefaultStreams, escaped, fitting_layout, project, request, resolve_dependencies,
};
use crate::{Context, TaskInput, own_path, step, task};

/// Options that only `sbatch` has.
const OF_SBATCH: [&str; 4] = ["array", "parsable", "test-only", "wrap"];
/// Options that are passed to the step of a submitted job. The step gets the other options from the
/// job's environment variables.
const OF_STEP: [&str; 6] = [
    "error",
    "input",
    "kill-on-bad-exit",
    "mpi",
    "open-mode",
    "output",
];

pub fn execute(context: &Context, words: Vec<OsString>) -> CommandResult {
    let matches = parse("srun", words)?;
    let command: Vec<OsString> = matches
        .get_many("command")
        .into_iter()
        .flatten()
        .cloned()
        .collect();
    if command.is_empty() {
        return Err(Failure::usage("no command given").hint("E.g. srun -n 4 hostname"));
    }
    if let Some(option) = OF_SBATCH
        .into_iter()
        .find(|option| is_given(&matches, option))
    {
        return Err(Failure::usage(format!("--{option} is an option of sbatch")));
    }
    // A login shell on a node of a real Slurm cluster has only `SLURM_JOB_ID`.
    if ["SLURM_JOB_ID", "ZG_JOB_ID"]
        .iter()
        .all(|name| std::env::var_os(name).is_some())
    {
        if matches.get_flag("pty") {
            return Err(Failure::usage("--pty cannot be used inside a job")
                .hint("For a terminal in a running job: zg job shell JOB"));
        }
        return step::run(&matches, &command);
    }
    submit_step(context, &matches, command)
}

fn submit_step(
    context: &Context,
    matches: &ArgMatches,
    mut command: Vec<OsString>,
) -> CommandResult {
    note_hints("srun", matches);
    let name = Path::new(&command[0])
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let mut layout = JobLayout::of(matches)?;
    if layout.can_grow() {
        layout = fitting_layout(&mut context.connect()?, matches)?;
    }
    let mut request = request(matches, &layout, &name, &DefaultStreams::Kept)?;

    // One plain task needs no `srun` on the worker.
    let is_plain = !matches.get_flag("label") && crate::mpi::is_requested(matches) != Some(true);
    if layout.tasks_per_node() == [1] && is_plain {
        command[0] = task::program(
            &command[0],
            Path::new(text(matches, "chdir").unwrap_or(".")),
        );
        request
            .env
            .extend(step::variables(0, &[1]).map(|(name, value)| format!("{name}={value}").into()));
        request
            .env
            .push("SLURM_STEP_NODELIST={zg.host}".to_owned().into());
        if request.gpus.is_some() {
            request
                .env
                .push("SLURM_STEP_GPUS={zg.gpus}".to_owned().into());
        }
        request.signal = request.signal.map(|Signal(signal)| {
            Signal(wire::job::EarlySignal {
                target: SignalTarget::All,
                ..signal
            })
        });
    } else if matches.get_flag("pty") {
        return Err(
            Failure::usage("--pty needs a single task, without --label and --mpi")
                .hint("For a shell with several CPUs: srun --pty -c N bash"),
        );
    } else {
        let mut inner = vec![
            own_path()
                .ok_or_else(|| Failure::usage("cannot find srun on PATH"))?
                .into_os_string(),
        ];
        for option in OF_STEP {
            inner.extend(text(matches, option).map(|value| format!("--{option}={value}").into()));
        }
        inner.extend(matches.get_flag("label").then(|| "--label".into()));
        inner.append(&mut command);
        command = inner;

        request.stdout = None;
        request.stderr = None;
        request.host_stdin = None;
        request.truncate = false;
    }

    request.command = command.iter().map(|word| escaped(word).into()).collect();
    let input = match text(matches, "input") {
        _ if matches.get_flag("pty") => TaskInput::Terminal,
        None | Some("all" | "0") => TaskInput::Inherited,
        Some(_) => TaskInput::Nothing,
    };
    if text(matches, "account").is_some() {
        request.project = project(&mut context.connect()?, matches)?;
    }
    if !request.after.is_empty() {
        resolve_dependencies(&mut context.connect()?, &mut request)?;
    }
    (context.run_job)(&context.zg, request, input)
}
