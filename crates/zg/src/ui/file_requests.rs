//! File requests from workers. Starts the process that uploads the files, and asks the user for
//! consent while waiting for a job.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use client::cluster::known::KnownClusters;
use client::escape::{printable, quoted};
use client::quantity::size_text;
use client::report::Failure;
use client::request::Text;
use client::{Cluster, JobDraft};
use job::looks_private;
use node::file_systems::MountTable;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};
use submit::workspace::live::consent_verb;
use submit::workspace::{
    Decisions, Rule, UPLOADED_SIZE_MAX, UserRules, Wait, WaitCause, agent, computer_id,
};
use terminal::output::{Output, eprint};
use terminal::prompt::open_terminal;
use terminal::status_line;
use wire::JobId;

use super::screen::TerminalMode;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of polls between checks that the upload process is still running.
const POLLS_PER_CHECK: u32 = 20;
const CTRL_C: u8 = 3;
/// Maximum number of bytes in a line that is typed.
const LINE_SIZE_MAX: usize = 4_096;

/// How to handle a file request that needs consent if there is no terminal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WithoutTerminal {
    Deny,
    Wait,
}

/// What kind of job needs consent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Asker {
    Snapshot(WithoutTerminal),
    /// Its program gets an error if the consent is denied, and continues.
    LiveFiles,
}

/// Starts the upload process if one of these jobs has a workspace, and returns true if so.
pub fn start_for(cluster: &Cluster, output: &Output, drafts: &[JobDraft]) -> bool {
    let has_workspace = drafts
        .iter()
        .any(|draft| draft.spec.project.workspace.is_some());
    if has_workspace {
        start_serving_files(cluster, output);
    }
    has_workspace
}

pub fn start_serving_files(cluster: &Cluster, output: &Output) {
    if !agent::wake(cluster, true)
        && let Err(error) = spawn_agent(cluster)
    {
        output.note(&format!(
            "zg: cannot start the process that uploads requested files: {error}"
        ));
    }
}

/// Restarts the upload process if it has exited.
pub fn keep_serving_files(cluster: &Cluster) {
    if !agent::wake(cluster, true) {
        // The next call tries again.
        let _ = spawn_agent(cluster);
    }
}

fn spawn_agent(cluster: &Cluster) -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("zg").arg("--cluster");
    command.arg(std::path::absolute(&cluster.dir)?);
    command
        .args(["serve-files", "--foreground"])
        .current_dir("/");
    command.stdin(Stdio::null());
    command.stdout(Stdio::null()).stderr(Stdio::null());

    // The process outlives the terminal, and must not keep the caller's pipes and locks open.
    node::child::start_session(&mut command);
    node::child::close_inherited_files(&mut command);

    let mut child = command.spawn()?;
    thread::spawn(move || child.wait());
    Ok(())
}

/// Prompts the user whenever a file request of one of `jobs` needs consent, until this process
/// exits.
pub fn attend(cluster: &Cluster, jobs: Vec<JobId>, otherwise: WithoutTerminal) {
    let cluster = cluster.clone();
    let computer = computer_id(&cluster);

    thread::spawn(move || {
        let mut handled = BTreeSet::new();
        for count in (1..=POLLS_PER_CHECK).cycle() {
            thread::sleep(POLL_INTERVAL);
            if count == POLLS_PER_CHECK && !agent::wake(&cluster, false) {
                let _ = spawn_agent(&cluster);
            }

            for wait in Wait::load_all(computer) {
                let job = wait.job.parse().ok().filter(|job| jobs.contains(job));
                let key = match &wait.cause {
                    WaitCause::Consent { subject, .. } => subject.clone(),
                    WaitCause::Failure(why) => why.into(),
                };
                if let Some(job) = job.filter(|job| handled.insert((*job, key))) {
                    prompt(&cluster, job, &wait, Asker::Snapshot(otherwise));
                }
            }
        }
    });
}

/// Asks the user about a job that waits for consent, and records the decision.
pub fn prompt(cluster: &Cluster, job: JobId, wait: &Wait, asker: Asker) {
    if let Err(failure) = handle(cluster, job, wait, asker) {
        eprint(&failure.text(false));
    }
}

