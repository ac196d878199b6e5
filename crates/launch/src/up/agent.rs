//! `zg up-agent`: the part of `zg up` and `zg down` that runs on each machine.
//!
//! It reads one order, carries it out, and responds with the machine's resulting inventory. All its
//! files are in the same directory as its binary, except for a server that `--dir` has placed
//! elsewhere:
//!
//! ```text
//! zg         the copy of the program
//! CLUSTER    the id of the cluster
//! HOST       the host name, used to recognize this machine under another name
//! ROOT       present if the worker runs as root, in root's directory of the same name
//! server/    with server.log beside it, unless it is a systemd unit
//! worker/    likewise
//! data       with --dir: a symlink to the directory that has server/, and CLUSTER again
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, ErrorKind};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use client::report::Failure;
use client::{Cluster, Connection};
use node::Via;
use node::directory::{ProcessDir, default_dir, host_name, state_dir};
use node::invitation::InvitationFile;
use node::program::PlaceArguments;
use serde::{Deserialize, Serialize};
use terminal::output::print;
use wire::{AccountId, ErrorCode, MasterAddress, NodeId, Role};

use super::background::Background;
use super::order::{
    ANSWER_MARK, Answer, INVITATION_LIFETIME, Inventory, LogSummary, Order, Part, Step, StepFailure,
};
use super::ownership::{UnsafeDir, check_control};
use super::ports::{self, Route, ServerPorts};
use super::share::Share;
use crate::layout::{LOOPBACK, check_formats};
use crate::server::ServerDir;

const CLUSTER: &str = "CLUSTER";
const HOST: &str = "HOST";
const ROOT: &str = "ROOT";
/// The file that records the topmost directory that was created for `--dir`.
const CREATED: &str = "CREATED";
const DATA_PREFIX: &str = "ziggurat-";
/// The two places of this machine's storage node, relative to the worker's directory. The worker
/// gets both, because the machine may become a server later. A worker that runs as root for another
/// user has its directory elsewhere, and finds neither.
const STORAGE_DIRS: [&str; 2] = ["../server/storage", "../data/server/storage"];

/// Deletes the files that a stopped worker has outside of its directory. The caller provides it,
/// because this crate does not depend on the worker.
pub type RemoveScratch = fn(&ProcessDir) -> io::Result<()>;

/// Reads an order, carries it out, and prints the response.
pub fn respond(mut input: impl BufRead, remove_scratch: RemoveScratch) -> Result<(), Failure> {
    let order = Order::deserialize(&mut serde_json::Deserializer::from_reader(&mut input))
        .map_err(|error| Failure::usage(format!("invalid request from zg up: {error}")))?;
    let site = Site::find(&order, remove_scratch)?;

    let answer: Answer = match site.carry_out(&order) {
        Ok(text) => Ok(Inventory {
            text,
            ..site.inventory()
        }),
        Err(failure) => Err(StepFailure {
            sentences: failure.sentences(),
        }),
    };
    print(&format!("\n{ANSWER_MARK}{}\n", to_json(&answer)?));

    // The ports of `Step::Listen` stay open until the input ends, or its connection breaks.
    let _ = io::copy(&mut input, &mut io::sink());
    Ok(())
}

fn to_json(value: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::usage(error.to_string()))
}

/// The directories of `zg up` on this machine.
struct Site {
    /// The name of the machine.
    name: String,
    base: PathBuf,
    /// The parent of the server's directory.
    data: PathBuf,
    /// Why the directory of `--dir` must not be used. For a new server, `data` is then `base`.
    refusal: Option<UnsafeDir>,
    remove_scratch: RemoveScratch,
}

impl Site {
    fn find(order: &Order, remove_scratch: RemoveScratch) -> Result<Self, Failure> {
        let program = node::program::installed_path();
        let base = program.parent().unwrap_or(&program).to_owned();
        let group = base.with_file_name("");
        let is_ours = group.ends_with("ziggurat/up") || group.ends_with("ziggurat/local");
        let Some(name) = base.file_name().filter(|_| is_ours) else {
            return Err(Failure::usage(
                "only a zg that was installed by zg up can run as its agent",
            ));
        };
        let name = name.to_string_lossy().into_owned();

        let mut refusal = None;
        let data = match (fs::read_link(base.join("data")), &order.dir) {
            (Ok(linked), _) => {
                refusal = check_control(&linked).err();
                linked
            }
            (Err(_), Some(dir)) if !base.join("server").exists() => {
                let dir = match (dir.strip_prefix("~"), std::env::home_dir()) {
                    (Ok(below), Some(home)) => home.join(below),
                    _ => std::path::absolute(dir).map_err(|error| Failure::io(dir, &error))?,
                };
                let data = dir.join(format!("{DATA_PREFIX}{name}"));
                refusal = check_control(&data).err();
                if refusal.is_none() {
                    data
                } else {
                    base.clone()
                }
            }
            (Err(_), _) => base.clone(),
        };
        Ok(Self {
            name,
            base,
            data,
            refusal,
            remove_scratch,
        })
    }

