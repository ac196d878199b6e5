//! Removes masters; drains and removes other nodes.

use wire::change::{MasterStep, NodeStep};
use wire::{ChangeMaster, ChangeNode, FixedPart, NodeId, Record};

use crate::{ClientError, Connection};

impl Connection {
    /// Removes a master permanently. Returns false if it was already removed.
    pub fn remove_master(&mut self, node: NodeId) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let body = MasterStep::Remove.to_record();
        let build = |request| {
            ChangeMaster {
                request,
                subject: node,
                ..ChangeMaster::DEFAULT
            }
            .frame(sender, &body)
        };
        Ok(self.commit(build)? > 0)
    }

    /// Drains a node that is not a master, or undoes that. Returns false if nothing changed.
    pub fn drain_node(&mut self, node: NodeId, is_drained: bool) -> Result<bool, ClientError> {
        self.change_node(
            node,
            if is_drained {
                NodeStep::Drain
            } else {
                NodeStep::Undrain
            },
        )
    }

    /// Makes this boot of a worker finish its running chunks, and then restart with the installed
    /// binary.
    pub fn restart_worker(
        &mut self,
        node: NodeId,
        boot: wire::BootNonce,
    ) -> Result<(), ClientError> {
        self.change_node(node, NodeStep::Restart { boot }).map(drop)
    }

    /// Switches the masters to a build that is installed on all of them. They restart after this
    /// returns.
    pub fn switch_build(&mut self, build: &wire::BuildName) -> Result<(), ClientError> {
        let sender = self.cluster.node;
        let body = build.as_str().as_bytes();
        self.commit(|request| {
            wire::SwitchBuild {
                request,
                ..wire::SwitchBuild::DEFAULT
            }
            .frame(sender, body)
        })
        .map(drop)
    }

    /// Permanently removes a node other than a master. `are_files_lost` permits the loss of files.
    pub fn forget_node(&mut self, node: NodeId, are_files_lost: bool) -> Result<(), ClientError> {
        self.change_node(
            node,
            NodeStep::Forget {
                are_lost: are_files_lost,
            },
        )
        .map(drop)
    }

    fn change_node(&mut self, node: NodeId, step: NodeStep) -> Result<bool, ClientError> {
        let sender = self.cluster.node;
        let body = step.to_record();
        Ok(self.commit(|request| {
            ChangeNode {
                request,
                subject: node,
                ..ChangeNode::DEFAULT
            }
            .frame(sender, &body)
        })? > 0)
    }
}
