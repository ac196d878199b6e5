//! A server: a master, a load balancer, a storage node and a gateway under one supervisor.
//!
//! All roles run the build that the master runs, which differs from the installed one until an
//! upgrade.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use client::escape::quoted;
use client::report::Failure;
use client::{Cluster, Connection};
use master::shell::programs::{self, KeptProgram};
use node::Clock;
use node::directory::default_dir;
use node::program::EXIT_CODE_REMOVED;
use terminal::context::CommandResult;
use terminal::output::print;
use wire::{BuildName, ErrorCode, NodeId, Role};

use crate::layout;
use crate::ready::{PROBE_INTERVAL, PROBE_TIMEOUT, READY_TIMEOUT, can_run};
use crate::server_dir::ServerDir;
use crate::supervisor::{Processes, Signals, Supervised};
use crate::unit::SystemdUnit;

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
    pub dir: ServerDir,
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
        layout::check_formats(&dir)?;

        let service = is_service
            .then(|| SystemdUnit::prepare("server", &dir))
            .transpose()?;
        // Block the signals before any thread starts, because threads inherit the signal mask.
        Ok(Self {
            dir: ServerDir(dir),
            service,
            check_settings,
            signals: Signals::take(false)?,
        })
    }

    /// Runs the server, or installs its unit. A new server fails if one of its processes cannot
    /// start; later, the others keep running.
    pub fn start(self, address: Option<&str>, is_new: bool) -> CommandResult {
        if self.dir.roles().next().is_none() {
            let message = format!("{} has no server", quoted(&self.dir.0));
            return Err(Failure::usage(message)
                .hint("Create one with zg server init or zg join, or use --dir"));
        }

        // An installed unit may already be running, and is restarted below.
        let _lock: Option<File> = self
            .service
            .is_none()
            .then(|| layout::lock(&self.dir.0))
            .transpose()?;
        if address.is_some() {
            self.dir.set_address(address)?;
        }

        let Some(service) = &self.service else {
            let plan = |role: Role| Supervised {
                name: role.word().into(),
                role,
                dir: self.dir.of(role),
                log: None,
                server_keys: self.dir.keys_beside_master(),
            };
            let mut processes = Processes::new("zg server", self.dir.roles().map(plan));
            let result = self.supervise(&mut processes, is_new);
            processes.stop(&self.signals);
            return result;
        };

        service.install(&run_arguments(&self.dir))?;

        let mut connection = self.connect()?;
        service.wait_until_up(
            || self.is_ready(connection.as_mut(), |_| true),
            || self.signals.wait(Some(PROBE_INTERVAL)),
        )?;
        print(&self.ready_line());
        Ok(0)
    }

    fn supervise(&self, processes: &mut Processes, is_new: bool) -> CommandResult {
        let master = master::Config::load(&self.dir.of(Role::Master).settings())
            .ok()
            .map(|config| config.dir);
        let mut build = programs::own_build().clone();
        self.follow_master(master.as_deref(), &mut build, processes);
        if build != *programs::own_build() {
            // The retained build only warns about bad settings, so a mistake would otherwise stop a
            // role at the switch.
            let check = |role: Role| (self.check_settings)(role, &self.dir.of(role).settings());
            self.dir
                .roles()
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
                .dir
                .roles()
                .filter(|role| *role != Role::Gateway)
                .peekable();
            if nodes.peek().is_some() && nodes.all(|role| processes.is_removed(role.word())) {
                return Ok(EXIT_CODE_REMOVED);
            }
        }
    }

    /// Switches the other roles to the build of the master with this data directory, unless that is
    /// already `build`.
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
        // If the binary is missing, the master reports that.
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

    /// Connects with the gateway's key, which every server has unless its gateway was deleted.
    fn connect(&self) -> Result<Option<Connection>, Failure> {
        let Ok(cluster) = Cluster::load(&self.dir.of(Role::Gateway).0) else {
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
            .dir
            .roles()
            .filter(|role| *role != Role::Gateway && is_expected(*role));
        let nodes: Vec<NodeId> = roles
            .filter_map(|role| self.dir.of(role).certificate(role, "").ok()?.node())
            .collect();
        connection.is_none_or(|connection| can_run(connection, &nodes).unwrap_or(false))
    }

    fn ready_line(&self) -> String {
        format!("ready: the server in {} is up", quoted(&self.dir.0))
    }
}

/// Returns the arguments with which `zg` runs an existing server.
pub fn run_arguments(dir: &ServerDir) -> Vec<String> {
    let dir = format!("--dir={}", dir.0.display());
    vec!["server".into(), "run".into(), dir]
}
