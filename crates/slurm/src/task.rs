//! Runs the tasks of a step side by side: passes on input and signals, labels their lines, and
//! reports their ends.

use std::ffi::{CStr, OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use client::report::Failure;
use node::signal::{self, Signal};
use rustix::fs::Access;
use terminal::context::CommandResult;
use terminal::output::eprint;
use wire::ErrorCode;

/// The signals that `srun` passes on to its tasks.
const PASSED: [Signal; 7] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGTERM,
];

const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// Time from SIGTERM to SIGKILL at the step's time limit.
const GRACE: Duration = Duration::from_secs(30);

pub struct StepTask {
    pub command: Command,
    /// The name of the task's node, for messages.
    pub node: String,
    pub input: TaskInput,
    pub stdout: File,
    pub stderr: File,
    /// Text to put before each line.
    pub label: Option<String>,
}

pub enum TaskInput {
    /// The standard input of `srun`.
    Own,
    File(File),
    Nothing,
}

pub struct Supervision {
    pub time_limit: Option<Duration>,
    /// If true, the failure of one task kills the other tasks.
    pub ends_together: bool,
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok()
}

pub fn on_path(name: &OsStr) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?)
        .map(|directory| directory.join(name))
        .find(|it| is_executable(it))
}

/// Returns the program to execute in `directory`. Slurm also searches that directory for a name
/// that is not on `PATH`.
pub fn program(name: &OsStr, directory: &Path) -> OsString {
    let is_bare = !name.as_encoded_bytes().contains(&b'/');
    if is_bare && on_path(name).is_none() && is_executable(&directory.join(name)) {
        return Path::new(".").join(name).into();
    }
    name.into()
}

/// Runs the tasks, and returns their highest exit code.
pub fn run(tasks: Vec<StepTask>, supervision: &Supervision) -> CommandResult {
    signal::record_senders(&PASSED);
    let is_input_shared = tasks
        .iter()
        .filter(|task| matches!(task.input, TaskInput::Own))
        .count()
        > 1;
    let nodes: Vec<String> = tasks.iter().map(|task| task.node.clone()).collect();
    let mut children = Vec::new();
    let mut printers = Vec::new();
    for task in tasks {
        children.push(start(task, is_input_shared, &mut printers)?);
    }
    if is_input_shared {
        let readers = children
            .iter_mut()
            .filter_map(|child| child.stdin.take())
            .collect();
        std::thread::spawn(|| copy_input(readers));
    }
    let code = supervise(children, &nodes, supervision)
        .map_err(|error| Failure::new(ErrorCode::System, error.to_string()));
    for printer in printers {
        printer.join().expect("a printer does not panic");
    }
    code
}

fn start(
    task: StepTask,
    is_input_shared: bool,
    printers: &mut Vec<JoinHandle<()>>,
) -> Result<Child, Failure> {
    let StepTask {
        mut command,
        node: _,
        input,
        stdout,
        stderr,
        label,
    } = task;

    command.stdin(match input {
        TaskInput::Own if is_input_shared => Stdio::piped(),
        TaskInput::Own => Stdio::inherit(),
        TaskInput::File(file) => file.into(),
        TaskInput::Nothing => Stdio::null(),
    });

    // In its own process group, a task could not read the terminal of `zg job shell`.
    if !io::stdin().is_terminal() {
        command.process_group(0);
    }
    node::child::kill_with_parent(&mut command);

    let program = command.get_program().display().to_string();
    let failed = |error: io::Error| {
        // Slurm exits with the number of the error.
        let code = error.raw_os_error().map_or(1, |number| number as u8);
        Failure::new(ErrorCode::System, format!("cannot run {program}: {error}")).exit(code)
    };
    let mut stream = |file: File| -> io::Result<Stdio> {
        let Some(label) = label.clone() else {
            return Ok(file.into());
        };
        let (reader, writer) = io::pipe()?;
        printers.push(std::thread::spawn(move || {
            print_labeled(reader, &label, file)
        }));
        Ok(writer.into())
    };

    command
        .stdout(stream(stdout).map_err(failed)?)
        .stderr(stream(stderr).map_err(failed)?)
        .spawn()
        .map_err(failed)
}