fn handle(cluster: &Cluster, job: JobId, wait: &Wait, asker: Asker) -> Result<(), Failure> {
    let number = wait.number;
    let (file, subject, is_listing, is_over_limit) = match &wait.cause {
        WaitCause::Consent {
            file,
            subject,
            is_listing,
            is_over_limit,
        } => (file, subject, *is_listing, *is_over_limit),
        WaitCause::Failure(why) => {
            let why = printable(why.as_bytes());
            eprint(&format!(
                "zg: job {number} waits for files that cannot be sent: {why}\n"
            ));
            return Ok(());
        }
    };

    let amount = size_text(UPLOADED_SIZE_MAX);
    let verb = consent_verb(file.as_path(), is_listing);
    let reason = match is_over_limit {
        true => format!("job {number} has read {amount}, and reads {}", shown(file)),
        false => format!("job {number} {verb} {}", shown(file)),
    };
    if !looks_private(file.as_path()) && MountTable::read().is_remote(subject.as_path()) {
        eprint(&format!(
            "zg: {} is on a network file system. If the workers mount it too, later jobs can use it \
             in place: zg allow --shared {}\n",
            shown(subject),
            quoted(subject.as_path())
        ));
    }

    let mut decisions = Decisions::load(job);
    let mut question = format!(
        "{reason}. Send {} to cluster {}?",
        shown(subject),
        name_of(cluster)
    );
    if asker == Asker::LiveFiles {
        question += " Programs may then change it too.";
    }

    let command = format!("zg allow {}", quoted(subject.as_path()));
    match open_terminal().map(|terminal| ask(terminal, &question)) {
        Some(Consent::Always) => {
            let mut rules = UserRules::of_cluster(&cluster.dir)?;
            rules.paths.insert(subject.as_path().to_owned(), Rule::Send);
            return rules.save();
        }
        Some(Consent::ThisJob) => decisions.sent.push(subject.clone()),
        None if asker == Asker::LiveFiles => {
            eprint(&format!("zg: {reason}, which needs: {command}\n"));
            decisions.denied.push(subject.clone());
        }
        None if asker == Asker::Snapshot(WithoutTerminal::Wait) => {
            eprint(&format!(
                "zg: {reason}, and waits until you run: {command}\n"
            ));
            return Ok(());
        }
        Some(Consent::No) | None => decisions.denied.push(subject.clone()),
    }
    decisions.save(job)
}

enum Consent {
    Always,
    ThisJob,
    No,
}

/// Prompts the user, temporarily taking the terminal back from a remote program if necessary.
fn ask(terminal: File, question: &str) -> Consent {
    let mut mode = TerminalMode::lock();
    let was_raw = mode.is_raw();
    mode.set_raw(false);

    // Under a remote program, Ctrl-C must end the question. Otherwise that would take the next
    // command for its reply.
    let settings = tcgetattr(&terminal).ok().filter(|_| was_raw);
    if let Some(mut settings) = settings.clone() {
        settings.local_modes.remove(LocalModes::ISIG);
        settings.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
        let _ = tcsetattr(&terminal, OptionalActions::Now, &settings);
    }

    let prompt = format!("{question} [always, this job, no]");
    let consent = status_line::with_prompt(&prompt, || read_consent(&terminal, &prompt));
    if let Some(settings) = settings {
        let _ = tcsetattr(&terminal, OptionalActions::Now, &settings);
    }
    mode.set_raw(was_raw);
    consent
}

fn read_consent(mut terminal: &File, prompt: &str) -> Consent {
    // Discard input that was typed before the prompt, since it is not a reply.
    let _ = rustix::termios::tcflush(terminal, rustix::termios::QueueSelector::IFlush);

    loop {
        // A terminal returns one line for each read.
        let mut line = [0; LINE_SIZE_MAX];
        let read = writeln!(terminal, "{prompt}").and_then(|()| terminal.read(&mut line));
        let reply = match read {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => &line[..read.unwrap_or(0)],
        };
        match String::from_utf8_lossy(reply)
            .trim()
            .to_lowercase()
            .as_str()
        {
            _ if reply.is_empty() || reply.contains(&CTRL_C) => return Consent::No,
            "a" | "always" => return Consent::Always,
            "t" | "this" | "this job" => return Consent::ThisJob,
            "n" | "no" => return Consent::No,
            _ => {}
        }
    }
}

/// Formats a path, abbreviating the home directory as `~`.
fn shown(path: &Text) -> String {
    let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
    let inner = home.and_then(|home| path.as_path().strip_prefix(home).ok());
    let short = inner.map(|inner| Text::from(Path::new("~").join(inner)));
    printable(&short.as_ref().unwrap_or(path).0)
}

/// The name by which the user knows a cluster, or else its directory.
fn name_of(cluster: &Cluster) -> String {
    let real = cluster.dir.canonicalize().ok();
    let name = KnownClusters::of_user().and_then(|known| {
        let mut names = known.names().into_iter();
        names.find(|name| known.find(name).and_then(|it| it.canonicalize().ok()) == real)
    });
    name.unwrap_or_else(|| cluster.dir.display().to_string())
}
