//! Decides which messages are admitted: they must be well-formed, come from the node that owns the
//! connection, and be allowed for its role.
//!
//! ZeroMQ proves only which key a peer has. A key that is bound to a node may send only as that
//! node. A key without a node is bound to the first node uuid that it uses on a connection, unless
//! that uuid belongs to another key. Such a key may send only client messages and the messages of
//! the original protocol (kinds 1 to 4).

use wire::{
    DecodeError, ErrorCode, FixedPart, GenericMessage, HEADER_SIZE, JobId, KINDS, Kind, NodeId,
    Role,
};

use crate::transport::peer::PeerClass;

/// The credentials that a peer presented when it connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grant {
    /// The peer has the key of this certificate.
    Certificate {
        role: Option<Role>,
        node: Option<NodeId>,
    },
    /// We connected to the peer, and it has the expected key.
    Server { role: Role },
    /// The peer uses a local socket. Any process that can open its path could also read our keys.
    Local,
}

/// An admitted message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Admitted {
    pub kind: Kind,
    /// The sender. The connection is bound to it from now on.
    pub node: NodeId,
}

/// A refused message, and the error for its sender.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub code: ErrorCode,
    pub kind: Option<Kind>,
    pub detail: String,
}

/// Checks a message with `frame_count` frames, of which `frame` is the first. `bound` is the node
/// that the connection has used before; `is_bound_elsewhere` returns true if a node belongs to
/// another key.
pub fn admit(
    frame: &[u8],
    frame_count: usize,
    grant: Grant,
    class: PeerClass,
    bound: Option<NodeId>,
    is_bound_elsewhere: impl FnOnce(NodeId) -> bool,
) -> Result<Admitted, Refusal> {
    let refuse = |code, kind, detail| Err(Refusal { code, kind, detail });
    let header = match GenericMessage::peek(frame) {
        Ok(header) => header,
        Err(error) => return refuse(ErrorCode::Malformed, None, error.to_string()),
    };
    let Some(kind) = Kind::from_number(header.message_type) else {
        let number = header.message_type;
        let detail = DecodeError::UnknownType { number }.to_string();
        return refuse(ErrorCode::UnknownType, None, detail);
    };
    let header_length = header.header_length.get();
    if header_length < HEADER_SIZE as u64 || header_length > frame.len() as u64 {
        let detail = format!(
            "header_length {header_length} of {kind:?} does not fit its frame of {} bytes",
            frame.len()
        );
        return refuse(ErrorCode::Malformed, Some(kind), detail);
    }
    if frame_count > wire::limit::FRAMES_MAX {
        let detail = format!(
            "{kind:?} has {frame_count} frames, at most {} are allowed",
            wire::limit::FRAMES_MAX
        );
        return refuse(ErrorCode::Malformed, Some(kind), detail);
    }

    let node = header.sender();
    let owned = match grant {
        Grant::Certificate { node, .. } => node,
        Grant::Server { .. } | Grant::Local => None,
    };
    match owned.or(bound) {
        Some(expected) if expected != node => {
            let detail = format!("node_uuid {node} is not {expected}, the node of this connection");
            return refuse(ErrorCode::NotAllowed, Some(kind), detail);
        }
        Some(_) => {}
        None if node.is_nil() => {
            return refuse(
                ErrorCode::NotAllowed,
                Some(kind),
                "node_uuid is zero".into(),
            );
        }
        // Servers are identified by their expected key and local peers by their socket, so this
        // applies to certificates only.
        None if matches!(grant, Grant::Certificate { .. }) && is_bound_elsewhere(node) => {
            let detail = format!("node_uuid {node} belongs to another key");
            return refuse(ErrorCode::NotAllowed, Some(kind), detail);
        }
        None => {}
    }

    match permission(grant, class, kind) {
        Ok(()) => Ok(Admitted { kind, node }),
        Err(denial) => refuse(ErrorCode::NotAllowed, Some(kind), denial.to_string()),
    }
}

/// The reason why a peer may not send a kind of message.
#[derive(Debug, thiserror::Error)]
enum Denial {
    #[error("the certificate has role {role} but no node, so it may not send {kind:?}")]
    NoNode { role: Role, kind: Kind },
    #[error("only masters may use this socket")]
    NotMaster,
    #[error("role {role} may not send {kind:?}")]
    OtherRole { role: Role, kind: Kind },
    #[error("a certificate without a role may not send {kind:?}")]
    NoRole { kind: Kind },
}

