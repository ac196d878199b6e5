//! The list of storage nodes, and a thread's connections to them.

use std::sync::Arc;

use content::{LocalIdentity, ReplicaAddress, ReplicaClient, ReplicaClients};
use node::EndpointError;
use parking_lot::Mutex;
use wire::record::NodeRecord;

/// The list of storage nodes, updated by the main loop and read by helper threads.
#[derive(Clone, Debug, Default)]
pub(crate) struct StorageList(Arc<Mutex<Vec<ReplicaAddress>>>);

impl StorageList {
    /// The nodes listed in the settings.
    pub(crate) fn of_settings(servers: &[node::settings::Server]) -> Self {
        let address = |server: &node::settings::Server| {
            ReplicaAddress::control(&server.endpoint, Some(server.key))
        };
        let addresses = servers.iter().map(address).collect();
        Self(Arc::new(Mutex::new(addresses)))
    }

    pub(crate) fn replace(&self, nodes: &[NodeRecord]) {
        let addresses = nodes
            .iter()
            .filter(|node| !node.endpoint.is_empty())
            .map(ReplicaAddress::of_node)
            .collect();
        *self.0.lock() = addresses;
    }

    pub(crate) fn addresses(&self) -> Vec<ReplicaAddress> {
        self.0.lock().clone()
    }
}

/// One thread's connections to the current storage nodes.
pub(crate) struct Connections {
    list: StorageList,
    replicas: ReplicaClients,
}

impl Connections {
    /// See `ReplicaClients::in_lane`.
    pub(crate) fn new(ourselves: LocalIdentity, list: StorageList, lane: u64) -> Self {
        Self {
            list,
            replicas: ReplicaClients::new(ourselves).in_lane(lane),
        }
    }

    /// Returns the current nodes, and closes connections to all others.
    pub(crate) fn endpoints(&mut self) -> Vec<ReplicaAddress> {
        let addresses = self.list.addresses();
        self.replicas.keep_only(&addresses);
        addresses
    }

    pub(crate) fn to(
        &mut self,
        address: &ReplicaAddress,
    ) -> Result<&mut ReplicaClient, EndpointError> {
        self.replicas.to(address)
    }
}
