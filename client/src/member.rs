//! Removes masters; drains and removes other nodes.

use wire::{ChangeMaster, ChangeNode, FORGET_FILES, FixedPart, NODE_DRAIN, NODE_FORGET, NODE_UNDRAIN, NodeId};

use crate::{ClientError, Connection};

/// The value of `change_master.change` that removes a master.
const REMOVE: u8 = 3;

impl Connection {
    /// Removes a master permanently. Returns false if it was already removed.
    pub fn remove_master(&mut self, node: NodeId) -> Result<bool, ClientError> {
        self.change_master(ChangeMaster { change: REMOVE, subject: node, ..ChangeMaster::DEFAULT })
    }

    /// Drains a node that is not a master, or undoes that. Returns false if nothing changed.
    pub fn drain_node(&mut self, node: NodeId, is_drained: bool) -> Result<bool, ClientError> {
        self.change_node(node, if is_drained { NODE_DRAIN } else { NODE_UNDRAIN }, 0)
    }

    /// Permanently removes a node other than a master. `are_files_lost` permits the loss of files.
    pub fn forget_node(&mut self, node: NodeId, are_files_lost: bool) -> Result<(), ClientError> {
        self.change_node(node, NODE_FORGET, if are_files_lost { FORGET_FILES } else { 0 }).map(drop)
    }

    fn change_node(&mut self, node: NodeId, change: u8, flags: u32) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let fixed = ChangeNode { change, flags, subject: node, ..ChangeNode::DEFAULT };
        let changed = self.commit(|request| ChangeNode { request, ..fixed }.frame(sender, &[]))?;
        Ok(changed > 0)
    }

    fn change_master(&mut self, fixed: ChangeMaster) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        Ok(self.commit(|request| ChangeMaster { request, ..fixed }.frame(sender, &[]))? > 0)
    }
}