fn permission(grant: Grant, class: PeerClass, kind: Kind) -> Result<(), Denial> {
    let role = match grant {
        Grant::Local => return Ok(()),
        Grant::Server { role } => Some(role),
        Grant::Certificate {
            role: Some(Role::Client),
            ..
        } => Some(Role::Client),
        // Messages of a node need a key that is bound to the node.
        Grant::Certificate {
            role,
            node: Some(_),
        } => role,
        Grant::Certificate {
            role: Some(role),
            node: None,
        } if !kind.is_seed_level() => {
            return Err(Denial::NoNode { role, kind });
        }
        Grant::Certificate {
            role: _,
            node: None,
        } => None,
    };

    if class == PeerClass::Raft && role != Some(Role::Master) {
        return Err(Denial::NotMaster);
    }
    if kind.is_seed_level() || role.is_some_and(|role| kind.senders().contains(&role)) {
        return Ok(());
    }

    match role {
        Some(role) => Err(Denial::OtherRole { role, kind }),
        None => Err(Denial::NoRole { kind }),
    }
}

/// Builds the `error` that answers a refused message. `None` if the message is an `error` itself,
/// so that two peers never answer each other's errors in a loop.
pub fn answer(refusal: &Refusal, frame: &[u8], sender: NodeId) -> Option<Vec<u8>> {
    // Compares the number, because a malformed message may have no kind.
    if frame.first() == Some(&(wire::Error::KIND as u8)) {
        return None;
    }
    let request = request_of(refusal, frame).unwrap_or(0);
    Some(wire::error_frame(
        sender,
        refusal.code,
        refusal.kind,
        request,
        JobId::NIL,
        &refusal.detail,
    ))
}

