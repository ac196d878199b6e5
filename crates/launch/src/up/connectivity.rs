//! Tests which machines can connect to which, and chooses the servers accordingly.
//!
//! Servers must reach each other in both directions. Workers only connect to the servers.

use std::collections::BTreeSet;

use node::Via;
use node::reachability::{Dialed, dial};

use super::error::HostError;
use super::host::{self, Host, Listener, RunAs};
use super::order::Step;
use super::ports::ServerPorts;
use crate::parallel::in_parallel;

/// Maximum number of machines that are tested as servers.
const CANDIDATES_MAX: usize = 16;

/// The result of a connectivity test.
#[derive(Default, Debug)]
pub struct Connectivity {
    /// The machines that could run a server which this computer reaches, in the order given.
    candidates: Vec<String>,
    /// The machines that cannot run such a server, each with the reason.
    unfit: Vec<(String, HostError)>,
    /// The pairs in which the first machine cannot connect to the ports of the second.
    blocked: BTreeSet<(String, String)>,
}

impl Connectivity {
    /// Tests the connections from all machines to the `running` servers, and to the machines that
    /// could become servers. It changes nothing.
    pub fn test(hosts: &mut [Host], running: Vec<ServerPorts>) -> Self {
        let candidates: Vec<&Host> = hosts
            .iter()
            .filter(|host| host.is_usable() && !host.own.has_server())
            .take(CANDIDATES_MAX)
            .collect();

        let mut found = Self::default();
        let mut servers = running;
        let mut held = Vec::new();
        for (host, listener) in in_parallel(candidates, |host| listen_if_reachable(host)) {
            match listener {
                Ok((listener, ports)) => {
                    found.candidates.push(host.name().to_owned());
                    servers.push(ports);
                    held.push(listener);
                }
                Err(error) => found.unfit.push((host.name().to_owned(), error)),
            }
        }

        let step = Step::FindBlocked(servers);
        for (name, blocked) in host::ask_each::<Vec<String>>(hosts, |_| RunAs::User, &step) {
            let pairs = blocked.into_iter().map(|server| (name.clone(), server));
            found.blocked.extend(pairs);
        }
        found
    }

    /// Chooses `count` available candidates that reach each other and the `servers`. It prefers
    /// those that most machines reach, and then the first ones. Returns `None` if there are too few.
    pub fn choose(
        &self,
        servers: &[String],
        count: usize,
        is_available: impl Fn(&String) -> bool,
    ) -> Option<Vec<String>> {
        let mut candidates: Vec<&String> = self.candidates.iter().collect();
        candidates.retain(|it| is_available(it) && !servers.contains(it) && self.fits(it, servers));
        candidates.sort_by_key(|it| self.blocked.iter().filter(|(_, to)| to == *it).count());
        self.complete(Vec::new(), &candidates, count)
    }

    /// Extends `chosen` to `count` machines.
    fn complete(&self, chosen: Vec<String>, rest: &[&String], count: usize) -> Option<Vec<String>> {
        if chosen.len() == count {
            return Some(chosen);
        }
        for (position, next) in rest.iter().enumerate() {
            if self.fits(next, &chosen) {
                let longer = [&chosen[..], &[(*next).clone()]].concat();
                if let Some(found) = self.complete(longer, &rest[position + 1..], count) {
                    return Some(found);
                }
            }
        }
        None
    }

    /// True if `machine` and each of the `servers` can connect to each other.
    fn fits(&self, machine: &str, servers: &[String]) -> bool {
        let is_open = |from: &str, to: &str| !self.blocked.contains(&(from.into(), to.into()));
        let mut servers = servers.iter();
        servers.all(|server| is_open(machine, server) && is_open(server, machine))
    }

    /// Describes what has failed, such as "h1, h2 cannot connect to h3".
    pub fn obstacles(&self) -> Option<String> {
        let targets: BTreeSet<&String> = self.blocked.iter().map(|(_, to)| to).collect();

        let mut clauses = Vec::new();
        for (name, error) in &self.unfit {
            clauses.push(format!("{name} cannot be a server: {error}"));
        }
        for target in targets {
            let pairs = self.blocked.iter();
            let sources = pairs.filter(|(from, to)| to == target && from != target);
            let sources: Vec<&str> = sources.map(|(from, _)| &**from).collect();
            if !sources.is_empty() {
                clauses.push(format!("{} cannot connect to {target}", sources.join(", ")));
            }
        }
        (!clauses.is_empty()).then(|| clauses.join("; "))
    }
}

/// Listens on the machine's ports, and checks that this computer reaches them.
fn listen_if_reachable(host: &Host) -> Result<(Listener, ServerPorts), HostError> {
    let (listener, ports) = host.listen()?;
    let via = Via::new(host.listed.destination.clone());
    match dial(&ports.endpoints[0], &via) {
        Dialed::Open => Ok((listener, ports)),
        Dialed::DnsSilent | Dialed::NameUnknown | Dialed::Closed(_) => Err(HostError::NoForwarding),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Five machines, of which those in `closed` accept no connections.
    fn a_site(closed: &[&str]) -> Connectivity {
        let candidates: Vec<String> = (1..=5).map(|number| format!("h{number}")).collect();
        let mut blocked = BTreeSet::new();
        for from in &candidates {
            blocked.extend(closed.iter().map(|to| (from.clone(), (*to).to_owned())));
        }
        Connectivity {
            candidates,
            unfit: Vec::new(),
            blocked,
        }
    }

    #[test]
    fn the_first_machines_that_reach_each_other_become_servers() {
        assert_eq!(
            a_site(&[]).choose(&[], 3, |_| true).unwrap(),
            ["h1", "h2", "h3"]
        );
        assert_eq!(
            a_site(&["h1", "h3"]).choose(&[], 3, |_| true).unwrap(),
            ["h2", "h4", "h5"]
        );

        let mut site = a_site(&[]);
        site.blocked.insert(("h1".into(), "h2".into()));
        site.blocked.insert(("h3".into(), "h1".into()));
        assert_eq!(site.choose(&[], 3, |_| true).unwrap(), ["h3", "h4", "h5"]);
    }

    #[test]
    fn a_single_server_is_the_one_that_most_machines_reach() {
        let site = a_site(&["h1", "h2", "h4"]);
        assert_eq!(site.choose(&[], 3, |_| true), None);
        assert_eq!(site.choose(&[], 1, |_| true).unwrap(), ["h3"]);
    }

    #[test]
    fn a_new_server_must_reach_the_existing_ones_and_be_reached_by_them() {
        let mut site = a_site(&["h2"]);
        site.blocked.insert(("h3".into(), "h1".into()));
        assert_eq!(
            site.choose(&["h1".into()], 2, |_| true).unwrap(),
            ["h4", "h5"]
        );
        assert_eq!(site.choose(&["h1".into()], 3, |_| true), None);
        assert_eq!(
            site.obstacles().unwrap(),
            "h3 cannot connect to h1; h1, h3, h4, h5 cannot connect to h2"
        );
    }
}
