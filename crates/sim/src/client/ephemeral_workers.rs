//! Tests access control. A client invites one user at a time; each user joins, uses the cluster,
//! and has their key revoked.

use wire::change::{AccessChange, NewInvitation};
use wire::{ChangeAccess, ClientKey, FixedPart, NodeId, Record, Role};

use crate::network::Host;

/// An invitation must outlast the faults that move the leader's clock, by up to a day each.
const INVITATION_LIFETIME_S: u64 = 30 * 86_400;

/// The steps of the test for one invited user, in order. Each step is one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EphemeralWorkerStep {
    /// The client invites the user.
    Invite,
    /// The invited user registers a key.
    Join,
    /// Another key tries to reuse the invitation.
    JoinAgain,
    /// The invited user invites a worker.
    Use,
    /// The client revokes the invited user's key.
    Revoke,
    /// The invited user tries to invite another worker.
    UseAgain,
}

/// The invited users of one client.
#[derive(Debug)]
pub struct EphemeralWorkers {
    host: Host,
    /// Number of the current invited user.
    number: u32,
    step: EphemeralWorkerStep,
    pub is_waiting: bool,
}

impl EphemeralWorkers {
    pub fn new(host: Host) -> Self {
        Self {
            host,
            number: 1,
            step: EphemeralWorkerStep::Invite,
            is_waiting: false,
        }
    }

    /// Returns the key that a step of this invited user registers.
    fn key(&self, step: EphemeralWorkerStep) -> ClientKey {
        let mut key = [0xee; 32];
        (key[0], key[1]) = (self.host.0 as u8, step as u8);
        key[2..6].copy_from_slice(&self.number.to_le_bytes());
        ClientKey(key)
    }

    /// Returns the next request and its sender's key. The key is all zeros if the sender is an
    /// operator.
    pub fn frame(&mut self, operator: NodeId, request: u64) -> (Vec<u8>, ClientKey) {
        self.is_waiting = true;

        let digits: String = self
            .number
            .to_string()
            .bytes()
            .map(|digit| char::from(digit - b'0' + b'a'))
            .collect();
        let account = format!("guest.{}{digits}", char::from(b'a' + self.host.0 as u8));
        let account = account.parse().expect("it is a valid name");

        let own = self.key(EphemeralWorkerStep::Join);
        let nobody = ClientKey::default();
        let node = |step| NodeId(*self.key(step).0.first_chunk().expect("a key is longer"));
        let invite = |role| {
            AccessChange::Invite(NewInvitation::new(
                account,
                self.key(self.step),
                role,
                INVITATION_LIFETIME_S,
            ))
        };

        let (change, key, sender) = match self.step {
            EphemeralWorkerStep::Invite => (invite(Role::Client), nobody, operator),
            EphemeralWorkerStep::Join | EphemeralWorkerStep::JoinAgain => {
                let join = AccessChange::Join {
                    key: self.key(self.step),
                    node: node(self.step),
                    is_ephemeral: false,
                };
                (join, self.key(EphemeralWorkerStep::Invite), node(self.step))
            }
            EphemeralWorkerStep::Use | EphemeralWorkerStep::UseAgain => {
                (invite(Role::Worker), own, node(EphemeralWorkerStep::Join))
            }
            EphemeralWorkerStep::Revoke => (
                AccessChange::Revoke {
                    key: own,
                    with_joined: false,
                },
                nobody,
                operator,
            ),
        };

        (
            ChangeAccess {
                request,
                ..ChangeAccess::DEFAULT
            }
            .frame(sender, &change.to_record()),
            key,
        )
    }

    /// Handles the answer to the current request. Returns false if the request was wrongly accepted
    /// or refused.
    pub fn on_answer(&mut self, is_accepted: bool) -> bool {
        self.is_waiting = false;
        let (next, is_allowed) = match self.step {
            EphemeralWorkerStep::Invite => (EphemeralWorkerStep::Join, true),
            EphemeralWorkerStep::Join => (EphemeralWorkerStep::JoinAgain, true),
            EphemeralWorkerStep::JoinAgain => (EphemeralWorkerStep::Use, false),
            EphemeralWorkerStep::Use => (EphemeralWorkerStep::Revoke, true),
            EphemeralWorkerStep::Revoke => (EphemeralWorkerStep::UseAgain, true),
            EphemeralWorkerStep::UseAgain => (EphemeralWorkerStep::Invite, false),
        };
        self.step = next;
        self.number += u32::from(next == EphemeralWorkerStep::Invite);
        is_accepted == is_allowed
    }
}
