//! Reservations with their signatures and results.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};

use super::id::{RentalId, WorkloadId};
use super::reservation_data::{Category, ReservationData, SigningRequest, Workload};
use crate::crypto::{SignatureBytes, sha256};
use crate::reply::{ensure, require};
use crate::word::worded;
use crate::{Digest, Name, NodeUuid, Rate, Result};

worded!(
    /// The step that a reservation waits for.
    #[derive(Default)]
    NextAction {
        #[default]
        Create = "CREATE", Sign = "SIGN", Pay = "PAY", Deploy = "DEPLOY", Delete = "DELETE", Invalid = "INVALID",
        Deleted = "DELETED",
    }
);

worded!(
    /// The state of a workload on a node.
    ResultState { Error = "ERROR", Ok = "OK", Deleted = "DELETED" }
);

worded!(
    /// The step that a signature authorizes.
    Purpose { Provision = "provision", Farmer = "farmer", Delete = "delete" }
);

#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct ReservationSignature {
    pub tid: u32,
    pub signature: SignatureBytes,
    /// Time of the signature, in seconds since 1970.
    pub epoch: u64,
}

/// A workload of a reservation on one of its nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct ResultKey {
    pub workload: u32,
    /// The `node_id`.
    pub node: String,
}

impl ResultKey {
    pub fn new(workload: u32, node: impl Into<String>) -> Self {
        let node = node.into();
        Self { workload, node }
    }
}

/// A node's report on a workload.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct WorkloadResult {
    pub category: Category,
    pub state: ResultState,
    pub message: String,
    pub data_json: String,
    pub signature: SignatureBytes,
    /// Time of the report, in seconds since 1970.
    pub epoch: u64,
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub struct Reservation {
    /// The exact text that was signed.
    pub json: String,
    /// The parsed form of `json`.
    pub data: ReservationData,
    pub customer_tid: u32,
    pub customer_signature: Option<SignatureBytes>,
    pub next_action: NextAction,
    /// The signatures, indexed by `Purpose`.
    pub(crate) signatures: [Vec<ReservationSignature>; Purpose::ALL.len()],
    /// Time of registration, in seconds since 1970.
    pub epoch: u64,
    pub results: BTreeMap<ResultKey, WorkloadResult>,
    /// The owners of reserved nodes who have to sign.
    pub(crate) farmers: BTreeSet<u32>,
    /// Farmers whom the customer has paid for this reservation.
    pub(crate) paid: BTreeSet<u32>,
    /// The reserved nodes, keyed by `node_id`.
    pub(crate) nodes: BTreeMap<String, ReservedNode>,
    /// The end of the reservation, in seconds since 1970. It equals `expiration_reservation` unless
    /// the reservation was extended.
    pub end: u64,
    /// True if the reservation was withdrawn before its last signature, if a seller has ended it,
    /// or if one of its parties was removed.
    pub(crate) is_withdrawn: bool,
    /// A seed that makes the uuids of the reservation's jobs unpredictable. It is set by the last
    /// signature.
    pub(crate) seed: Digest,
    /// Number of days since `end`.
    pub(crate) days_over: u32,
}

/// A node of a reservation.
#[derive(Clone, PartialEq, Eq, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct ReservedNode {
    pub(crate) uuid: NodeUuid,
    pub(crate) seller: Name,
    /// The hourly price of the node's workloads when the order was registered. The customer never
    /// pays more.
    pub(crate) price: Rate,
    /// The rental of the node. `None` until the last signature.
    pub(crate) rental: Option<RentalId>,
}

impl Reservation {
    /// True while the reservation is waiting for signatures.
    pub(crate) fn is_order(&self) -> bool {
        matches!(
            self.next_action,
            NextAction::Create | NextAction::Sign | NextAction::Pay
        )
    }

    /// True while nodes have to provide or delete the workloads.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.next_action, NextAction::Deploy | NextAction::Delete)
    }

    /// True if the latest result of every workload on each of its nodes has this state.
    fn is_everywhere(&self, state: ResultState) -> bool {
        let has_state = |workload: &Workload, node: &String| {
            let result = self.results.get(&ResultKey::new(workload.id, node));
            result.is_some_and(|result| result.state == state)
        };
        self.data
            .workloads
            .iter()
            .all(|workload| workload.nodes.iter().all(|node| has_state(workload, node)))
    }

    /// Returns the next step if the current one is complete. Only a tick can expire a reservation.
    pub(crate) fn next(
        &self,
        epoch: u64,
        is_tick: bool,
        cancels_unprovisioned: bool,
    ) -> Option<NextAction> {
        let signed = |purpose: Purpose| &self.signatures[purpose as usize];
        let has_quorum = |request: &SigningRequest, purpose| {
            signed(purpose).len() >= request.quorum_min as usize
        };
        let ReservationData {
            provision,
            delete,
            expiration_provisioning,
            ..
        } = &self.data;

        match self.next_action {
            NextAction::Create | NextAction::Sign | NextAction::Pay
                if self.is_withdrawn || is_tick && epoch >= *expiration_provisioning =>
            {
                Some(NextAction::Invalid)
            }
            NextAction::Create => self
                .customer_signature
                .is_some()
                .then_some(NextAction::Sign),
            NextAction::Sign => {
                has_quorum(provision, Purpose::Provision).then_some(NextAction::Pay)
            }
            NextAction::Pay => {
                let have_signed: BTreeSet<u32> = signed(Purpose::Farmer)
                    .iter()
                    .map(|signed| signed.tid)
                    .collect();
                self.farmers
                    .is_subset(&have_signed)
                    .then_some(NextAction::Deploy)
            }
            NextAction::Deploy => {
                let is_signed = self.is_withdrawn
                    || delete.quorum_min > 0 && has_quorum(delete, Purpose::Delete);
                // Ticks check a deployed reservation twice: when provisioning should be complete,
                // and at its end.
                let is_over = epoch >= self.end
                    || cancels_unprovisioned
                        && epoch >= *expiration_provisioning
                        && !self.is_everywhere(ResultState::Ok);
                (is_signed || is_tick && is_over).then_some(NextAction::Delete)
            }
            NextAction::Delete => self
                .is_everywhere(ResultState::Deleted)
                .then_some(NextAction::Deleted),
            NextAction::Invalid | NextAction::Deleted => None,
        }
    }
}

