//! A node's membership in its cluster: the connections to its masters, and the conditions under
//! which it must stop or restart.

use std::error::Error;
use std::path::{Path, PathBuf};

use wire::{Duration, Instant, MasterAddress, PeerId, Role};

use super::{Endpoint, REFRESH_INTERVAL};
use crate::core::{Contacts, MasterLink};
use crate::settings;
use crate::transport::contacts;
use crate::transport::error::{EndpointError, Removed, StartAfresh};
use crate::transport::peer::PeerClass;

/// Periods without a leader that are shorter than this are not logged. An election takes less time.
const LEADERLESS_MIN: Duration = Duration::from_secs(3);

/// A starting master refuses keys until it has applied its log, which usually takes less than this.
const REFUSED_MIN: Duration = Duration::from_secs(10);

/// A node's saved information about its masters, and whether it currently has a leader.
#[derive(Default)]
pub(super) struct NodeStanding {
    dir: PathBuf,
    /// The contacts as last saved in the data directory.
    pub(super) saved: Contacts,
    /// When the loss of the leader is reported, or `CONTACTS` is read again. `None` while there is
    /// a leader.
    check_at: Option<Instant>,
    is_loss_logged: bool,
    /// When a master began to refuse this node's key while there was no leader.
    refused_since: Option<Instant>,
    is_refusal_logged: bool,
}

impl Endpoint {
    /// Connects to the masters in the settings, in order, and to those saved in the data directory.
    /// Also admits the saved keys. A process without masters in its settings is not part of a
    /// cluster.
    pub fn connect_masters(
        &mut self,
        masters: &[settings::Server],
        dir: &Path,
    ) -> Result<Vec<(PeerId, MasterAddress)>, EndpointError> {
        dir.clone_into(&mut self.standing.dir);
        if masters.is_empty() {
            return Ok(Vec::new());
        }

        let of_settings = |server: &settings::Server| MasterAddress {
            endpoint: server.endpoint.clone(),
            key: server.key,
        };
        let mut addresses: Vec<MasterAddress> = masters.iter().map(of_settings).collect();
        let saved = contacts::load(dir);
        addresses.extend(
            saved
                .masters
                .iter()
                .filter(|it| !masters.iter().any(|own| of_settings(own) == **it))
                .cloned(),
        );

        self.admit_listed(&saved.keys);
        self.standing.saved = saved;

        let mut connections = Vec::new();
        for address in addresses {
            let peer = self.connect(
                &address.endpoint,
                Some(address.key),
                Role::Master,
                PeerClass::Control,
            )?;
            connections.push((peer, address));
        }
        Ok(connections)
    }

    /// Returns the highest generation of the cluster that this node has saved. Known after
    /// `connect_masters`.
    pub fn generation(&self) -> u64 {
        self.standing.saved.generation
    }

    /// Admits the keys in `contacts`, and keeps all contacts in the data directory for the next
    /// start.
    pub fn remember(&mut self, contacts: &Contacts) {
        self.admit_listed(&contacts.keys);
        let NodeStanding { dir, saved, .. } = &mut self.standing;
        match contacts::save(dir, contacts) {
            Ok(()) => saved.clone_from(contacts),
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "cannot save the addresses of the masters for the next start");
            }
        }
    }

    /// Checks that the node is still a member of its cluster; call this after each turn. Fails with
    /// `Removed` or `StartAfresh` if this process must end.
    pub fn check_membership(&mut self, link: &MasterLink) -> Result<(), Box<dyn Error>> {
        if self.is_removed {
            let advice = "this node was removed from the cluster, and its key is refused. To use this machine again, move \
                          its directory away and join with a new invitation";
            return Err(Removed(advice.into()).into());
        }
        if link.is_outdated() {
            return Err(StartAfresh("the cluster was restored").into());
        }

        if link.leader().is_some() || link.target().is_none() {
            if std::mem::take(&mut self.standing.is_loss_logged) {
                tracing::info!("the masters have a leader again");
            }
            self.standing.check_at = None;
            self.standing.is_refusal_logged = false;
            self.standing.refused_since = None;
            return Ok(());
        }

        let now = self.clock.now();
        if now < *self.standing.check_at.get_or_insert(now + LEADERLESS_MIN) {
            return Ok(());
        }
        self.standing.check_at = Some(now + REFRESH_INTERVAL);
        if !std::mem::replace(&mut self.standing.is_loss_logged, true) {
            tracing::warn!("the masters have no reachable leader: waiting for one. See: zg doctor");
        }

        let is_refused = link.peers().any(|peer| self.is_refused(peer));
        self.standing.refused_since =
            is_refused.then(|| self.standing.refused_since.unwrap_or(now));
        if self
            .standing
            .refused_since
            .is_some_and(|since| now.since(since) >= REFUSED_MIN)
            && !std::mem::replace(&mut self.standing.is_refusal_logged, true)
        {
            tracing::error!(
                "a master does not know the key of this node. This is temporary if the masters are starting. If the cluster \
                 was restored from a backup that is older than this node, the node needs a new invitation: move its directory \
                 away, and join again"
            );
        }

        let is_new = |master: &MasterAddress| !self.standing.saved.masters.contains(master);
        let on_disk = contacts::load(&self.standing.dir);
        if on_disk.masters.iter().any(is_new) {
            return Err(StartAfresh("a master has a new address").into());
        }
        Ok(())
    }
}
