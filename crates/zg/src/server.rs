//! `zg server`: a master, a load balancer, a storage node and a gateway under one supervisor.
//!
//! The directory of a server has one subdirectory for each role. That of the first server is also the operator's cluster
//! directory. All roles run the build that the master runs, which differs from the installed one until an upgrade.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use client::{Cluster, Connection};
use master::shell::programs::{self, KeptProgram};
use node::directory::{ProcessDir, default_dir, host_name};
use node::join::JoinOptions;
use node::program::{EXIT_CODE_REMOVED, PlaceArguments};
use node::settings::Server;
use node::{Announcer, Clock, Invitation};
use wire::{BuildName, ErrorCode, NodeId, Role};

use super::cluster::use_new_cluster;
use super::context::{CommandResult, Context};
use super::dev::{PROBE_INTERVAL, PROBE_TIMEOUT, READY_TIMEOUT, can_run};
use super::failure::Failure;
use super::layout::{self, BoundEndpoints, LOOPBACK, Layout, Place, PlaceKind};
use super::output::{print, quoted};
use super::role;
use super::service::SystemdUnit;
use super::supervisor::{Processes, Signals, Supervised};

/// The master is first, because the others get its local address when they join.
pub const SERVER_ROLES: [Role; 4] = [
    Role::Master,
    Role::LoadBalancer,
    Role::Storage,
    Role::Gateway,
];

/// Pause between two checks of a server that is not ready after `READY_TIMEOUT`.
const LATE_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Pause between two checks whether the master has switched to another build.
const BUILD_CHECK_INTERVAL: Duration = Duration::from_millis(500);

const LATE: &str = "zg server: not ready yet. A majority of the servers must run, and reach this one at the addresses \
                    in `zg node list`. If its master has joined with a wrong address, remove it with \
                    `zg node remove-master`, delete its directory `master`, and join with a new invitation";

#[derive(Subcommand)]
pub enum ServerCommand {
    /// Found a cluster, and run its first server
    ///
    /// A server runs a master, a load balancer, a storage node and a gateway. You become the operator, and `zg` uses
    /// this cluster from now on. Add machines with `zg invite`; with three servers, any one may fail. If the directory
    /// has a server already, this runs it again.
    Init {
        #[command(flatten)]
        place: PlaceArguments,
        /// Install and start a systemd unit instead of running in the foreground
        #[arg(long)]
        service: bool,
    },
    /// Run the server that `zg server init` or `zg join` has created on this machine
    Run {
        /// Its directory [default: below /var/lib/ziggurat, or ~/.local/state/ziggurat]
        #[arg(long)]
        dir: Option<PathBuf>,
    },
}

impl ServerCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Init { place, service } => {
                let server = ServerStart::new(place.dir.as_deref(), service)?;
                let is_new = !server.dir.join("cluster.toml").exists() && !server.has_joined();
                if is_new {
                    found(context, &server.dir, &place)?;
                }
                server.start(place.address.as_deref(), is_new)
            }
            Self::Run { dir } => ServerStart::new(dir.as_deref(), false)?.start(None, false),
        }
    }
}

fn node_name(place: &PlaceArguments, role: Role) -> String {
    format!("{}-{role}", place.name.clone().unwrap_or_else(host_name))
}

/// Writes the files of a new cluster, and makes it the one that commands use.
fn found(context: &Context, dir: &Path, place: &PlaceArguments) -> Result<(), Failure> {
    let place_of = |role: Role| Place {
        name: node_name(place, role),
        folder: role.word().into(),
        role,
        location: PlaceKind::Here {
            address: place.address.clone(),
            port: None,
        },
    };
    let layout = Layout::init(dir, SERVER_ROLES.map(place_of).into(), None)?;
    let master = &layout.nodes[0];
    let endpoint = Announcer::new(place.address.as_deref(), []).endpoint(None, &master.bind);
    context.output.note(&format!(
        "founded a cluster in {}; other machines reach it at {endpoint}",
        quoted(dir)
    ));
    let name = place
        .name
        .clone()
        .unwrap_or_else(host_name)
        .replace('/', "-");
    use_new_cluster(context, &name, dir);
    context
        .output
        .note("to add machines: zg invite worker, or zg invite server --uses 2");
    Ok(())
}