    fn server(&self) -> ServerDir {
        ServerDir(self.data.join("server"))
    }

    fn worker(&self) -> ProcessDir {
        ProcessDir(self.base.join("worker"))
    }

    fn background(&self, part: Part) -> Background {
        match part {
            Part::Server => Background::server(&self.server()),
            Part::Worker => Background::worker(&self.worker()),
        }
    }

    /// Executes an order, and returns the result of its step.
    fn carry_out(&self, order: &Order) -> Result<String, Failure> {
        check_formats(&self.server().0)?;
        check_formats(&self.base)?;
        // A server runs the programs that it keeps in its directory.
        if matches!(order.step, Step::Start(Part::Server) | Step::RestartServer) {
            self.check_data()?;
        }

        match &order.step {
            Step::Inspect => {}
            Step::Listen => {
                let ports = ServerPorts::listen(&self.name).map_err(|error| {
                    Failure::new(
                        ErrorCode::InUse,
                        format!("cannot listen on a port: {error}"),
                    )
                })?;
                return to_json(&ports);
            }
            Step::FindBlocked(servers) => return to_json(&ports::blocked_among(servers)),
            Step::FindRoute(servers) => return to_json(&Route::find(servers)),
            Step::CreateCluster { is_on_loopback } => {
                self.create_cluster(&order.cluster, *is_on_loopback)?
            }
            Step::InviteOperator => return self.invite_operator(),
            Step::JoinServer { invitation, stale } => {
                let InvitationFile::Server(all) = InvitationFile::parse(invitation, "of zg up")?
                else {
                    return Err(Failure::usage("the invitation is not for a server"));
                };
                self.join_as_server(&order.cluster, &all, stale)?
            }
            Step::JoinWorker { invitation, via } => {
                let invitation = InvitationFile::parse(invitation, "of zg up")?;
                self.join_as_worker(order, invitation, &Via::new(via.clone()))?
            }
            Step::ResumeWorker { masters } => self.resume_worker(masters)?,
            Step::SetVia(via) => {
                // An array of plain strings is the same in JSON and in TOML.
                let value = (!via.is_empty()).then_some(to_json(via)?);
                self.worker().set_setting("via", value)?
            }
            Step::CheckShare(change) => change.check()?,
            Step::SetShare => order.share.write(&self.worker())?,
            Step::RestartServer => {
                self.background(Part::Server).stop()?;
                self.background(Part::Server).start()?;
            }
            Step::Start(part) => self.background(*part).start()?,
            Step::Stop(part) => self.background(*part).stop()?,
            Step::ReadLog(part) => {
                let background = self.background(*part);
                return to_json(&LogSummary {
                    last_error: background.last_error(),
                    hint: background.log_hint(),
                });
            }
            Step::RemoveServer => self.remove_server()?,
            Step::RemoveWorker => self.remove_worker()?,
            Step::NoteRootWorker => {
                let base = ProcessDir(self.base.clone());
                base.write(HOST, &host_name())?;
                base.write(ROOT, "")?;
            }
            Step::Purge => self.purge()?,
        }
        Ok(String::new())
    }

    fn place(&self, address: Option<&str>) -> PlaceArguments {
        PlaceArguments {
            dir: None,
            address: address.map(str::to_owned),
            name: Some(self.name.clone()),
        }
    }

    fn create_cluster(&self, cluster: &str, is_on_loopback: bool) -> Result<(), Failure> {
        self.prepare_data(cluster)?;
        self.server()
            .create_cluster(&self.place(is_on_loopback.then_some(LOOPBACK)))?;
        self.background(Part::Server).start()
    }

    fn invite_operator(&self) -> Result<String, Failure> {
        let mut connection = Connection::open(Cluster::load(&self.server().0)?)?;
        let invitation =
            connection.invite(Role::Client, AccountId::First, 1, INVITATION_LIFETIME)?;
        Ok(InvitationFile::Single(invitation).to_text())
    }

