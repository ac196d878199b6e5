//! The environment variables and files that describe the gang's members to programs and launchers.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use job::gang::parse_counts;

use crate::Roster;
use crate::mpi::Library;

/// The environment variable that passes the `Roster` to the agent, as JSON.
pub const ROSTER_VARIABLE: &str = "ZG_ROSTER";

/// The symlink to the agent's directory in `/proc`.
pub(crate) const AGENT_LINK: &str = "agent";

/// Environment variables of Open MPI 4, Open MPI 5, MPICH and Intel MPI, each with the file that it
/// points to.
const FILES: [(&str, &str); 8] = [
    ("OMPI_MCA_plm_rsh_agent", "launcher"),
    ("OMPI_MCA_orte_default_hostfile", "open-mpi"),
    ("PRTE_MCA_plm_ssh_agent", "launcher"),
    ("PRTE_MCA_prte_default_hostfile", "open-mpi"),
    ("HYDRA_LAUNCHER_EXEC", "launcher"),
    ("HYDRA_HOST_FILE", "hydra"),
    ("I_MPI_HYDRA_BOOTSTRAP_EXEC", "launcher"),
    ("I_MPI_HYDRA_HOST_FILE", "hydra"),
];

/// Makes MPI use the files in `FILES` even if Slurm's environment variables are set. The worker has
/// already chosen the CPUs.
const SETTINGS: [(&str, &str); 12] = [
    ("OMPI_MCA_plm", "^slurm"),
    ("OMPI_MCA_ras", "^slurm"),
    ("OMPI_MCA_plm_rsh_no_tree_spawn", "1"),
    ("OMPI_MCA_hwloc_base_binding_policy", "none"),
    ("PRTE_MCA_plm", "^slurm"),
    ("PRTE_MCA_ras", "^slurm"),
    ("PRTE_MCA_plm_ssh_no_tree_spawn", "1"),
    ("PRTE_MCA_hwloc_default_binding_policy", "none"),
    ("HYDRA_LAUNCHER", "rsh"),
    // Otherwise all ranks would inherit the environment variables that describe member 0.
    ("HYDRA_ENV", "none"),
    ("HYDRA_RMK", "user"),
    ("I_MPI_HYDRA_BOOTSTRAP", "rsh"),
];

/// The defaults of torchrun's options.
const TORCHRUN: [&str; 4] = [
    "PET_NNODES",
    "PET_NODE_RANK",
    "PET_MASTER_ADDR",
    "PET_MASTER_PORT",
];

/// Environment variables that name the network interface for reaching the other members.
const INTERFACES: [&str; 2] = ["HYDRA_IFACE", "GLOO_SOCKET_IFNAME"];
/// Open MPI forwards its environment variables to all members, so this one names a network instead
/// of an interface. Without it, Open MPI also tries addresses that every machine has, such as the
/// address of Docker's bridge, and hangs.
const NETWORK: &str = "OMPI_MCA_btl_tcp_if_include";
/// Addresses with a shorter common prefix are not considered to be in the same network.
const PREFIX_LENGTH_MIN: u32 = 8;

