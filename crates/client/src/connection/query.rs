//! Sends typed queries to the masters, and reads the cluster's nodes and status.

use job::NodeSelectionError;
use node::Frame;
use wire::capability_report::{CapabilityReport, NodeCapabilityReport};
use wire::query::{
    AnyQuery, GetStatus, ListCapabilityReports, ListInputCounts, ListNodes, ListQuery, TypedQuery,
};
use wire::record::{NodeInputs, NodeRecord, StatusRecord};
use wire::{Duration, ErrorCode, MasterAddress, NodeId, Role, ToClient};

use crate::{ClientError, Connection};

impl Connection {
    /// Sends a query to the masters. The response reflects everything that this connection has
    /// changed or seen.
    pub fn ask<Q: TypedQuery>(&mut self, query: &Q) -> Result<Q::Answer, ClientError> {
        self.ask_with_interval(query, self.pacing.resend_interval)
    }

    /// Sends a query without waiting, so that it shares the round trip of the next one. Its answer
    /// serves one later `ask` of the same query, unless this connection changes or watches anything
    /// first.
    pub fn send_ahead<Q: TypedQuery>(&mut self, query: Q) {
        let request = self.next_request();
        let frame = query.frame(self.cluster.node, request, self.index);

        // Without an answer, `ask` sends the query again.
        let _ = self.endpoint.send(self.target(), frame);
        self.ahead.insert(request, (query.into(), None));
    }

    fn take_answer_ahead<Q: TypedQuery>(&mut self, query: &Q) -> Option<Frame> {
        let query: AnyQuery = query.clone().into();
        let (_, (_, answer)) = self
            .ahead
            .extract_if(.., |_, (sent, _)| *sent == query)
            .next()?;
        answer
    }

    /// Like `ask`. `interval` is the time until the query is first sent again.
    pub(crate) fn ask_with_interval<Q: TypedQuery>(
        &mut self,
        query: &Q,
        interval: Duration,
    ) -> Result<Q::Answer, ClientError> {
        let sender = self.cluster.node;
        let index = self.index;
        let timeout = self.timeout.min(self.query_timeout);
        let frame = match self.take_answer_ahead(query) {
            Some(frame) => frame,
            None => self.request_within(interval, timeout, |request| {
                query.frame(sender, request, index)
            })?,
        };
        let ToClient::Answer(_, body) = ToClient::decode(&frame)? else {
            return Err(ClientError::Protocol(
                "unexpected message in answer to a query".into(),
            ));
        };
        Ok(Q::read_answer(body)?)
    }

    /// Returns the items of the query's page and of all following pages.
    pub fn list<Q: ListQuery>(&mut self, query: Q) -> Result<Vec<Q::Item>, ClientError> {
        self.list_below(query, u64::MAX)
    }

    /// Like `list`, but reads no page that starts at the key `end` or later.
    pub(crate) fn list_below<Q: ListQuery>(
        &mut self,
        mut query: Q,
        end: u64,
    ) -> Result<Vec<Q::Item>, ClientError> {
        let mut items = Vec::new();
        loop {
            let page = self.ask(&query)?;
            items.extend(page.items);
            let Some(next) = page.next.filter(|next| *next < end) else {
                return Ok(items);
            };
            let start = query.paging().start.replace(next).unwrap_or(0);
            if next <= start {
                let what =
                    format!("paging does not advance from key {start}: the next key is {next}");
                return Err(ClientError::Protocol(what));
            }
        }
    }

    /// Finds the nodes of a machine by its name, or one node by its uuid, as `job::select_nodes`
    /// describes.
    pub fn find_nodes(&mut self, word: &str) -> Result<Vec<NodeRecord>, ClientError> {
        let nodes = self.nodes()?;
        let found = job::select_nodes(&nodes, word, self.own_account()?).map_err(|error| {
            let code = match error {
                NodeSelectionError::Unknown(_) | NodeSelectionError::OwnerMissing(_) => {
                    ErrorCode::NodeUnknown
                }
                NodeSelectionError::Ambiguous { .. } => ErrorCode::InvalidRequest,
            };
            let detail = error.to_string();
            ClientError::Refused { code, detail }
        })?;
        Ok(found.into_iter().cloned().collect())
    }

    /// Finds one node by its uuid or by the name of its machine. Of a machine with several nodes,
    /// it is the node with this role.
    pub fn find_node(&mut self, word: &str, role: Role) -> Result<NodeRecord, ClientError> {
        let mut found = self.find_nodes(word)?;
        if found.len() > 1 {
            found.retain(|node| node.role == role);
        }

        let problem = match found.len() {
            1 => return Ok(found.remove(0)),
            0 => format!("no {role}"),
            count => format!("{count} {role}s"),
        };
        Err(ClientError::Refused {
            code: ErrorCode::InvalidRequest,
            detail: format!(
                "{word} has {problem}: use the ID of a node from `zg node info {word}`"
            ),
        })
    }

    /// Returns all nodes. New masters are added to cluster.toml, so that the next command finds
    /// them.
    pub fn nodes(&mut self) -> Result<Vec<NodeRecord>, ClientError> {
        let nodes = self.list(ListNodes::default())?;
        for address in nodes.iter().filter_map(MasterAddress::of) {
            if self
                .cluster
                .masters
                .iter()
                .all(|known| known.key != address.key)
            {
                // Ignore errors: the file may belong to another user, whose own client will update
                // it.
                let _ = self.cluster.add_master(&address.endpoint, address.key);
            }
        }

        self.listed_nodes.clone_from(&nodes);
        Ok(nodes)
    }

    /// Like `nodes`, but returns the cached list if it contains a node that matches `is_wanted`.
    pub fn nodes_with(
        &mut self,
        is_wanted: impl Fn(&NodeRecord) -> bool,
    ) -> Result<Vec<NodeRecord>, ClientError> {
        if self.listed_nodes.iter().any(is_wanted) {
            Ok(self.listed_nodes.clone())
        } else {
            self.nodes()
        }
    }

    /// Returns statistics about how programs read their inputs on each worker.
    pub fn inputs(&mut self) -> Result<Vec<NodeInputs>, ClientError> {
        self.list(ListInputCounts::default())
    }

    /// Returns the capability reports of all workers, or of `node`.
    pub fn capability_reports(
        &mut self,
        node: Option<NodeId>,
    ) -> Result<Vec<NodeCapabilityReport>, ClientError> {
        let query = ListCapabilityReports {
            node,
            ..ListCapabilityReports::default()
        };
        self.list(query)
    }

    /// Returns the capability report of a worker, if the leader has one.
    pub fn capability_report_of(
        &mut self,
        node: NodeId,
    ) -> Result<Option<CapabilityReport>, ClientError> {
        Ok(self
            .capability_reports(Some(node))?
            .pop()
            .map(|found| found.capability_report))
    }

    /// Returns the state of the cluster.
    pub fn status(&mut self) -> Result<StatusRecord, ClientError> {
        self.ask(&GetStatus)
    }
}
