//! A server: a master, a load balancer, a storage node and a gateway under one supervisor.
//!
//! The directory of a server has one subdirectory for each role. That of the first server is also
//! the operator's cluster directory. All roles run the build that the master runs, which differs
//! from the installed one until an upgrade.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::escape::quoted;
use client::report::Failure;
use client::{Cluster, Connection};
use master::shell::programs::{self, KeptProgram};
use node::directory::{ProcessDir, default_dir};
use node::program::EXIT_CODE_REMOVED;
use node::settings::Server;
use node::{Announcer, Clock, Invitation};
use terminal::context::CommandResult;
use terminal::output::print;
use wire::{BuildName, ErrorCode, NodeId, Role};

use crate::layout::{self, BoundEndpoints, LOOPBACK};
use crate::ready::{PROBE_INTERVAL, PROBE_TIMEOUT, READY_TIMEOUT, can_run};
use crate::supervisor::{Processes, Signals, Supervised};
use crate::unit::SystemdUnit;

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

/// Fails if the running program would refuse the settings of a role.
pub type CheckSettings = fn(Role, &Path) -> Result<(), String>;

/// A server that is about to be started.
pub struct ServerStart {
    /// An absolute path.
    pub dir: PathBuf,
    service: Option<SystemdUnit>,
    check_settings: CheckSettings,
    signals: Signals,
}

impl ServerStart {
    pub fn new(
        dir: Option<&Path>,
        is_service: bool,
        check_settings: CheckSettings,
    ) -> Result<Self, Failure> {
        let dir = dir.map_or_else(|| default_dir("server"), Path::to_owned);
        let dir = std::path::absolute(&dir).map_err(|error| Failure::io(&dir, &error))?;
        let service = is_service
            .then(|| SystemdUnit::prepare("server", &dir))
            .transpose()?;
        // This must happen before any thread starts, because threads inherit the signal mask.
        Ok(Self {
            dir,
            service,
            check_settings,
            signals: Signals::take(false)?,
        })
    }

    pub fn dir_of(&self, role: Role) -> ProcessDir {
        ProcessDir(self.dir.join(role.word()))
    }

    /// True if the directory is that of a server which has joined a cluster. Unlike an interrupted
    /// founding, it has no files of an operator.
    pub fn has_joined(&self) -> bool {
        !self.dir.join("keys").exists() && self.roles().next().is_some()
    }

    /// The roles that have a directory. That of a removed process may have been deleted.
    fn roles(&self) -> impl Iterator<Item = Role> {
        SERVER_ROLES
            .into_iter()
            .filter(|role| self.dir_of(*role).is_complete())
    }

    /// Refuses to complete this server with the invitation of another cluster.
    pub fn check_cluster(&self, invitation: &Invitation) -> Result<(), Failure> {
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

    pub fn local_master(&self) -> Result<Option<Server>, Failure> {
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

    /// Runs the server, or installs its unit. A new server fails if one of its processes cannot
    /// start; later, the others keep running.
    pub fn start(self, address: Option<&str>, is_new: bool) -> CommandResult {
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

        let mut connection = self.connect()?;
        service.wait_until_up(
            || self.is_ready(connection.as_mut(), |_| true),
            || self.signals.wait(Some(PROBE_INTERVAL)),
        )?;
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
            let check = |role: Role| (self.check_settings)(role, &self.dir_of(role).settings());
            self.roles()
                .try_for_each(check)
                .map_err(|why| Failure::new(ErrorCode::ClusterInvalid, why))?;
        }
        processes.start_all()?;

        let clock = Clock::new();
        let mut connection = self.connect()?;
        let late_at = clock.now() + READY_TIMEOUT;
        let mut is_ready = false;
        let mut is_late = false;
        loop {
            if !is_ready
                && self.is_ready(connection.as_mut(), |role| {
                    !processes.is_removed(role.word())
                })
            {
                is_ready = true;
                connection = None;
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

    /// Moves the other roles to the build of the master with this data directory, unless that is
    /// `build` already.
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
