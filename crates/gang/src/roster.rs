//! The members of a gang, with the names and addresses that its programs use.
//!
//! Every worker derives the same names from the same list. A member has the name of its worker,
//! which `/etc/hosts` resolves inside the sandboxes. Where that is not possible, all members are
//! identified by their addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use wire::gang::{GangStart, MemberAddress};
use wire::job::JobSpec;

/// A gang, as one of its members sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Roster {
    /// This member's index in `peers`.
    pub rank: usize,
    pub peers: Vec<Peer>,
    pub(crate) secret: [u8; 32],
    pub(crate) head_port: u16,
    /// The port of the file server of member 0.
    pub(crate) files_port: u16,
    pub(crate) is_on_each: bool,
    pub(crate) is_of_slurm: bool,
}

/// One member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Peer {
    /// A name or an address that all members can resolve.
    pub host: String,
    /// The number of CPUs allocated to the member, rounded up.
    pub cpus: u32,
    pub worker: String,
    pub(crate) machine: String,
    pub(crate) ip: IpAddr,
    pub(crate) port: u16,
}

#[derive(Debug, thiserror::Error)]
#[error("'{word}' is not a member of this chunk. Its members are: {hosts}")]
pub struct UnknownHost {
    word: String,
    hosts: String,
}

impl Roster {
    pub fn new(gang: &GangStart, spec: &JobSpec) -> Self {
        let members = &gang.members;
        let has_sandboxes = members.iter().all(|member| member.has_sandbox);
        let is_named = has_sandboxes && have_usable_names(members);
        let is_local = members.iter().all(|member| member.ip == members[0].ip);

        let mut peers = Vec::new();
        for (member, number) in members.iter().zip(1..=u8::MAX) {
            let announced = member.ip.parse().ok().filter(|_| !is_local);
            let ip = announced.unwrap_or(IpAddr::V4(Ipv4Addr::new(127, 0, 0, number)));
            peers.push(Peer {
                host: if is_named {
                    member.name.clone()
                } else {
                    ip.to_string()
                },
                cpus: member.cpus,
                worker: member.name.clone(),
                machine: member.host_name.clone(),
                ip,
                port: member.port,
            });
        }

        Self {
            rank: gang.rank as usize,
            peers,
            secret: gang.secret.0,
            head_port: members[0].free_port,
            files_port: members[0].files_port,
            is_on_each: spec.command.is_on_each,
            is_of_slurm: spec.is_of_slurm(),
        }
    }

    pub fn own(&self) -> &Peer {
        &self.peers[self.rank]
    }

    pub(crate) fn hosts(&self) -> Vec<&str> {
        self.peers.iter().map(|peer| &*peer.host).collect()
    }

    /// True if all members are on one machine.
    pub(crate) fn is_local(&self) -> bool {
        self.peers.iter().all(|peer| peer.ip.is_loopback())
    }

    /// Returns the rank of the member with the given host, worker name, address, machine name or
    /// rank.
    pub fn find(&self, word: &str) -> Result<usize, UnknownHost> {
        let peers = || self.peers.iter();
        let found = peers()
            .position(|peer| peer.host == word)
            .or_else(|| word.parse().ok().filter(|rank| *rank < self.peers.len()))
            .or_else(|| peers().position(|peer| peer.worker == word))
            .or_else(|| (word == "localhost" || word == self.own().machine).then_some(self.rank))
            .or_else(|| peers().position(|peer| word.parse() == Ok(peer.ip)))
            .or_else(|| peers().position(|peer| peer.machine == word));

        found.ok_or_else(|| UnknownHost {
            word: word.to_owned(),
            hosts: self.hosts().join(" "),
        })
    }

    /// The entries for `/etc/hosts`. Many programs identify themselves by their machine's host
    /// name.
    pub fn host_entries(&self) -> Vec<(IpAddr, &str)> {
        let machines = std::iter::once(self.own()).chain(&self.peers);
        let machines = machines.map(|peer| (peer.ip, &*peer.machine));
        let hosts = self.peers.iter().map(|peer| (peer.ip, &*peer.host));

        let mut seen = BTreeSet::new();
        hosts
            .chain(machines)
            .filter(|(_, name)| node::is_plain_host_name(name) && seen.insert(*name))
            .collect()
    }
}

/// False if a worker's name is not a valid host name, or could refer to another member.
fn have_usable_names(members: &[MemberAddress]) -> bool {
    let mut seen = BTreeSet::new();
    members.iter().all(|member| {
        let mut elsewhere = members.iter().filter(|other| other.ip != member.ip);
        // MPI ignores everything after a dot.
        node::is_plain_host_name(&member.name)
            && !member.name.contains('.')
            && seen.insert(member.name.to_lowercase())
            && elsewhere.all(|other| other.host_name != member.name)
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Each member is `WORKER MACHINE IP`.
    pub(crate) fn a_roster(members: &[&str], has_sandbox: bool) -> Roster {
        let mut gang = GangStart {
            rank: 0,
            members: Vec::new(),
            secret: wire::Hash([7; 32]),
        };
        for member in members {
            let words: Vec<&str> = member.split(' ').collect();
            gang.members.push(MemberAddress {
                name: words[0].into(),
                host_name: words[1].into(),
                ip: words[2].into(),
                has_sandbox,
                ..MemberAddress::default()
            });
        }
        Roster::new(&gang, &JobSpec::default())
    }

    #[test]
    fn a_member_is_found_by_any_of_its_names() {
        let roster = a_roster(&["a x 10.0.0.1", "b y 10.0.0.2"], true);

        for word in ["b", "y", "10.0.0.2", "1"] {
            assert_eq!(roster.find(word).ok(), Some(1), "{word}");
        }
        assert_eq!(
            roster.find("2").unwrap_err().to_string(),
            "'2' is not a member of this chunk. Its members are: a b"
        );
    }

    #[test]
    fn members_are_called_by_their_addresses_where_names_would_mislead() {
        for second in ["A", "x", "b/c", "b.c", "7", "localhost"] {
            let roster = a_roster(&["a x 10.0.0.1", &format!("{second} y 10.0.0.2")], true);
            assert_eq!(roster.hosts(), ["10.0.0.1", "10.0.0.2"], "{second}");
        }
    }

    #[test]
    fn members_on_one_machine_get_different_loopback_addresses() {
        let roster = a_roster(&["a x 10.0.0.1", "b x 10.0.0.1"], false);
        assert_eq!(roster.hosts(), ["127.0.0.1", "127.0.0.2"]);
    }
}
