//! One machine of `zg up`: connects to it, copies the program to it, and sends orders to its agent.
//!
//! Scripts are one line without single quotes, backslashes or exclamation marks, so that any login
//! shell passes them on to `sh`. Everything else is sent on standard input.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;

use client::report::Failure;
use node::ssh::{Prompts, SshSession, last_line};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use wire::record::NodeRecord;
use wire::{ClientKey, Role};

use super::error::{HostError, Symptom};
use super::order::{ANSWER_MARK, Answer, Inventory, LogSummary, Order, Part, Step};
use super::ports::ServerPorts;
use super::record::ListedMachine;
use super::share::ShareChange;
use crate::upgrade::is_newer_than_own;

/// Maximum number of machines that are processed at the same time.
const HOSTS_AT_ONCE: usize = 16;

/// Sets `$b` to the parent of `node::directory::state_dir`.
const FIND_STATE: &str =
    r#"b="${XDG_STATE_HOME:-$HOME/.local/state}"; [ $(id -u) = 0 ] && b=/var/lib"#;
/// Keeps a program that another user has put into the agent's directory from running.
const CHECK_OWNER: &str =
    r#"[ -e "$b" ] && { [ -O "$b" ] || { echo "$b belongs to another user" >&2; exit 1; }; }"#;
/// Removes the agent's directory, and the ancestors that `mkdir -p` may have created, if they are
/// empty.
const REMOVE_DIRS: &str =
    r#"rmdir "$b" "${b%/*}" "${b%/*/*}" "$HOME/.local/state" "$HOME/.local" 2>/dev/null"#;

/// The running program.
pub struct Program {
    bytes: Vec<u8>,
    hash: String,
}

impl Program {
    pub fn running() -> Result<Self, Failure> {
        let path = Path::new(node::program::RUNNING);
        let bytes = std::fs::read(path).map_err(|error| Failure::io(path, &error))?;
        let hash = content::hash_bytes(&bytes).to_string();
        Ok(Self { bytes, hash })
    }
}

/// The user as whom a command runs on a machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunAs {
    User,
    Root,
}

/// An agent that listens on a machine's ports until this is dropped.
pub struct Listener(Child);

impl Drop for Listener {
    fn drop(&mut self) {
        // This closes the agent's input. Once it has exited, a server can take its ports.
        let _ = self.0.wait();
    }
}

pub struct Host {
    pub listed: ListedMachine,
    cluster: String,
    dir: Option<PathBuf>,
    /// The user's inventory on the machine, as of the last order.
    pub own: Inventory,
    /// Root's inventory, if the worker runs as root.
    pub of_root: Option<Inventory>,
    /// True once the program has been copied to the machine.
    pub is_installed: bool,
    /// The change that this run makes to the machine's share.
    pub share_change: ShareChange,
    /// The error for which the machine is skipped from now on.
    pub failure: Option<HostError>,
}

impl Host {
    pub fn new(listed: ListedMachine, cluster: &str, dir: Option<PathBuf>) -> Self {
        Self {
            listed,
            cluster: cluster.to_owned(),
            dir,
            own: Inventory::default(),
            of_root: None,
            is_installed: false,
            share_change: ShareChange::default(),
            failure: None,
        }
    }

    pub fn name(&self) -> &str {
        &self.listed.name
    }

    pub fn is_usable(&self) -> bool {
        self.failure.is_none()
    }

    pub fn set_cluster(&mut self, cluster: &str) {
        cluster.clone_into(&mut self.cluster);
    }

    /// Returns true if the machine has a server or a worker of another cluster.
    pub fn is_foreign(&self) -> bool {
        let mut inventories = std::iter::once(&self.own).chain(&self.of_root);
        inventories.any(|it| it.cluster.as_ref().is_some_and(|id| *id != self.cluster))
    }

    /// The user who runs a part.
    pub fn runner(&self, part: Part) -> RunAs {
        match (part, &self.of_root) {
            (Part::Worker, Some(_)) => RunAs::Root,
            (Part::Worker | Part::Server, _) => RunAs::User,
        }
    }

    /// The inventory of the user who runs the worker.
    pub fn of_worker(&self) -> &Inventory {
        self.of_root.as_ref().unwrap_or(&self.own)
    }

