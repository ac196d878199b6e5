//! The results that the owners of nodes report for reserved workloads.

use std::collections::BTreeMap;

use crate::arguments::unpack;
use crate::event::emit;
use crate::ledger::Ledger;
use crate::reply::{ensure, reject, require};
use crate::table::reservation_data::{Category, Workload};
use crate::table::reservations::{
    NextAction, Reservation, ResultKey, ResultState, WorkloadResult, parse_gwid,
    parse_gwid_or_integer,
};
use crate::{Name, Result};

impl Ledger {
    /// Returns a node of the workload that the sender owns, preferring a node that has no result in
    /// `state` yet.
    fn node_of(
        sender: Name,
        reservation: &Reservation,
        workload: &Workload,
        state: ResultState,
    ) -> Option<String> {
        let has_state = |node: &String| {
            reservation
                .results
                .get(&ResultKey::new(workload.id, node))
                .is_some_and(|it| it.state == state)
        };
        let own = workload
            .nodes
            .iter()
            .filter(|node| reservation.nodes[*node].seller == sender);
        own.min_by_key(|node| has_state(node)).cloned()
    }

    pub(crate) fn set_result(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (gwid, result) = unpack(body, |from| {
            let gwid = from.any_text();
            let result = WorkloadResult {
                category: from.one_of(Category::ALL),
                state: from.one_of(ResultState::ALL),
                message: from.text(0..=256),
                data_json: from.long_text(64 << 10).to_owned(),
                signature: from.array(),
                epoch: self.epoch(),
            };
            (gwid, result)
        })?;

        self.reservations.expect_started()?;
        let at = parse_gwid(gwid)?;
        let (reservation, workload) = self.reservations.find_workload(at)?;
        let node = Self::node_of(sender, reservation, workload, result.state);
        let node = require!(
            node,
            "not_authorized",
            "'{sender}' owns no node of workload {gwid}"
        );

        ensure!(
            reservation.is_active(),
            "state_invalid",
            "not allowed while the reservation is in state {}",
            reservation.next_action.word()
        );
        let is_deleted = result.state == ResultState::Deleted;
        ensure!(
            !is_deleted,
            "result_state_invalid",
            "use workload_deleted to report a deletion"
        );
        let expected = workload.category;
        ensure!(
            result.category == expected,
            "category_mismatch",
            "workload {gwid} is a {expected:?}"
        );
        if !result.data_json.is_empty() {
            expect_object(&result.data_json)?;
        }

        let signed = [
            &[result.state as u8],
            result.message.as_bytes(),
            result.data_json.as_bytes(),
        ]
        .concat();
        let is_signed = self.accounts.by_name[&sender]
            .signer_of(&signed, &result.signature)
            .is_some();
        ensure!(
            is_signed,
            "signature_invalid",
            "the node's signature does not match the result"
        );

        let is_ok = result.state == ResultState::Ok;
        self.reservations
            .existing(at.reservation)
            .results
            .insert(ResultKey::new(at.number, node), result);
        emit!(self, "reservation.result", workload = gwid, is_ok);
        self.advance(at.reservation, false);
        Ok(())
    }

    /// Records that a node has deleted a workload. Operators may report the deletion for a node
    /// that no longer exists.
    pub(crate) fn delete_workload(&mut self, sender: Name, body: &[u8]) -> Result<()> {
        let (gwid, node) = unpack(body, |from| (from.any_text(), from.any_text()))?;
        self.reservations.expect_started()?;
        let at = parse_gwid_or_integer(gwid)?;
        let (reservation, workload) = self.reservations.find_workload(at)?;
        let node = if node.is_empty() {
            Self::node_of(sender, reservation, workload, ResultState::Deleted)
        } else {
            workload
                .nodes
                .iter()
                .find(|of| *of == node && self.is_operator(sender))
                .cloned()
        };
        let node = require!(
            node,
            "not_authorized",
            "'{sender}' may not report workload {gwid} as deleted"
        );

        let next = reservation.next_action;
        ensure!(
            next == NextAction::Delete,
            "state_invalid",
            "not allowed while the reservation is in state {}",
            next.word()
        );

        let missing = WorkloadResult {
            category: workload.category,
            state: ResultState::Ok,
            message: String::new(),
            data_json: String::new(),
            signature: [0; 64],
            epoch: self.epoch(),
        };
        let result = self
            .reservations
            .existing(at.reservation)
            .results
            .entry(ResultKey::new(at.number, node))
            .or_insert(missing);
        if std::mem::replace(&mut result.state, ResultState::Deleted) != ResultState::Deleted {
            emit!(self, "reservation.workload_deleted", workload = gwid);
            self.advance(at.reservation, false);
        }
        Ok(())
    }
}

/// Checks that a result's data is a JSON object. The ledger does not interpret it.
fn expect_object(json: &str) -> Result<()> {
    match serde_json::from_str::<BTreeMap<String, serde::de::IgnoredAny>>(json) {
        Ok(_) => Ok(()),
        Err(error) => reject!(
            "json_invalid",
            "the result's data is not a JSON object: {error}"
        ),
    }
}