fn guards() -> [(&'static str, String); 2] {
    Library::ALL.map(|library| library.guard("mpirun without --on-each"))
}

/// True for an environment variable that is set only because this process runs in a member. Jobs
/// submitted from here must not inherit it.
pub fn is_launcher_variable(name: &str) -> bool {
    let mut names = FILES.iter().chain(&SETTINGS).map(|(name, _)| name);
    let is_listed = names.any(|listed| *listed == name)
        || TORCHRUN.contains(&name)
        || INTERFACES.contains(&name)
        || name == NETWORK
        || guards().contains(&(name, std::env::var(name).unwrap_or_default()));
    is_listed && own_directory().is_some()
}

/// The directory of the member that this process runs in.
pub(crate) fn own_directory() -> Option<PathBuf> {
    let hosts = PathBuf::from(std::env::var_os("ZG_HOSTFILE")?);
    Some(hosts.parent()?.to_owned())
}

impl Roster {
    /// The member's environment variables that a job cannot override. `directory` contains the
    /// member's files.
    pub fn variables(&self, directory: &Path) -> Vec<(&'static str, OsString)> {
        let own = [
            "ZG_NODES",
            "ZG_NODE_RANK",
            "ZG_HEAD_ADDRESS",
            "ZG_HEAD_PORT",
        ];
        let values = [
            self.peers.len().to_string(),
            self.rank.to_string(),
            self.peers[0].ip.to_string(),
            self.head_port.to_string(),
        ]
        .map(OsString::from);

        let mut variables = vec![
            ("ZG_NODE_ADDRESS", self.own().ip.to_string().into()),
            ("ZG_HOSTS", self.hosts().join(" ").into()),
            ("ZG_HOSTFILE", directory.join("hosts").into()),
        ];
        variables.extend(own.into_iter().zip(values.clone()));
        // A Slurm job step may use only some of the members.
        if !self.is_of_slurm {
            variables.extend(TORCHRUN.into_iter().zip(values));
        }

        variables.extend(FILES.map(|(name, file)| (name, directory.join(file).into())));
        variables.extend(SETTINGS.map(|(name, value)| (name, value.into())));
        variables
    }

    /// The environment variables that a job can override.
    pub fn default_variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = Vec::new();
        if self.is_on_each && 1 < self.peers.len() {
            variables.extend(guards());
        }

        let (interface, network) = if self.is_local() {
            (Some("lo".into()), Some("lo".into()))
        } else {
            (node::interface_with(self.own().ip), self.network())
        };
        if let Some(interface) = interface {
            variables.extend(INTERFACES.map(|name| (name, interface.clone())));
        }
        variables.extend(network.map(|network| (NETWORK, network)));
        variables
    }

    /// The smallest IPv4 network that contains all members, such as `10.0.0.0/30`.
    fn network(&self) -> Option<String> {
        let bits = |ip| match ip {
            IpAddr::V4(ip) => Some(ip.to_bits()),
            IpAddr::V6(_) => None,
        };
        let first = bits(self.peers[0].ip)?;

        let mut length = u32::BITS;
        for peer in &self.peers {
            length = length.min((first ^ bits(peer.ip)?).leading_zeros());
        }

        (PREFIX_LENGTH_MIN <= length).then(|| {
            let base = Ipv4Addr::from_bits(first & (u32::MAX << (u32::BITS - length)));
            format!("{base}/{length}")
        })
    }

    /// The value of `ROSTER_VARIABLE`.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("it has only texts and numbers")
    }

    /// Creates the member's directory. Must be called by the member's agent.
    pub(crate) fn write_files(&self, directory: &Path) -> io::Result<()> {
        let agent = std::process::id();
        let bin = directory.join("bin");
        DirBuilder::new().recursive(true).mode(0o700).create(&bin)?;
        symlink(format!("/proc/{agent}"), directory.join(AGENT_LINK))?;
        symlink(format!("/proc/{agent}/exe"), bin.join("zg"))?;

        let mut hosts = String::new();
        let mut open_mpi = String::new();
        let mut hydra = String::new();
        for (host, slots) in self.hosts().into_iter().zip(self.slots()) {
            hosts += &format!("{host}\n");
            open_mpi += &format!("{host} slots={slots}\n");
            hydra += &format!("{host}:{slots}\n");
        }
        fs::write(directory.join("hosts"), hosts)?;
        fs::write(directory.join("open-mpi"), open_mpi)?;
        fs::write(directory.join("hydra"), hydra)?;

        let line = format!("exec /proc/{agent}/exe on \"$@\"");
        let launcher = directory.join("launcher");
        fs::write(&launcher, format!("#!/bin/sh\n{line}\n"))?;
        fs::set_permissions(launcher, Permissions::from_mode(0o700))
    }

    /// The number of MPI ranks for each member.
    fn slots(&self) -> Vec<u32> {
        let tasks = std::env::var("SLURM_TASKS_PER_NODE").ok();
        let tasks = tasks.and_then(|text| parse_counts(&text));
        tasks
            .filter(|counts| self.is_of_slurm && counts.len() == self.peers.len())
            .unwrap_or_else(|| self.peers.iter().map(|peer| peer.cpus).collect())
    }
}
