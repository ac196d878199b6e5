//! How a user's computer waits for the file requests of its jobs.

use crate::scenario::frames::*;
use crate::scenario::*;
use wire::query::{ListAsking, RequestFiles, TypedQuery};
use wire::workspace::{JobWorkspace, WorkspaceOrigin};
use wire::{Duration, Hash, Message, PeerId};

const COMPUTER_PEER: PeerId = PeerId(77);
const LIST: ListAsking = ListAsking {
    served: None,
    computer: Hash([7; 32]),
    is_uploading: false,
};

/// Creates a master on which J1 has a workspace from the computer of `LIST`.
fn a_master_with_a_job() -> Scenario {
    let origin = WorkspaceOrigin {
        computer: LIST.computer,
        ..WorkspaceOrigin::default()
    };
    let mut spec = a_spec(1);
    spec.project.workspace = Some(JobWorkspace {
        origin,
        ..JobWorkspace::default()
    });

    let mut master = a_master().build();
    let replies = master.receives(CLIENT_PEER, submit(1, J1, &spec));
    assert_eq!(replies, ["1: job_accepted #1 number 1"]);
    master
}

fn lists(master: &mut Scenario) -> Vec<String> {
    master.receives(COMPUTER_PEER, LIST.frame(CLIENT, 1, 0))
}

#[test]
fn a_waiting_computer_learns_of_a_file_request_at_once() {
    let mut master = a_master_with_a_job();
    assert_eq!(lists(&mut master), [""; 0]);

    let request = RequestFiles {
        job: J1,
        known: 0,
        paths: vec![b"/data/a".to_vec()],
    };
    let mut sent = master.receives_frames(&[(CLIENT_PEER, request.frame(CLIENT, 2, 0))]);
    sent.retain(|(to, _)| *to == COMPUTER_PEER);

    assert_eq!(sent.len(), 1);
    let Ok(Message::Answer(_, body)) = Message::decode(&sent[0].1) else {
        panic!("not an answer");
    };
    assert_eq!(ListAsking::read_answer(body).unwrap().asking, [J1]);
    assert_eq!(master.asks(LIST).unwrap().asking, [J1]);
}

#[test]
fn a_waiting_computer_gets_one_answer_within_a_second_even_if_it_repeats_its_query() {
    let mut master = a_master_with_a_job();
    assert_eq!(lists(&mut master), [""; 0]);
    assert_eq!(master.wait(Duration::from_millis(500)), [""; 0]);
    assert_eq!(lists(&mut master), [""; 0]);
    assert_eq!(master.wait(Duration::from_millis(500)).len(), 1);
}

#[test]
fn a_computer_that_uploads_or_has_no_jobs_does_not_wait() {
    let mut master = a_master_with_a_job();
    let uploading = ListAsking {
        is_uploading: true,
        ..LIST
    };
    let other = ListAsking {
        computer: Hash([8; 32]),
        ..LIST
    };

    assert_eq!(master.asks(uploading).unwrap().count, 1);
    assert_eq!(master.asks(other).unwrap().count, 0);
}
