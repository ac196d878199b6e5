//! The directory of a server, and how a server creates or joins a cluster.
//!
//! The directory has one subdirectory for each role. The first server's directory is also the
//! operator's cluster directory.

use std::path::PathBuf;

use client::escape::quoted;
use client::report::Failure;
use node::Invitation;
use node::directory::{ProcessDir, host_name};
use node::join::JoinOptions;
use node::program::PlaceArguments;
use node::settings::Server;
use wire::{ClientKey, Hash, Role};

use crate::layout::{self, BoundEndpoints, LOOPBACK, Layout, Place, PlaceKind};

/// The roles of a server. The master is first, because the other roles get its local address when
/// they join.
pub const SERVER_ROLES: [Role; 4] = [
    Role::Master,
    Role::LoadBalancer,
    Role::Storage,
    Role::Gateway,
];

/// The absolute path of a server's directory. It need not exist yet.
pub struct ServerDir(pub PathBuf);

impl ServerDir {
    pub fn of(&self, role: Role) -> ProcessDir {
        ProcessDir(self.0.join(role.word()))
    }

    /// The roles that have a directory. The directory of a removed process may have been deleted.
    pub fn roles(&self) -> impl Iterator<Item = Role> {
        SERVER_ROLES
            .into_iter()
            .filter(|role| self.of(*role).is_complete())
    }

    /// True if the cluster was created here.
    pub fn is_initial_master(&self) -> bool {
        self.0.join("cluster.toml").exists()
    }

    /// True if the directory belongs to a server that has joined a cluster. Unlike the directory of
    /// an interrupted cluster creation, it has no operator files.
    pub fn has_joined(&self) -> bool {
        !self.0.join("keys").exists() && self.roles().next().is_some()
    }

    /// Writes the files of a new cluster.
    pub fn create_cluster(&self, place: &PlaceArguments) -> Result<Layout, Failure> {
        self.lay_out(&machine_name(place), place.address.as_deref(), None, None)
    }

    /// Writes the files of a cluster's first server. The master of a restored cluster prefers its
    /// old port, and has a receipt key already.
    pub(crate) fn lay_out(
        &self,
        machine: &str,
        address: Option<&str>,
        master_port: Option<u16>,
        receipt_key: Option<Hash>,
    ) -> Result<Layout, Failure> {
        let place_of = |role: Role| Place {
            name: machine.to_owned(),
            directory: role.word().into(),
            role,
            location: PlaceKind::Here {
                address: address.map(str::to_owned),
                port: master_port.filter(|_| role == Role::Master),
            },
        };
        Layout::init(&self.0, SERVER_ROLES.map(place_of).into(), receipt_key)
    }

    /// The arguments with which `zg` runs this server.
    pub(crate) fn run_arguments(&self) -> Vec<String> {
        let dir = format!("--dir={}", self.0.display());
        vec!["server".into(), "run".into(), dir]
    }

    /// Accepts the invitations of the roles that have no directory yet. Returns false if there is
    /// none.
    pub fn join(
        &self,
        invitations: &[Invitation],
        place: &PlaceArguments,
    ) -> Result<bool, Failure> {
        let mut missing: Vec<&Invitation> = invitations.iter().collect();
        missing.retain(|invitation| !self.of(invitation.role).is_complete());

        let _lock = layout::lock(&layout::open_kept(&self.0)?)?;
        for invitation in &missing {
            self.check_cluster(invitation)?;
            let options = JoinOptions {
                local_master: self.local_master()?,
                ..place.join_options()
            };
            invitation.accept(&self.of(invitation.role), &options)?;
        }
        Ok(!missing.is_empty())
    }

    /// Changes or removes the setting `address` of the server's nodes.
    pub fn set_address(&self, address: Option<&str>) -> Result<(), Failure> {
        for role in self.roles().filter(|role| *role != Role::Gateway) {
            self.of(role).set_address(address)?;
        }
        Ok(())
    }

    /// See `NodeRecord::server_keys`.
    pub fn keys_beside_master(&self) -> Vec<ClientKey> {
        let roles = self.roles().filter(|role| *role != Role::Master);
        let of_roles = roles.filter_map(|role| self.of(role).public_key(role));
        let of_operator = ProcessDir(self.0.clone()).public_key(Role::Client);
        of_roles.chain(of_operator).collect()
    }

    /// Refuses to complete this server with the invitation of another cluster.
    fn check_cluster(&self, invitation: &Invitation) -> Result<(), Failure> {
        let Some(local) = self.local_master()? else {
            return Ok(());
        };

        let settings = self.of(Role::Master).settings();
        let text = node::text::read(&settings).map_err(|error| Failure::io(&settings, &error))?;
        let is_known =
            |master: &Server| master.key == local.key || text.contains(&wire::z85(&master.key.0));
        if invitation.masters.iter().any(is_known) {
            return Ok(());
        }

        let message = format!(
            "{} contains part of another cluster's server",
            quoted(&self.0)
        );
        Err(Failure::usage(message).hint("Use that cluster's invitation, or another --dir"))
    }

    fn local_master(&self) -> Result<Option<Server>, Failure> {
        let dir = self.of(Role::Master);
        if !dir.is_complete() {
            return Ok(None);
        }
        Ok(Some(Server {
            endpoint: node::with_host(&BoundEndpoints::of(&dir)?.bind, LOOPBACK),
            key: dir.certificate(Role::Master, "")?.public,
        }))
    }
}

fn machine_name(place: &PlaceArguments) -> String {
    place.name.clone().unwrap_or_else(host_name)
}