/// Joins a cluster with the invitations of a server's processes, and runs the server.
pub fn join(
    context: &Context,
    invitations: &[Invitation],
    place: &PlaceArguments,
    is_service: bool,
) -> CommandResult {
    let server = ServerStart::new(place.dir.as_deref(), is_service)?;
    let missing = invitations
        .iter()
        .filter(|invitation| !server.dir_of(invitation.role).is_complete());
    let missing: Vec<&Invitation> = missing.collect();
    if missing.is_empty() {
        context.output.note(&format!(
            "{} has a server already, so the invitation is not used",
            quoted(&server.dir)
        ));
    }
    let lock = layout::lock(&layout::open_kept(&server.dir)?)?;
    for invitation in &missing {
        server.check_cluster(invitation)?;
        let (name, local_master) = (
            Some(node_name(place, invitation.role)),
            server.local_master()?,
        );
        invitation.accept(
            &server.dir_of(invitation.role),
            &JoinOptions {
                name,
                local_master,
                ..place.join_options()
            },
        )?;
    }
    drop(lock);
    server.start(place.address.as_deref(), !missing.is_empty())
}

/// A server that is about to be started.
struct ServerStart {
    /// An absolute path.
    dir: PathBuf,
    service: Option<SystemdUnit>,
    signals: Signals,
}

impl ServerStart {
    fn new(dir: Option<&Path>, is_service: bool) -> Result<Self, Failure> {
        if !role::is_built_in(Role::Gateway) {
            return Err(Failure::usage("this zg was built without the gateway")
                .hint("Use cargo build --release"));
        }
        let dir = dir.map_or_else(|| default_dir("server"), Path::to_owned);
        let dir = std::path::absolute(&dir).map_err(|error| Failure::io(&dir, &error))?;
        let service = is_service
            .then(|| SystemdUnit::prepare("server", &dir))
            .transpose()?;
        // This must happen before any thread starts, because threads inherit the signal mask.
        Ok(Self {
            dir,
            service,
            signals: Signals::take(false)?,
        })
    }

    fn dir_of(&self, role: Role) -> ProcessDir {
        ProcessDir(self.dir.join(role.word()))
    }

    /// True if the directory is that of a server which has joined a cluster. Unlike an interrupted founding, it has no
    /// files of an operator.
    fn has_joined(&self) -> bool {
        !self.dir.join("keys").exists() && self.roles().next().is_some()
    }

    /// The roles that have a directory. That of a removed process may have been deleted.
    fn roles(&self) -> impl Iterator<Item = Role> {
        SERVER_ROLES
            .into_iter()
            .filter(|role| self.dir_of(*role).is_complete())
    }

    /// Refuses to complete this server with the invitation of another cluster.
    fn check_cluster(&self, invitation: &Invitation) -> Result<(), Failure> {
        let Some(local) = self.local_master()? else {
            return Ok(());
        };
        let settings = self.dir_of(Role::Master).settings();
        let text =
            std::fs::read_to_string(&settings).map_err(|error| Failure::io(&settings, &error))?;
        let is_known =
            |master: &Server| master.key == local.key || text.contains(&wire::z85(&master.key.0));
        if invitation.masters.iter().any(is_known) {
            return Ok(());
        }
        let message = format!(
            "{} has part of a server of another cluster",
            quoted(&self.dir)
        );
        Err(Failure::usage(message).hint("Use that cluster's invitation, or another --dir"))
    }

    fn local_master(&self) -> Result<Option<Server>, Failure> {
        let dir = self.dir_of(Role::Master);
        if !dir.is_complete() {
            return Ok(None);
        }
        let endpoint =
            Announcer::new(Some(LOOPBACK), []).endpoint(None, &BoundEndpoints::of(&dir)?.bind);
        Ok(Some(Server {
            endpoint,
            key: dir.certificate(Role::Master, "")?.public,
        }))
    }

    /// Runs the server, or installs its unit. A new server fails if one of its processes cannot start; later, the
    /// others keep running.
    fn start(self, address: Option<&str>, is_new: bool) -> CommandResult {
        if self.roles().next().is_none() {
            let message = format!("{} has no server", quoted(&self.dir));
            return Err(Failure::usage(message)
                .hint("Create one with zg server init or zg join, or use --dir"));
        }
        // An installed unit may run, and is restarted below.
        let _lock: Option<File> = self
            .service
            .is_none()
            .then(|| layout::lock(&self.dir))
            .transpose()?;
        for role in self.roles().filter(|role| *role != Role::Gateway) {
            address
                .map(|address| self.dir_of(role).set_address(address))
                .transpose()?;
        }
        let Some(service) = &self.service else {
            let plan = |role: Role| Supervised {
                name: role.word().into(),
                role,
                dir: self.dir_of(role),
                log: None,
            };
            let mut processes = Processes::new("zg server", self.roles().map(plan));
            let result = self.supervise(&mut processes, is_new);
            processes.stop(&self.signals);
            return result;
        };
        service.install(&[
            "server".into(),
            "run".into(),
            format!("--dir={}", self.dir.display()),
        ])?;
        let (clock, mut connection) = (Clock::new(), self.connect()?);
        let deadline = clock.now() + READY_TIMEOUT;
        while !self.is_ready(connection.as_mut(), |_| true) {
            if self.signals.wait(Some(PROBE_INTERVAL)) || clock.now() > deadline {
                return Err(
                    Failure::new(ErrorCode::RoleFailed, "the server is not ready yet")
                        .hint(service.log_hint()),
                );
            }
        }
        print(&self.ready_line());
        Ok(0)
    }