    /// The keys of all processes that have a directory on the machine.
    pub fn keys(&self) -> Vec<ClientKey> {
        let inventories = std::iter::once(&self.own).chain(&self.of_root);
        let texts = inventories.flat_map(|inventory| inventory.keys.values());
        texts
            .filter_map(|text| wire::parse_z85(text).map(ClientKey))
            .collect()
    }

    /// The record of the machine's worker among `nodes`.
    pub fn worker_among<'a>(&self, nodes: &'a [NodeRecord]) -> Option<&'a NodeRecord> {
        let key = self.of_worker().key(Role::Worker)?;
        nodes.iter().find(|node| node.public_key == key)
    }

    /// Returns the error for a server or a worker that does not work.
    pub fn not_working(&self, part: Part, symptom: Symptom) -> HostError {
        let log = self.ask::<LogSummary>(self.runner(part), Step::ReadLog(part));
        // The log of a new machine is deleted with the rest.
        let detail = log.ok().and_then(|log| {
            let hint = (!self.listed.is_untried).then_some(log.hint);
            log.last_error.or(hint)
        });
        HostError::NotWorking {
            part,
            symptom,
            detail,
        }
    }

    /// Runs `work` unless the machine has failed, and records its error as the failure.
    pub fn attempt(&mut self, work: impl FnOnce(&mut Self) -> Result<(), HostError>) {
        if self.is_usable() {
            self.failure = work(self).err();
        }
    }

    /// Copies the program unless it is already installed, and reads the machine's inventory.
    pub fn prepare(&mut self, program: &Program, user: RunAs) -> Result<(), HostError> {
        let found = self.run(
            r#"uname -sm; [ -x "$b/zg" ] && echo "zg $(cat "$b/zg.hash") $("$b/zg" --version)"; true"#,
            user,
            &[],
        )?;
        if !found.contains(&program.hash) {
            check_system(&found)?;
            check_version(&found)?;
            self.copy(program, user)?;
        }

        self.is_installed = true;
        self.order(user, Step::Inspect).map(drop)
    }

    /// Like `prepare`, but for root, if the machine's worker runs or will run as root.
    pub fn prepare_root(&mut self, program: &Program) -> Result<(), HostError> {
        if self.own.is_root || !(self.listed.has_root_worker || self.own.has_root_worker) {
            return Ok(());
        }

        self.prepare(program, RunAs::Root)
            .map_err(|error| HostError::Sudo(error.into()))?;
        self.order(RunAs::User, Step::NoteRootWorker).map(drop)
    }

    fn copy(&self, program: &Program, user: RunAs) -> Result<(), HostError> {
        let Program { bytes, hash } = program;
        let size = bytes.len();
        let receive = format!(
            r#"umask 077; mkdir -p "$b" && cat > "$b/zg.new" && [ $(wc -c < "$b/zg.new") -eq {size} ]"#
        );
        let try_out = r#"chmod 700 "$b/zg.new" && "$b/zg.new" --version"#;
        let keep = format!(r#"mv "$b/zg.new" "$b/zg" && echo {hash} > "$b/zg.hash""#);

        let copied = self
            .run(&receive, user, bytes)
            .map_err(|error| HostError::NotCopied(error.into()))
            .and_then(|_| {
                self.run(try_out, user, &[])
                    .map_err(|error| HostError::NotRunnable(error.into()))
            })
            // The old program stays if the new one refuses the machine's data.
            .and_then(|_| self.run_agent("zg.new", user, Step::Inspect))
            .and_then(|_| self.run(&keep, user, &[]));
        if copied.is_err() {
            // Ignore errors from the cleanup, so that the original error is reported.
            let _ = self.run(&format!(r#"rm -f "$b/zg.new"; {REMOVE_DIRS}"#), user, &[]);
        }
        copied.map(drop)
    }

    /// Sends an order to the agent, and returns its response.
    pub fn order(&mut self, user: RunAs, step: Step) -> Result<String, HostError> {
        let inventory = self.run_agent("zg", user, step)?;

        let text = inventory.text.clone();
        match user {
            RunAs::User => self.own = inventory,
            RunAs::Root => self.of_root = Some(inventory),
        }
        Ok(text)
    }

    /// Sends an order that changes nothing, and returns its result.
    pub fn ask<T: DeserializeOwned>(&self, user: RunAs, step: Step) -> Result<T, HostError> {
        result_in(&self.run_agent("zg", user, step)?)
    }

    /// Makes the machine listen on the ports that its server would take.
    pub fn listen(&self) -> Result<(Listener, ServerPorts), HostError> {
        let order = self.order_line(RunAs::User, Step::Listen)?;
        let mut command = self.command(r#"exec "$b/zg" up-agent"#, RunAs::User)?;
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command
            .spawn()
            .map_err(|error| spawn_error(&command, error))?;

        // If the agent has exited, its response is missing.
        let _ = child.stdin.as_ref().expect("it is piped").write_all(&order);
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).split(b'\n');
        let listener = Listener(child);
        let answer = lines
            .map_while(Result::ok)
            .find(|line| line.starts_with(ANSWER_MARK.as_bytes()));

        let inventory = inventory_in(&String::from_utf8_lossy(&answer.unwrap_or_default()))?;
        Ok((listener, result_in(&inventory)?))
    }

    /// Runs the agent for one step. `program` is the name of a file in the agent's directory.
    fn run_agent(&self, program: &str, user: RunAs, step: Step) -> Result<Inventory, HostError> {
        let order = self.order_line(user, step)?;
        inventory_in(&self.run(&format!(r#"exec "$b/{program}" up-agent"#), user, &order)?)
    }

    fn order_line(&self, user: RunAs, step: Step) -> Result<Vec<u8>, HostError> {
        let order = Order {
            cluster: self.cluster.clone(),
            dir: self.dir.clone().filter(|_| user == RunAs::User),
            share: self.listed.share,
            step,
        };
        let mut line = serde_json::to_vec(&order).map_err(HostError::Order)?;
        line.push(b'\n');
        Ok(line)
    }

    /// Stops the machine's worker, whether it runs as the user or as root.
    pub fn stop_worker(&mut self) -> Result<(), HostError> {
        if self.of_root.is_some() {
            self.order(RunAs::Root, Step::Stop(Part::Worker))?;
        }
        self.order(RunAs::User, Step::Stop(Part::Worker)).map(drop)
    }

    /// True if the machine is known to have neither a server nor a worker.
    pub fn is_empty(&self) -> bool {
        let is_root_known = self.of_root.is_some() || !self.own.has_root_worker;
        !self.own.identity.is_empty() && is_root_known && self.keys().is_empty()
    }

    /// Deletes everything that `zg up` has made on the machine.
    pub fn purge_all(&mut self) -> Result<(), HostError> {
        if self.of_root.is_some() {
            self.purge(RunAs::Root)?;
        }
        self.purge(RunAs::User)
    }

    /// Deletes everything that `zg up` has made for this user.
    pub fn purge(&mut self, user: RunAs) -> Result<(), HostError> {
        self.order(user, Step::Purge)?;
        self.run(
            &format!(r#"rm -f "$b/zg" || exit; {REMOVE_DIRS}; true"#),
            user,
            &[],
        )
        .map(drop)
    }

    /// Runs a script in which `$b` is the directory of the agent. Returns its output, or the last
    /// line of its errors.
    fn run(&self, script: &str, user: RunAs, input: &[u8]) -> Result<String, HostError> {
        let mut command = self.command(script, user)?;
        let ended =
            run_with_input(&mut command, input).map_err(|error| spawn_error(&command, error))?;

        if ended.status.success() {
            return Ok(String::from_utf8_lossy(&ended.stdout).into_owned());
        }
        Err(HostError::Script {
            status: ended.status,
            last_line: last_line(&ended.stderr),
        })
    }

    fn command(&self, script: &str, user: RunAs) -> Result<Command, HostError> {
        // The cluster on this computer alone has its own directory, so that this computer, or a
        // machine that shares its home, can also be in another cluster.
        let group = match self.listed.destination {
            Some(_) => "up",
            None => "local",
        };
        let name = self.name();
        let script =
            format!(r#"{FIND_STATE}; b="$b/ziggurat/{group}/{name}"; {CHECK_OWNER}; {script}"#);

        Ok(match (self.session()?, user) {
            (Some(ssh), RunAs::User) => ssh.command(&format!("sh -c '{script}'")),
            (Some(ssh), RunAs::Root) => ssh.command(&format!("sudo -n sh -c '{script}'")),
            (None, RunAs::User) => local("sh", &["-c", &script]),
            (None, RunAs::Root) => local("sudo", &["sh", "-c", &script]),
        })
    }

    /// Returns the ssh session to the machine, or `None` for this computer.
    pub fn session(&self) -> Result<Option<SshSession>, HostError> {
        let destination = self.listed.destination.as_deref();
        Ok(destination.map(SshSession::of).transpose()?)
    }

    fn connect(&mut self, prompts: Prompts) -> Result<(), HostError> {
        match self.session()? {
            Some(session) => Ok(session.open(prompts)?),
            None => Ok(()),
        }
    }
}

/// Connects to all machines, copies the program to them, and reads their inventories.
pub fn prepare_all(hosts: &mut [Host], program: &Program) {
    each(hosts, |host| host.connect(Prompts::Never));

    // Prompts from ssh must appear one at a time.
    let can_answer = io::stdin().is_terminal() || std::env::var_os("SSH_ASKPASS").is_some();
    for host in hosts.iter_mut().filter(|_| can_answer) {
        let why = host.failure.as_ref().map(HostError::to_string);
        if why.is_some_and(|why| why.contains("Permission denied") || why.contains("Host key")) {
            host.failure = host.connect(Prompts::Allowed).err();
        }
    }

    each(hosts, |host| host.prepare(program, RunAs::User));
}

/// Reads the inventories of the machines that have a server.
pub fn inspect_servers(hosts: &mut [Host]) {
    each(hosts, |host| match host.own.has_server() {
        true => host.order(RunAs::User, Step::Inspect).map(drop),
        false => Ok(()),
    });
}

/// Runs `work` for all machines that have not failed, several at a time.
pub fn each(hosts: &mut [Host], work: impl Fn(&mut Host) -> Result<(), HostError> + Sync) {
    let work = &work;
    for group in hosts.chunks_mut(HOSTS_AT_ONCE) {
        thread::scope(|scope| {
            for host in group {
                scope.spawn(move || host.attempt(work));
            }
        });
    }
}

/// Asks all machines that have not failed, each as the user that `user_of` returns. Returns their
/// results by name.
pub fn ask_each<T: DeserializeOwned + Send>(
    hosts: &mut [Host],
    user_of: impl Fn(&Host) -> RunAs + Sync,
    step: &Step,
) -> BTreeMap<String, T> {
    let results = Mutex::new(BTreeMap::new());
    each(hosts, |host| {
        let result = host.ask(user_of(host), step.clone())?;
        let mut results = results.lock();
        results.insert(host.name().to_owned(), result);
        Ok(())
    });
    results.into_inner()
}

/// Finds the agent's response in its output.
fn inventory_in(printed: &str) -> Result<Inventory, HostError> {
    let answer = printed
        .lines()
        .find_map(|line| line.strip_prefix(ANSWER_MARK));
    let answer = serde_json::from_str::<Answer>(answer.unwrap_or_default());
    Ok(answer.map_err(HostError::Response)??)
}

fn result_in<T: DeserializeOwned>(inventory: &Inventory) -> Result<T, HostError> {
    serde_json::from_str(&inventory.text).map_err(HostError::Response)
}

fn spawn_error(command: &Command, error: io::Error) -> HostError {
    HostError::Spawn {
        program: command.get_program().display().to_string(),
        error,
    }
}

/// Fails unless a line of `found` is the output of `uname -sm` on this computer.
fn check_system(found: &str) -> Result<(), HostError> {
    let own = format!(
        "Linux {}",
        rustix::system::uname().machine().to_string_lossy()
    );
    if found.lines().any(|line| line.ends_with(&own)) {
        return Ok(());
    }

    let system = found.lines().rfind(|line| !line.starts_with("zg "));
    Err(HostError::OtherSystem {
        own,
        found: system.unwrap_or("unknown").to_owned(),
    })
}

/// Fails if `found` has a line that begins with `zg` and ends with a later version than this one.
fn check_version(found: &str) -> Result<(), HostError> {
    let line = found.lines().rfind(|line| line.starts_with("zg "));
    match line.and_then(|line| line.split_whitespace().last()) {
        Some(version) if is_newer_than_own(version) => Err(HostError::NewerInstalled {
            installed: version.to_owned(),
        }),
        Some(_) | None => Ok(()),
    }
}

fn local(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    command
}

fn run_with_input(command: &mut Command, input: &[u8]) -> io::Result<std::process::Output> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let mut stdin = child.stdin.take().expect("it is piped");

    thread::scope(|scope| {
        scope.spawn(move || {
            node::signal::block_broken_pipe();
            // If the command exits early, its own error explains why.
            let _ = stdin.write_all(input);
        });
        child.wait_with_output()
    })
}