    fn join_as_server(
        &self,
        cluster: &str,
        invitations: &[node::Invitation],
        stale: &[String],
    ) -> Result<(), Failure> {
        self.background(Part::Server).stop()?;
        self.prepare_data(cluster)?;

        // A storage node may have the last replicas of some files, so nothing is deleted.
        for role in stale.iter().filter_map(|word| Role::from_word(word)) {
            let dir = self.server().of(role).0;
            let aside = self
                .data
                .join(format!("removed-{role}-{}", NodeId::random()));
            fs::rename(&dir, aside).map_err(|error| Failure::io(&dir, &error))?;
        }

        self.server().join(invitations, &self.place(None))?;
        self.background(Part::Server).start()
    }

    fn join_as_worker(
        &self,
        order: &Order,
        invitation: InvitationFile,
        via: &Via,
    ) -> Result<(), Failure> {
        // An earlier attempt may have left a key that the cluster does not know.
        self.remove_worker()?;
        self.mark(&order.cluster)?;

        let place = PlaceArguments {
            dir: Some(self.worker().0),
            address: None,
            name: Some(self.name.clone()),
        };
        place.settle(Role::Worker, via, || Ok(invitation))?;
        order.share.write(&self.worker())?;
        self.worker()
            .set_setting("storage_dirs", Some(to_json(&STORAGE_DIRS)?))?;
        self.background(Part::Worker).start()
    }

    fn resume_worker(&self, masters: &[String]) -> Result<(), Failure> {
        let dir = self.worker().0;
        let masters = masters.iter().map(String::as_bytes);
        let masters = Vec::from_iter(masters.filter_map(MasterAddress::parse));
        node::introduce_masters(&dir, &masters).map_err(|error| Failure::io(&dir, &error))?;
        self.background(Part::Worker).start()
    }

    /// Fails if another user controls the directory of the server's data.
    fn check_data(&self) -> Result<(), UnsafeDir> {
        self.refusal.clone().map_or(Ok(()), Err)
    }

    /// Creates the directory for a server, and marks it as ours.
    fn prepare_data(&self, cluster: &str) -> Result<(), Failure> {
        self.check_data()?;

        let data = ProcessDir(self.data.clone());
        if self.data != self.base {
            match self.data.ancestors().take_while(|dir| !dir.exists()).last() {
                Some(highest) => data.write(CREATED, &highest.to_string_lossy())?,
                None if self.data.join(CREATED).exists() => {}
                None => {
                    let message = format!(
                        "{} exists, but was not created by zg up",
                        self.data.display()
                    );
                    return Err(Failure::usage(message).hint("Choose another --dir"));
                }
            }

            // Another user may have created a directory since the first check.
            check_control(&self.data)?;

            let symlink_path = self.base.join("data");
            if !symlink_path.is_symlink() {
                symlink(&self.data, &symlink_path)
                    .map_err(|error| Failure::unwritable(&symlink_path, &error))?;
            }
        }
        data.write(CLUSTER, cluster)?;
        self.mark(cluster)
    }

    /// Records the cluster and host name, for the agents of other machines that share this home
    /// directory.
    fn mark(&self, cluster: &str) -> Result<(), Failure> {
        check_control(&self.base)?;

        let base = ProcessDir(self.base.clone());
        base.write(HOST, &host_name())?;
        Ok(base.write(CLUSTER, cluster)?)
    }

    fn remove_worker(&self) -> Result<(), Failure> {
        let worker = self.worker();
        self.background(Part::Worker).uninstall()?;
        ports::close_tunnels(&worker);
        (self.remove_scratch)(&worker).map_err(|error| Failure::io(&worker.0, &error))?;
        remove(&worker.0)
    }

    fn remove_server(&self) -> Result<(), Failure> {
        self.background(Part::Server).uninstall()?;
        remove(&self.server().0)?;

        if let Ok(highest) = fs::read_to_string(self.data.join(CREATED)) {
            remove(&self.data)?;
            remove_empty_parents(&self.data, Path::new(&highest));
        }
        remove(&self.base.join("data"))
    }

    fn purge(&self) -> Result<(), Failure> {
        self.remove_worker()?;
        self.remove_server()?;

        // NFS cannot delete the directory of a running program, so the caller removes the rest.
        for entry in fs::read_dir(&self.base).into_iter().flatten().flatten() {
            if entry.file_name() != "zg" {
                remove(&entry.path())?;
            }
        }
        Ok(())
    }

