//! A server: a master, a load balancer, a storage node and a gateway under one supervisor.
//!
//! All roles run the build that the master runs, which differs from the installed one until an
//! upgrade.

mod directory;

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use client::escape::quoted;
use client::report::Failure;
use client::{Cluster, Connection};
use master::shell::programs::{self, KeptProgram};
use node::directory::default_dir;
use node::program::EXIT_CODE_REMOVED;
use terminal::context::CommandResult;
use wire::{BuildName, NodeId, Role};

use crate::layout;
use crate::ready::{self, PROBE_INTERVAL};
use crate::supervisor::{Event, Signals, Supervised, Supervisor};
use crate::unit::SystemdUnit;

pub use directory::{SERVER_ROLES, ServerDir};

/// Pause between two checks whether the master has switched to another build.
const BUILD_CHECK_INTERVAL: Duration = Duration::from_millis(500);

const LATE: &str = "zg server: not ready yet. A majority of the servers must run, and reach this one at the addresses \
                    in `zg node list`. If its master has joined with a wrong address, remove it with \
                    `zg node remove-master`, delete its directory `master`, and join with a new invitation";

/// Fails if the running program would refuse the settings of a role.
pub type CheckSettings = fn(Role, &Path) -> Result<(), Failure>;

/// A server that is about to be started.
pub struct ServerStart {
    pub dir: ServerDir,
    /// Set if the server is installed as a unit, instead of running in the foreground.
    pub service: Option<SystemdUnit>,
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

    /// Runs the server, or installs its unit, and calls `on_ready` when it is up. A new server
    /// fails if one of its processes cannot start; later, the others keep running.
    pub fn start(&self, address: Option<&str>, is_new: bool, on_ready: impl Fn()) -> CommandResult {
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
            return self.supervise(is_new, on_ready);
        };
        self.install(service)?;
        on_ready();
        Ok(0)
    }

    /// Installs the server's unit, and waits until its nodes are up.
    fn install(&self, service: &SystemdUnit) -> Result<(), Failure> {
        service.install(&self.dir.run_arguments())?;

        let mut connection = self.cluster().map(ready::connect).transpose()?;
        let roles = self.dir.roles().filter(|role| *role != Role::Gateway);
        let nodes: Vec<NodeId> = roles
            .filter_map(|role| self.dir.of(role).certificate(role, "").ok()?.node())
            .collect();
        service.wait_until_up(
            || connection.as_mut().is_none_or(|it| is_up(it, &nodes)),
            || self.signals.wait(Some(PROBE_INTERVAL)),
        )
    }

    fn supervise(&self, is_new: bool, on_ready: impl Fn()) -> CommandResult {
        let plan = |role: Role| Supervised {
            name: role.word().into(),
            role,
            dir: self.dir.of(role),
            log: None,
            server_keys: self.dir.keys_beside_master(),
        };
        let mut supervisor =
            Supervisor::new("zg server", self.dir.roles().map(plan), &self.signals);

        let master = master::Config::load(&self.dir.of(Role::Master).settings())
            .ok()
            .map(|config| config.dir);
        let mut build = programs::own_build().clone();
        follow_master(master.as_deref(), &mut build, &mut supervisor);
        if build != *programs::own_build() {
            // The retained build only warns about bad settings, so a mistake would otherwise stop a
            // role at the switch.
            for role in self.dir.roles() {
                (self.check_settings)(role, &self.dir.of(role).settings())?;
            }
        }

        supervisor.start(self.cluster(), |it, nodes| Ok(is_up(it, nodes)), is_new)?;
        loop {
            match supervisor.next_event(BUILD_CHECK_INTERVAL)? {
                Event::Ready => on_ready(),
                Event::Late => node::log::print(tracing::Level::WARN, LATE),
                Event::Tick => follow_master(master.as_deref(), &mut build, &mut supervisor),
                Event::AllEnded => return Ok(EXIT_CODE_REMOVED),
                Event::StopRequested => return Ok(0),
            }
        }
    }

    /// The cluster with the gateway's key, which every server has unless its gateway was deleted.
    fn cluster(&self) -> Option<Cluster> {
        Cluster::load(&self.dir.of(Role::Gateway).0).ok()
    }
}

/// True if the server's nodes are up. A server keeps running whatever the masters answer.
fn is_up(connection: &mut Connection, nodes: &[NodeId]) -> bool {
    ready::can_run(connection, nodes).unwrap_or(false)
}

/// Switches the other roles to the build of the master with this data directory, unless that is
/// already `build`.
fn follow_master(master: Option<&Path>, build: &mut BuildName, supervisor: &mut Supervisor<'_>) {
    let Some((dir, needed)) = master.and_then(|dir| Some((dir, programs::build_of(dir)?))) else {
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
    supervisor.use_program(kept);
    *build = needed;
}