fn print_labeled(from: impl Read, label: &str, mut to: File) {
    for line in BufReader::new(from).split(b'\n').map_while(Result::ok) {
        if to
            .write_all(&[label.as_bytes(), &line, b"\n"].concat())
            .is_err()
        {
            return;
        }
    }
}

/// Gives each task all of standard input, until it stops reading.
fn copy_input(mut readers: Vec<ChildStdin>) {
    let mut input = io::stdin().lock();
    while let Ok(bytes @ [_, ..]) = input.fill_buf() {
        readers.retain_mut(|reader| reader.write_all(bytes).is_ok());
        let length = bytes.len();
        input.consume(length);
        if readers.is_empty() {
            return;
        }
    }
}

fn supervise(children: Vec<Child>, nodes: &[String], supervision: &Supervision) -> io::Result<u8> {
    let Supervision {
        time_limit,
        ends_together,
    } = supervision;
    let mut running: Vec<(usize, Child)> = children.into_iter().enumerate().collect();
    let clock = node::Clock::new();
    let started = clock.now();
    let mut code = 0;
    let mut is_late = false;
    let mut pause = Duration::from_millis(1);

    while !running.is_empty() {
        std::thread::sleep(pause);
        pause = CHECK_INTERVAL_MAX.min(pause * 2);
        let mut signals: Vec<Signal> = PASSED
            .into_iter()
            .filter(|signal| is_for_tasks(*signal))
            .collect();

        for (rank, mut child) in std::mem::take(&mut running) {
            let Some(status) = child.try_wait()? else {
                running.push((rank, child));
                continue;
            };
            if !status.success() {
                eprint(&format!(
                    "srun: error: {}: task {rank}: {}\n",
                    nodes[rank],
                    end_text(status)
                ));
                signals.extend(ends_together.then_some(Signal::SIGKILL));
            }
            code = code.max(
                status
                    .code()
                    .unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) as u8,
            );
        }

        let elapsed = clock.now().since(started);
        if !is_late && time_limit.is_some_and(|limit| elapsed >= limit) {
            is_late = true;
            eprint(&format!(
                "srun: *** STEP ON {} CANCELLED DUE TO TIME LIMIT ***\n",
                nodes[0]
            ));
            signals.push(Signal::SIGTERM);
        }
        signals.extend(
            time_limit
                .filter(|limit| elapsed >= *limit + GRACE)
                .map(|_| Signal::SIGKILL),
        );

        for signal in signals {
            for pid in running.iter().map(|(_, child)| child.id() as i32) {
                // The process group may have just exited.
                let _ =
                    signal::send(-pid, signal as i32).or_else(|_| signal::send(pid, signal as i32));
            }
        }
    }
    Ok(code)
}

fn end_text(status: ExitStatus) -> String {
    match status.signal() {
        // SAFETY: the function returns a string for any number, and no other thread calls it.
        Some(signal) => unsafe { CStr::from_ptr(libc::strsignal(signal)) }
            .to_string_lossy()
            .into_owned(),
        None => format!("Exited with exit code {}", status.code().unwrap_or(1)),
    }
}

/// Returns true once for each signal that a process of the job has sent. The worker and a terminal
/// signal the tasks directly, so their signals are not forwarded.
fn is_for_tasks(signal: Signal) -> bool {
    let Some(sender) = signal::take_sender(signal) else {
        return false;
    };

    match std::fs::read(format!("/proc/{sender}/environ")) {
        // The environment of a process that has exited is empty.
        Ok(variables) => {
            variables.is_empty()
                || variables
                    .split(|byte| *byte == 0)
                    .any(|it| it.starts_with(b"ZG_JOB_ID="))
        }
        Err(error) => error.kind() != io::ErrorKind::PermissionDenied,
    }
}
