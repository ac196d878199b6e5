//! Registration with the masters, and heartbeats. Finding the leader is tested in `wire/tests/master_link.rs`.

use crate::scenario::*;
use wire::*;

/// A master that is not in the settings.
const NEW_MASTER: PeerId = PeerId(7);

#[test]
fn a_load_balancer_registers_and_requests_a_snapshot() {
    let mut scenario = a_fresh_load_balancer();
    let hello = Output::Hello { to: MASTER, boot: OUR_BOOT, name: "l1".into() };
    let heartbeat = Output::Heartbeat { to: MASTER, epoch: 0, index: 0, workers_seen: 0, running: 0 };
    let watch = Output::Watch { after: 0, fresh: true };
    assert_eq!(scenario.all_sent(), [heartbeat, watch, hello]);
    let welcome = NodeWelcome { request: scenario.hello_request, index: 3, ..NodeWelcome::DEFAULT };
    scenario.receives(MASTER, &welcome.frame(NODE_OF_MASTER, &[]));
    assert!(scenario.notes.contains(&"registered with the masters at log index 3".to_owned()));
}

#[test]
fn the_watch_and_hello_go_to_a_new_leader_at_once_and_heartbeats_to_all_masters() {
    let mut scenario = a_fresh_load_balancer();
    let kind = Some(Kind::LoadBalancerHeartbeat);
    let detail = address_of(NEW_MASTER).to_string();
    scenario.receives(MASTER, &error_frame(NODE_OF_MASTER, ErrorCode::NotLeader, kind, 0, JobId::NIL, &detail));
    scenario.connecting(NEW_MASTER, &address_of(NEW_MASTER));
    scenario.all_sent();
    let hello = Output::Hello { to: MASTER, boot: OUR_BOOT, name: "l1".into() };
    for (from, sent) in [(MASTER, vec![Output::Watch { after: 0, fresh: true }, hello]), (MASTER, vec![])] {
        let heartbeat = LeaderHeartbeat { term: 2, flags: HEARTBEAT_LEADER, ..LeaderHeartbeat::DEFAULT };
        scenario.receives(from, &heartbeat.frame(NODE_OF_MASTER, &[]));
        assert_eq!(scenario.all_sent(), sent);
    }
    scenario.pass(ms(201), &[]);
    let to = |sent| if let Output::Heartbeat { to, .. } = sent { Some(to) } else { None };
    assert_eq!(scenario.all_sent().into_iter().filter_map(to).collect::<Vec<_>>(), [MASTER, NEW_MASTER]);
}

#[test]
fn heartbeats_list_running_chunks_that_are_still_held() {
    let mut scenario = a_load_balancer();
    let mut one = Worker::number(1);
    scenario.join(&mut one);
    scenario.submit(j(1), 4);
    scenario.accept(&mut one, 1, 0, j(1), r(0, 4));
    scenario.receives(one.peer, &one.heartbeat_running(&[running(j(1), r(0, 2), 1)]));
    scenario.end(j(1), r(0, 1), ChunkState::Finished);
    scenario.all_sent();
    scenario.pass(ms(201), &[]);
    let index = scenario.index();
    let heartbeat = Output::Heartbeat { to: MASTER, epoch: 1, index, workers_seen: 1, running: 1 };
    assert!(scenario.all_sent().contains(&heartbeat));
}
