//! Admission of messages from any sender.

use fuzz::{Plan, sample};
use node::PeerClass;
use node::message_admission::{Grant, admit, answer};
use wire::{Error, FixedPart, Message, NodeId, Role};

use crate::{assert_valid, for_each_plan};

const ROLES: [Role; 6] = [
    Role::Master,
    Role::LoadBalancer,
    Role::Worker,
    Role::Storage,
    Role::Gateway,
    Role::Client,
];
const CLASSES: [PeerClass; 3] = [PeerClass::Control, PeerClass::Bulk, PeerClass::Raft];

fn grant(plan: &mut Plan<'_>, nodes: &[NodeId]) -> Grant {
    match plan.byte() % 6 {
        0 => Grant::Local,
        1 => Grant::Server {
            role: *plan.pick(&ROLES),
        },
        _ => {
            let role = (!plan.one_in(4)).then(|| *plan.pick(&ROLES));
            let node = (!plan.one_in(3)).then(|| *plan.pick(nodes));
            Grant::Certificate { role, node }
        }
    }
}

#[test]
fn admitted_messages_are_allowed_for_their_sender() {
    let samples = sample::frames();
    let nodes = [
        sample::MASTER,
        sample::BALANCER,
        sample::WORKER,
        sample::STORAGE,
        sample::CLIENT,
        NodeId::NIL,
    ];

    for_each_plan!(100_000, |plan: &mut Plan<'_>| {
        let frame = plan.frame(&samples);
        let grant = grant(plan, &nodes);
        let class = *plan.pick(&CLASSES);
        let bound = plan.one_in(2).then(|| *plan.pick(&nodes));
        let frame_count = if plan.one_in(8) {
            plan.number() as usize
        } else {
            1
        };
        let other = *plan.pick(&nodes);

        match admit(&frame, frame_count, grant, class, bound, |node| {
            node == other
        }) {
            Ok(admitted) => {
                assert_eq!(admitted.kind as u8, frame[0]);
                let may_send = |role: Option<Role>| {
                    admitted.kind.is_seed_level()
                        || role.is_some_and(|role| admitted.kind.senders().contains(&role))
                };
                match grant {
                    Grant::Local => {}
                    Grant::Server { role } => assert!(may_send(Some(role))),
                    Grant::Certificate { role, node } => {
                        assert!(may_send(role));
                        assert!(node.is_none_or(|node| node == admitted.node));
                        assert!(node.is_some() || bound.is_some() || admitted.node != other);
                        assert!(
                            node.is_some()
                                || admitted.kind.is_seed_level()
                                || role == Some(Role::Client)
                        );
                    }
                }

                // A node's own key may send only as that node; other connections only as the node
                // of their first message.
                let owned = matches!(grant, Grant::Certificate { node: Some(_), .. });
                assert!(owned || bound.is_none_or(|bound| bound == admitted.node));
            }
            Err(refusal) => match answer(&refusal, &frame, sample::MASTER) {
                Some(answer) => {
                    assert_valid(&answer);
                    assert!(matches!(Message::decode(&answer), Ok(Message::Error(..))));
                }
                None => assert_eq!(
                    frame.first(),
                    Some(&(Error::KIND as u8)),
                    "only errors are not answered"
                ),
            },
        }
    });
}
