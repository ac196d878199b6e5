//! The environment variables of jobs: encrypted in the state, and plain for those who need them.

use wire::event::LogEvent;
use wire::graph::GraphBody;
use wire::job::{JobBody, JobSpec};
use wire::query::{DecryptVariables, DefinitionPlace, GetDefinition};
use wire::{ErrorCode, JobId, Message};

use crate::scenario::messages::*;
use crate::scenario::*;

fn a_spec_with_variables() -> JobSpec {
    let mut spec = a_spec(3);
    let command = &mut spec.command;
    command
        .environment
        .insert("SSHPASS".into(), "sesame".into());
    command.environment.insert("TYPED".into(), "sesame".into());
    command
        .chunk_environment
        .insert("URL".into(), "sesame/{zg.chunk_id}".into());
    command.inherited.names.insert("SSHPASS".into());
    spec
}

fn spec_in(frame: &[u8]) -> JobSpec {
    let Ok(Message::SubmitJob(fixed, body)) = Message::decode(frame) else {
        panic!("no job")
    };
    let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files).unwrap();
    body.submitted_spec().unwrap()
}

/// The specs that a load balancer gets in answer to a watch.
fn watched_specs(master: &mut Scenario, is_fresh: bool) -> Vec<JobSpec> {
    let sent = master.receives_frames(&[(BALANCER_PEER, watch(1, 2, None, is_fresh))]);
    let Ok(Message::WatchBatch(fixed, body)) = Message::decode(&sent[0].1) else {
        panic!("no batch")
    };

    let mut specs = Vec::new();
    for event in events(&fixed, body) {
        match event {
            LogEvent::JobAccepted { frame, .. } | LogEvent::JobSnapshot { frame, .. } => {
                specs.push(spec_in(&frame))
            }
            LogEvent::GraphAccepted { frame, .. } => {
                let Ok(Message::SubmitGraph(_, body)) = Message::decode(&frame) else {
                    panic!("no graph")
                };
                specs.extend(
                    GraphBody::decode(body)
                        .unwrap()
                        .jobs
                        .iter()
                        .map(|job| spec_in(job)),
                );
            }
            _ => {}
        }
    }
    specs
}

#[test]
fn the_state_has_no_value_and_load_balancers_get_all() {
    let spec = a_spec_with_variables();
    let mut in_graph = spec.clone();
    in_graph.command.chunk_environment.clear();

    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &spec));
    master.receives(
        CLIENT_PEER,
        submit_graph(2, JobId([9; 16]), b"", &[(J2, in_graph.clone())]),
    );

    let mut master = master.crash_and_restart();
    for job in [J1, J2] {
        let frame = master.core.state().jobs[&job].definition().unwrap();
        assert!(!frame.windows(6).any(|window| window == b"sesame"));
    }
    assert!(master.core.state().jobs[&J1].settings.has_chunk_ids);
    for is_fresh in [false, true] {
        assert_eq!(
            watched_specs(&mut master, is_fresh),
            [spec.clone(), in_graph.clone()]
        );
    }
}

#[test]
fn a_repeated_job_is_recognized_and_one_with_other_values_is_not() {
    let mut spec = a_spec_with_variables();
    let mut master = a_master().build();

    let accepted = master.receives(CLIENT_PEER, submit(1, J1, &spec));
    assert_eq!(master.receives(CLIENT_PEER, submit(1, J1, &spec)), accepted);

    spec.command
        .environment
        .insert("SSHPASS".into(), "other".into());
    let answers = master.receives(CLIENT_PEER, submit(2, J1, &spec));
    assert!(answers[0].contains("exists_different"), "{answers:?}");
}

#[test]
fn the_owner_can_fetch_the_values() {
    let spec = a_spec_with_variables();
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit(1, J1, &spec));

    let Ok(DefinitionPlace::Here(frame)) = master.asks(GetDefinition { job: J1 }) else {
        panic!("no definition")
    };
    assert_eq!(spec_in(&frame), spec);

    let stored = spec_in(master.core.state().jobs[&J1].definition().unwrap());
    let mut query = DecryptVariables {
        job: J1,
        encrypted: stored.command.encrypted.clone().unwrap(),
    };
    assert_eq!(
        master.asks(query.clone()).unwrap().environment,
        spec.command.environment
    );

    query.encrypted.ciphertexts[0][30] ^= 1;
    assert_eq!(master.asks(query).unwrap_err().0, ErrorCode::NotAllowed);
    let answers = master.receives(CLIENT_PEER, submit(2, J2, &stored));
    assert!(answers[0].contains("invalid_request"), "{answers:?}");
}

#[test]
fn the_jobs_of_a_large_graph_share_their_inherited_variables() {
    let mut spec = a_spec(1);
    let path = Vec::from_iter((0..5_000_u32).map(|number| b'a' + (number * number % 23) as u8));
    spec.command.environment.insert("PATH".into(), path);
    spec.command.inherited.names.insert("PATH".into());

    let mut jobs = Vec::new();
    for number in 1..=1_000_u128 {
        spec.command
            .environment
            .insert("N".into(), number.to_string().into());
        jobs.push((JobId(number.to_be_bytes()), spec.clone()));
    }
    let mut master = a_master().build();
    master.receives(CLIENT_PEER, submit_graph(1, J1, b"", &jobs));

    assert_eq!(master.core.state().jobs.len(), 1_000);
}
