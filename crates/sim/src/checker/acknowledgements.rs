//! Checks every acknowledgement that a client received against the log.
//!
//! Each acknowledgement names a log index. If one request was acknowledged before another was sent,
//! it must have the smaller index.

use std::collections::BTreeMap;

use master::core::state::State;
use wire::{Instant, JobId};

use super::history::History;
use crate::client::{Acknowledgement, Client, ClientRequest};
use crate::machine::Machine;
use crate::network::Host;
use crate::role::Process;

#[derive(Debug, Default)]
pub struct AcknowledgementChecker {
    /// Per client, the number of acknowledgements that have been checked.
    seen: BTreeMap<Host, usize>,
    /// For each acknowledgement in order: its time, and the highest index acknowledged until then.
    highest: Vec<(Instant, u64)>,
    /// Number of acknowledged requests, excluding queries.
    pub count: u64,
}

impl AcknowledgementChecker {
    pub fn on_client(&mut self, host: Host, client: &Client, history: &History) {
        assert_eq!(
            client.unexpected_errors, [""; 0],
            "a valid request was refused"
        );

        let seen = self.seen.entry(host).or_default();
        while let Some(Acknowledgement {
            request,
            index,
            began_at,
            at,
        }) = client.acknowledgements.get(*seen)
        {
            *seen += 1;

            let before = self.highest.partition_point(|(at, _)| at < began_at);
            let earlier = before.checked_sub(1).map_or(0, |last| self.highest[last].1);
            let is_new_entry = matches!(
                request,
                ClientRequest::Submit { .. } | ClientRequest::SubmitGraph { .. }
            );
            assert!(
                *index > earlier || (*index == earlier && !is_new_entry),
                "{request:?} has index {index}, but index {earlier} was acknowledged before it was sent"
            );
            check_effect(request, *index, client, history);

            // A query can see entries that are not acknowledged yet, so its index is no lower bound
            // for later acknowledgements.
            if matches!(request, ClientRequest::Query { .. }) {
                continue;
            }
            self.count += 1;
            let highest = self
                .highest
                .last()
                .map_or(0, |(_, index)| *index)
                .max(*index);
            self.highest.push((*at, highest));
        }
    }

    pub fn check_end(&self, machines: &[Machine], history: &History) {
        for machine in machines {
            let Some(Process::Client(client)) = machine.process.as_ref() else {
                continue;
            };
            assert!(
                client.is_settled(),
                "{} still waits for an answer",
                machine.name
            );
            client
                .ledger_client
                .check_end(history.state.ledger.as_ref());

            for (id, job) in &client.jobs {
                let (number, _) = job
                    .accepted
                    .unwrap_or_else(|| panic!("job {id} was never accepted"));
                let Some(known) = history.state.jobs.get(id) else {
                    assert!(
                        job.is_forgotten && history.state.is_forgotten(*id),
                        "job {id} is unknown"
                    );
                    continue;
                };

                assert_eq!(known.number, number);
                assert!(
                    known.is_repeated_by(&job.frame),
                    "job {id} differs from the submitted one"
                );
            }
        }
    }
}

/// Checks that an acknowledged request has taken effect in the log.
fn check_effect(request: &ClientRequest, index: u64, client: &Client, history: &History) {
    let state = &history.state;
    match request {
        ClientRequest::Submit { job } => check_job(job, index, client, state),
        ClientRequest::SubmitGraph { jobs } => {
            for job in jobs {
                check_job(job, index, client, state);
            }
        }
        ClientRequest::Record { file } => {
            assert!(
                history.files_seen.contains(&file.file),
                "{file:?} was acknowledged but never recorded"
            );
        }
        ClientRequest::Cancel { job } => {
            assert!(
                state.jobs.get(job).is_none_or(|job| job.open.is_empty()),
                "job {job} was canceled but has open chunks"
            );
        }
        ClientRequest::Forget { job } => {
            assert!(
                state.is_forgotten(*job),
                "job {job} was forgotten but is still known"
            );
        }
        // No check: a later request may already have stored the file again or undrained the node.
        ClientRequest::Remove { .. }
        | ClientRequest::Drain { .. }
        | ClientRequest::Pin { .. }
        | ClientRequest::Command
        | ClientRequest::Switch
        | ClientRequest::Setup
        | ClientRequest::Access
        | ClientRequest::Query { .. } => {}
    }
}

fn check_job(job: &JobId, index: u64, client: &Client, state: &State) {
    match state.jobs.get(job) {
        Some(known) => {
            assert_eq!(
                known.index, index,
                "job {job} was acknowledged with a wrong index"
            );
            let is_same = known.is_repeated_by(&client.jobs[job].frame);
            assert!(is_same, "job {job} differs from the submitted one");
        }
        None => assert!(
            state.is_forgotten(*job),
            "job {job} was acknowledged but is not in the log"
        ),
    }
}