/// Returns the request number in a refused message, if it has one.
fn request_of(refusal: &Refusal, frame: &[u8]) -> Option<u64> {
    // Requests begin with their number, so that the sender gets an answer from any release.
    let offset = if refusal.code == ErrorCode::UnknownType {
        HEADER_SIZE
    } else {
        let row = KINDS.iter().find(|row| Some(row.kind) == refusal.kind)?;
        let field = row.fields.iter().find(|field| field.name == "request")?;
        field.offset
    };

    let header_length = GenericMessage::peek(frame).ok()?.header_length.get();
    let fixed_part = frame.get(..header_length as usize).unwrap_or(frame);
    let bytes = fixed_part.get(offset..)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use wire::{FixedPart, Message};

    use super::*;

    const N1: NodeId = NodeId([1; 16]);
    const N2: NodeId = NodeId([2; 16]);

    fn status(node: NodeId) -> Vec<u8> {
        wire::WorkerStatus::DEFAULT.seed_frame(node, &[])
    }

    fn watch(node: NodeId) -> Vec<u8> {
        wire::Watch {
            request: 41,
            ..wire::Watch::DEFAULT
        }
        .frame(node, &[])
    }

    fn certificate(role: impl Into<Option<Role>>, node: impl Into<Option<NodeId>>) -> Grant {
        Grant::Certificate {
            role: role.into(),
            node: node.into(),
        }
    }

    fn check_sender(
        frame: &[u8],
        grant: Grant,
        bound: Option<NodeId>,
    ) -> Result<NodeId, ErrorCode> {
        admit(frame, 1, grant, PeerClass::Control, bound, |_| false)
            .map(|a| a.node)
            .map_err(|r| r.code)
    }

    #[test]
    fn a_bound_key_can_send_only_as_its_node() {
        let worker = certificate(Role::Worker, N1);
        assert_eq!(check_sender(&status(N1), worker, None), Ok(N1));
        assert_eq!(
            check_sender(&status(N2), worker, None),
            Err(ErrorCode::NotAllowed)
        );
        assert_eq!(
            check_sender(&status(N2), worker, Some(N2)),
            Err(ErrorCode::NotAllowed)
        );
    }

    #[test]
    fn an_unbound_key_keeps_the_first_uuid_it_uses() {
        let unbound = certificate(None, None);
        assert_eq!(check_sender(&status(N1), unbound, None), Ok(N1));
        assert_eq!(check_sender(&status(N1), unbound, Some(N1)), Ok(N1));
        assert_eq!(
            check_sender(&status(N2), unbound, Some(N1)),
            Err(ErrorCode::NotAllowed)
        );
        assert_eq!(
            check_sender(&status(NodeId::NIL), unbound, None),
            Err(ErrorCode::NotAllowed)
        );
    }

    #[test]
    fn an_unbound_key_cannot_take_the_uuid_of_another_key() {
        let refused = admit(
            &status(N2),
            1,
            certificate(None, None),
            PeerClass::Control,
            None,
            |node| node == N2,
        );
        assert_eq!(refused.unwrap_err().code, ErrorCode::NotAllowed);
    }

    #[test]
    fn the_role_decides_which_messages_are_allowed() {
        assert_eq!(
            check_sender(&watch(N1), certificate(Role::Client, None), None),
            Ok(N1)
        );
        assert_eq!(
            check_sender(&watch(N1), certificate(Role::Worker, N1), None),
            Ok(N1)
        );
        assert_eq!(
            check_sender(&watch(N1), certificate(Role::Storage, N1), None),
            Err(ErrorCode::NotAllowed)
        );
        assert_eq!(
            check_sender(&watch(N1), certificate(None, None), None),
            Err(ErrorCode::NotAllowed)
        );
        assert_eq!(
            check_sender(&watch(N1), certificate(None, N1), None),
            Err(ErrorCode::NotAllowed)
        );
        assert_eq!(
            check_sender(&watch(N1), Grant::Server { role: Role::Master }, None),
            Err(ErrorCode::NotAllowed)
        );
        assert_eq!(check_sender(&watch(N1), Grant::Local, None), Ok(N1));

        let submit = wire::SubmitJob::DEFAULT.frame(N1, &[]);
        assert_eq!(
            check_sender(&submit, certificate(Role::Worker, N1), None),
            Err(ErrorCode::NotAllowed)
        );
    }

    #[test]
    fn a_certificate_without_a_node_may_send_seed_messages_only() {
        let nameless = certificate(Role::Worker, None);
        assert_eq!(check_sender(&status(N1), nameless, None), Ok(N1));
        let hello = wire::NodeHello::DEFAULT.frame(N1, &[]);
        let refusal = admit(&hello, 1, nameless, PeerClass::Control, None, |_| false).unwrap_err();
        assert!(refusal.detail.contains("no node"), "{refusal:?}");
    }

    #[test]
    fn raft_sockets_are_for_masters() {
        let check_sender =
            |grant| admit(&status(N1), 1, grant, PeerClass::Raft, None, |_| false).is_ok();
        assert!(check_sender(certificate(Role::Master, N1)));
        assert!(!check_sender(certificate(Role::Worker, N1)));
        assert!(!check_sender(certificate(None, None)));
    }

    #[test]
    fn invalid_frames_are_refused() {
        let worker = certificate(Role::Worker, N1);
        assert_eq!(check_sender(&[], worker, None), Err(ErrorCode::Malformed));
        assert_eq!(
            check_sender(&status(N1)[..24], worker, None),
            Err(ErrorCode::Malformed)
        );

        for length in [0u64, 24, 43, u64::MAX] {
            let mut frame = status(N1);
            frame[17..25].copy_from_slice(&length.to_le_bytes());
            assert_eq!(
                check_sender(&frame, worker, None),
                Err(ErrorCode::Malformed),
                "{length}"
            );
        }

        for number in [0, 200, 255] {
            let mut frame = status(N1);
            frame[0] = number;
            assert_eq!(
                check_sender(&frame, worker, None),
                Err(ErrorCode::UnknownType),
                "{number}"
            );
        }

        let many = admit(
            &status(N1),
            wire::limit::FRAMES_MAX + 1,
            worker,
            PeerClass::Control,
            None,
            |_| false,
        );
        assert_eq!(many.unwrap_err().code, ErrorCode::Malformed);
    }

    #[test]
    fn refusals_name_the_request_and_errors_are_not_answered() {
        let frame = watch(N1);
        let refusal = admit(
            &frame,
            1,
            certificate(None, None),
            PeerClass::Control,
            None,
            |_| false,
        )
        .unwrap_err();
        let answered = answer(&refusal, &frame, N2).unwrap();
        let Ok(Message::Error(error, detail)) = Message::decode(&answered) else {
            panic!("an error is an error")
        };
        assert_eq!(
            (error.request, error.code),
            (41, ErrorCode::NotAllowed as u16)
        );
        assert_eq!(error.regarding, Kind::Watch as u8);
        assert!(std::str::from_utf8(detail).unwrap().contains("Watch"));

        let error = wire::error_frame(N1, ErrorCode::Busy, None, 0, JobId::NIL, "");
        let refusal = admit(
            &error,
            1,
            certificate(None, None),
            PeerClass::Control,
            None,
            |_| false,
        )
        .unwrap_err();
        assert_eq!(answer(&refusal, &error, N2), None);
        // A request number beyond the header is not read.
        let short = wire::Watch {
            request: 41,
            ..wire::Watch::DEFAULT
        }
        .frame(N1, &[]);
        let kind = Some(Kind::Watch);
        assert_eq!(request_of(&Refusal { kind, ..refusal }, &short[..30]), None);
    }
}