    fn inventory(&self) -> Inventory {
        let server = self.server();
        let mut keys = BTreeMap::new();
        let dirs = server.roles().map(|role| (role, server.of(role)));
        for (role, dir) in dirs.chain([(Role::Worker, self.worker())]) {
            if let Some(key) = dir.public_key(role).filter(|_| dir.is_complete()) {
                keys.insert(role.word().to_owned(), wire::z85(&key.0));
            }
        }

        let cluster = [&self.data, &self.base]
            .iter()
            .find_map(|dir| fs::read_to_string(dir.join(CLUSTER)).ok());
        let parts = [Part::Server, Part::Worker].into_iter();
        let mut hosts = self.read_beside(HOST).into_iter();
        Inventory {
            identity: machine_identity(),
            cluster: cluster.filter(|_| !keys.is_empty()),
            keys,
            is_root: rustix::process::geteuid().is_root(),
            has_root_worker: self.base.join(ROOT).exists(),
            is_initial_master: server.is_initial_master(),
            login: node::users::own_name().and_then(|name| String::from_utf8(name).ok()),
            via: ports::via_of(&self.worker()),
            share: Share::read(&self.worker()),
            is_share_pending: Share::is_pending(&self.worker()),
            outdated: parts
                .clone()
                .filter(|part| self.background(*part).is_outdated())
                .collect(),
            running: parts
                .filter(|part| self.background(*part).is_running())
                .collect(),
            other_servers: self.other_servers(),
            neighbours: self.read_beside(CLUSTER),
            other_name: hosts.find_map(|(name, host)| (host == host_name()).then_some(name)),
            text: String::new(),
        }
    }

    /// Reads `file` in the directory of each other machine. The result is keyed by machine name.
    fn read_beside(&self, file: &str) -> BTreeMap<String, String> {
        let read = |dir: PathBuf| {
            let name = dir.file_name()?.to_string_lossy().into_owned();
            Some((name, fs::read_to_string(dir.join(file)).ok()?))
        };
        siblings(&self.base).filter_map(read).collect()
    }

    /// The servers in sibling directories, and the server in the default directory of `zg server
    /// init`.
    fn other_servers(&self) -> BTreeMap<String, PathBuf> {
        let mut dirs = vec![default_dir("server")];
        let beside = siblings(&self.base).chain(siblings(&self.data));
        let marked = beside.filter(|dir| dir.join(CLUSTER).exists());
        dirs.extend(marked.map(|dir| dir.join("server")));

        let key_of = |dir: &Path| {
            ServerDir(dir.to_owned())
                .of(Role::Master)
                .public_key(Role::Master)
        };
        dirs.into_iter()
            .filter_map(|dir| Some((wire::z85(&key_of(&dir)?.0), dir)))
            .collect()
    }
}

/// The machine name and the server directory of each installation of `zg up` on this machine. The
/// directory need not exist.
pub(crate) fn servers_of_this_machine() -> Vec<(String, PathBuf)> {
    let program = node::program::installed_path();
    let groups = ["up", "local"].map(|group| fs::read_dir(state_dir().join(group)));

    let mut servers = Vec::new();
    for entry in groups.into_iter().flatten().flatten().flatten() {
        // A home directory may be shared with other machines.
        let base = entry.path();
        let is_here = match fs::read_to_string(base.join(HOST)) {
            Ok(host) => host == host_name(),
            Err(_) => program.parent() == Some(&base),
        };
        if is_here {
            let data = fs::read_link(base.join("data")).unwrap_or(base);
            let name = entry.file_name().to_string_lossy().into_owned();
            servers.push((name, data.join("server")));
        }
    }
    servers
}

fn siblings(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(path.with_file_name("")).into_iter().flatten();
    let paths = entries.flatten().map(|entry| entry.path());
    paths.filter(move |other| other != path)
}

/// Returns an ID for this machine. It combines the kernel's boot ID and the network namespace,
/// because containers on one computer count as separate machines.
fn machine_identity() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let boot = boot.unwrap_or_else(|_| NodeId::random().to_string());
    let network = fs::metadata("/proc/self/ns/net").map_or(0, |it| it.ino());
    format!("{} {network}", boot.trim())
}

fn remove(path: &Path) -> Result<(), Failure> {
    match node::remove::remove_tree(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::io(path, &error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Removes the parents of `path` up to `highest`, for as long as they are empty.
fn remove_empty_parents(path: &Path, highest: &Path) {
    for dir in path
        .ancestors()
        .skip(1)
        .take_while(|dir| dir.starts_with(highest))
    {
        if fs::remove_dir(dir).is_err() {
            break;
        }
    }
}