#[derive(Clone, PartialEq, Debug, Default, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Reservations {
    /// True once the package `workloadmanager` was started.
    pub(crate) is_started: bool,
    pub(crate) cancels_unprovisioned: bool,
    pub(crate) needs_payment_proof: bool,
    pub(crate) by_id: BTreeMap<u32, Reservation>,
    /// Expirations that have not passed yet, two for each reservation.
    pub(crate) due: BTreeSet<Expiration>,
    /// Digests of the reservations in `by_id`, each over the customer and the JSON text.
    pub(crate) digests: BTreeSet<Digest>,
}

/// A time at which a tick has to check a reservation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, BorshSerialize, BorshDeserialize)]
#[cfg_attr(test, derive(borsh::BorshSchema))]
pub(crate) struct Expiration {
    /// Seconds since 1970.
    pub(crate) at: u64,
    /// The id of the reservation.
    pub(crate) id: u32,
}

impl Reservations {
    /// Adds a reservation with this digest, and returns its id.
    pub(crate) fn insert(&mut self, digest: Digest, reservation: Reservation) -> u32 {
        let id = self.by_id.last_key_value().map_or(0, |(id, _)| *id) + 1;
        self.digests.insert(digest);
        for at in [reservation.data.expiration_provisioning, reservation.end] {
            self.due.insert(Expiration { at, id });
        }
        self.by_id.insert(id, reservation);
        id
    }

    pub(crate) fn find(&self, id: u32) -> Result<&Reservation> {
        Ok(require!(
            self.by_id.get(&id),
            "reservation_unknown",
            "there is no reservation {id}"
        ))
    }

    /// Returns a reservation that is known to exist, because it was just looked up.
    pub(crate) fn existing(&mut self, id: u32) -> &mut Reservation {
        self.by_id.get_mut(&id).expect("the reservation exists")
    }

    pub(crate) fn find_workload(&self, at: WorkloadId) -> Result<(&Reservation, &Workload)> {
        let id = at.reservation;
        let workload = at.number;
        let reservation = self.find(id)?;
        let found = reservation
            .data
            .workloads
            .iter()
            .find(|known| known.id == workload);
        Ok((
            reservation,
            require!(
                found,
                "workload_unknown",
                "reservation {id} has no workload {workload}"
            ),
        ))
    }

    pub(crate) fn expect_started(&self) -> Result<()> {
        ensure!(
            self.is_started,
            "package_not_started",
            "reservations are off: an operator must run zg ledger contract start workloadmanager"
        );
        Ok(())
    }
}

/// The digest by which a repeated reservation is recognized.
pub(crate) fn digest_of(customer_tid: u32, json: &str) -> Digest {
    sha256(&[&customer_tid.to_le_bytes(), json.as_bytes()])
}

/// Parses a positive number without sign or leading zeros.
pub(crate) fn plain_number(text: &str) -> Option<u32> {
    text.parse()
        .ok()
        .filter(|number: &u32| *number > 0 && number.to_string() == text)
}

/// Parses a global workload id such as `7-3` into reservation and workload.
pub fn parse_gwid(text: &str) -> Result<WorkloadId> {
    let parts = text.split_once('-');
    let parts = parts.and_then(|(reservation, workload)| {
        Some(WorkloadId::new(
            plain_number(reservation)?,
            plain_number(workload)?,
        ))
    });
    Ok(require!(
        parts,
        "gwid_invalid",
        "'{text}' is not a workload id such as 7-3"
    ))
}

/// Parses a global workload id, also in its integer form.
pub(crate) fn parse_gwid_or_integer(text: &str) -> Result<WorkloadId> {
    let whole = text
        .parse::<u64>()
        .ok()
        .filter(|number| number.to_string() == text);
    let parts = whole.map(|number| WorkloadId::new((number >> 32) as u32, number as u32));
    parts
        .filter(|id| id.reservation > 0 && id.number > 0)
        .map_or_else(|| parse_gwid(text), Ok)
}

/// The name of a node in orders: its uuid in base58.
pub fn node_id(uuid: &NodeUuid) -> String {
    bs58::encode(uuid).into_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reservation_digest_matches_its_test_vector() {
        let json = r#"{"description":"demo","expiration_provisioning":1700000600,"expiration_reservation":1700003600,"signing_request_delete":{"quorum_min":1,"signers":[42]},"signing_request_provision":{"quorum_min":1,"signers":[42]},"volumes":[{"farmer_tid":43,"node_id":"AzXW61LgzhJTXN1so7rBR5auU2oCSzRyNEqFxPkZct3G","size":10,"type":"SSD","workload_id":1}]}"#;
        let digest = crate::text::hex(&digest_of(41, json));
        assert_eq!(
            digest,
            "74f46f0cd189db06cb330dbce15ecbcd3df2cf0d54f278de51fd9da3c3a113ea"
        );
    }
}