    fn supervise(&self, processes: &mut Processes, is_new: bool) -> CommandResult {
        let master = master::Config::load(&self.dir_of(Role::Master).settings())
            .ok()
            .map(|config| config.dir);
        let mut build = programs::own_build().clone();
        self.follow_master(master.as_deref(), &mut build, processes);
        if build != *programs::own_build() {
            // The kept program only warns, so a mistake would otherwise stop a role at the switch.
            let check = |role: Role| role::check_settings(role, &self.dir_of(role).settings());
            self.roles()
                .try_for_each(check)
                .map_err(|why| Failure::new(ErrorCode::ClusterInvalid, why))?;
        }
        processes.start_all()?;
        let (clock, mut connection) = (Clock::new(), self.connect()?);
        let late_at = clock.now() + READY_TIMEOUT;
        let (mut is_ready, mut is_late) = (false, false);
        loop {
            if !is_ready
                && self.is_ready(connection.as_mut(), |role| {
                    !processes.is_removed(role.word())
                })
            {
                (is_ready, connection) = (true, None);
                print(&self.ready_line());
            }
            if !is_ready && !is_late && clock.now() >= late_at {
                is_late = true;
                node::log::print(tracing::Level::WARN, LATE);
            }
            let probe = (!is_ready).then_some(if is_late {
                LATE_PROBE_INTERVAL
            } else {
                PROBE_INTERVAL
            });
            if self.signals.wait(
                probe
                    .into_iter()
                    .chain(processes.next_start())
                    .chain([BUILD_CHECK_INTERVAL])
                    .min(),
            ) {
                return Ok(0);
            }
            self.follow_master(master.as_deref(), &mut build, processes);
            processes.restart_ended(is_new && !is_ready)?;
            let mut nodes = self
                .roles()
                .filter(|role| *role != Role::Gateway)
                .peekable();
            if nodes.peek().is_some() && nodes.all(|role| processes.is_removed(role.word())) {
                return Ok(EXIT_CODE_REMOVED);
            }
        }
    }

    /// Moves the other roles to the build of the master with this data directory, unless that is `build` already.
    fn follow_master(
        &self,
        master: Option<&Path>,
        build: &mut BuildName,
        processes: &mut Processes,
    ) {
        let Some((dir, needed)) = master.and_then(|dir| Some((dir, programs::build_of(dir)?)))
        else {
            return;
        };
        if needed == *build {
            return;
        }
        // If the program is missing, the master says so.
        let kept = (needed != *programs::own_build())
            .then(|| KeptProgram::open(dir, &needed).ok())
            .flatten();
        let running = if kept.is_some() {
            &needed
        } else {
            programs::own_build()
        };
        node::log::print(
            tracing::Level::INFO,
            &format!("zg server: the other roles run build {running}"),
        );
        processes.use_program(kept, &self.signals);
        *build = needed;
    }

    /// A connection with the gateway's key, which every server has, unless its gateway was deleted.
    fn connect(&self) -> Result<Option<Connection>, Failure> {
        let Ok(cluster) = Cluster::load(&self.dir_of(Role::Gateway).0) else {
            return Ok(None);
        };
        let mut connection = Connection::open(cluster)?;
        connection.timeout = PROBE_TIMEOUT;
        Ok(Some(connection))
    }

    fn is_ready(
        &self,
        connection: Option<&mut Connection>,
        is_expected: impl Fn(Role) -> bool,
    ) -> bool {
        let roles = self
            .roles()
            .filter(|role| *role != Role::Gateway && is_expected(*role));
        let nodes: Vec<NodeId> = roles
            .filter_map(|role| self.dir_of(role).certificate(role, "").ok()?.node())
            .collect();
        connection.is_none_or(|connection| can_run(connection, &nodes).unwrap_or(false))
    }

    fn ready_line(&self) -> String {
        let gateway = BoundEndpoints::of(&self.dir_of(Role::Gateway));
        let page = gateway.map_or(String::new(), |gateway| {
            format!("; its gateway listens on {}", gateway.bind)
        });
        format!("ready: the server in {} is up{page}", quoted(&self.dir))
    }
}
