//! Redundant runs, agreements, dependencies, graphs, sharing and deletion, mixed at random.
//!
//! A panic while an entry is applied stops every master, and again at each restart. So no order of
//! requests may cause one, or leave a state that cannot be restored from its snapshot. `Replica`
//! checks the state after each entry.

use ledger::{Genesis, Kind, Reply};
use master::core::entry::{EpochGrant, Expiry, creation_frame, from_account, tick_frame};
use master::core::state::{AcceptedJob, RequestOutcome};
use proptest::prelude::*;
use serde_json::{Value, json};
use wire::change::JobStep;
use wire::job::{Dependency, JobInputs, JobSpec, RetryPolicy, StartRules};
use wire::record::NodeRecord;
use wire::result::{Bundle, ChunkResult};
use wire::{
    Audience, Cause, ClientKey, DependencyKind, FixedPart, Hash, JobId, LedgerCommand, NodeId,
    Role, WallTime, hex,
};

use crate::apply::Replica;
use crate::ledger::name;
use crate::scenario::frames::*;

/// Ledger accounts that sell the time of one worker each.
pub const SELLERS: [(&str, NodeId); 3] = [("bob", W1), ("carol", W2), ("dave", NodeId([0x13; 16]))];
/// The workers of the cluster.
pub const OF_CLUSTER: [NodeId; 3] = [NodeId([0x21; 16]), NodeId([0x22; 16]), NodeId([0x23; 16])];
/// The key of the account "ann".
pub const ANN: ClientKey = ClientKey([1; 32]);
const CHUNKS: u32 = 3;

/// The secret key of a ledger account.
fn secret(account: &str) -> [u8; 32] {
    [account.as_bytes()[0]; 32]
}

/// A cluster with a user and a market.
pub struct Cluster {
    pub replica: Replica,
    nonce: u64,
}

impl Cluster {
    pub fn new() -> Self {
        let mut cluster = Self {
            replica: Replica::default(),
            nonce: 0,
        };
        let public = |account| ledger::action::public_key(&secret(account));
        cluster.apply(
            EpochGrant {
                load_balancer: BALANCER,
                boot: boot(1),
                epoch: 1,
            }
            .frame(),
        );
        let genesis = Genesis::new(vec![(name("operator"), public("operator"))]);
        cluster.apply(creation_frame(&Genesis {
            cluster: cluster.replica.state.cluster(),
            ..genesis
        }));
        let invitation = ClientKey([2; 32]);
        cluster.apply(invite(invitation, "ann", Role::Client));
        cluster.apply(from_account(invitation, &join(ANN, NodeId([7; 16]))));
        let token =
            json!({"contract":"zgtoken","issuer":"operator","maximum_supply":"1000000.0000 ZIG"});
        cluster.does("operator", Kind::CreateToken, token);
        for (seller, node) in SELLERS {
            let (invitation, key) = (ClientKey([node.0[0] + 100; 32]), ClientKey([node.0[0]; 32]));
            cluster.apply(invite(invitation, seller, Role::Worker));
            cluster.apply(from_account(invitation, &join(key, node)));
            let mut record = NodeRecord {
                public_key: key,
                ..a_node(node, Role::Worker, 1)
            };
            record.sandbox = wire::SandboxLevel::Full;
            record.offer.isolates = true;
            record.offer.limits_memory = true;
            record.offer.limits_cpus = true;
            cluster.apply(from_account(key, &hello(1, &record)));
            cluster.does(
                seller,
                Kind::RegisterAccount,
                json!({"account":seller,"pubkey":hex(&public(seller))}),
            );

            cluster.does(
                seller,
                Kind::RegisterMarketWorker,
                json!({"max_length":99,"price":0,"name":"w"}),
            );
        }
        for node in OF_CLUSTER {
            cluster.apply(hello(1, &a_node(node, Role::Worker, 1)));
        }
        cluster.tick(1, 0b111);
        cluster
    }

    pub fn apply(&mut self, request: Vec<u8>) -> RequestOutcome {
        self.replica.one(request).0
    }

    /// Sends a ledger command. Returns its result, or the reason why it is refused.
    pub fn asks(&mut self, signer: &str, kind: Kind, arguments: Value) -> Result<Vec<u8>, String> {
        self.nonce += 1;
        let body = ledger::action::encode(kind, arguments.as_object().expect("an object"))
            .expect("valid arguments");
        let command = ledger::action::sign(
            self.replica.state.cluster(),
            name(signer),
            self.nonce,
            kind,
            &body,
            &secret(signer),
        );
        match self.apply(LedgerCommand::DEFAULT.frame(CLIENT, &command)) {
            RequestOutcome::Replied { reply, .. } => Reply::decode(&reply)
                .expect("a reply")
                .outcome
                .map_err(|why| why.message),
            other => Err(format!("{other:?}")),
        }
    }

    pub fn does(&mut self, signer: &str, kind: Kind, arguments: Value) {
        self.asks(signer, kind, arguments)
            .unwrap_or_else(|why| panic!("{kind:?}: {why}"));
    }

    /// Adds blocks to the ledger. `alive` has a bit for each seller whose worker is up.
    pub fn tick(&mut self, blocks: usize, alive: u8) {
        let is_alive = |position: &usize| alive >> position & 1 == 1;
        let alive: Vec<NodeId> = (0..SELLERS.len())
            .filter(is_alive)
            .map(|position| SELLERS[position].1)
            .collect();
        self.replica.apply(&vec![tick_frame(&alive, &[]); blocks]);
    }

    /// Buys the first `sellers` workers for some blocks, and runs the job on them. Returns false if
    /// that is refused.
    fn attach(&mut self, job: JobId, sellers: usize, length: u64) -> bool {
        let workers: Vec<&str> = SELLERS[..sellers]
            .iter()
            .map(|(seller, _)| *seller)
            .collect();
        let purchase = json!({"redundancy":sellers,"length":length,"value":0,"workers":workers});
        let bought = self
            .asks("operator", Kind::BuyContract, purchase)
            .expect("a purchase is never rejected");
        let agreement = format!("0x{}", hex(&bought[..20]));
        let attached = self.asks(
            "operator",
            Kind::AttachJob,
            json!({"agreement":agreement,"job":job.to_string()}),
        );
        // Without an address, the workers were not available.
        for seller in workers.into_iter().filter(|_| bought[..20] != [0; 20]) {
            self.does(
                seller,
                Kind::Acknowledge,
                json!({"agreement":agreement,"endpoint":"host","dtport":1,"port":1}),
            );
        }
        attached.is_ok()
    }

    /// Reports that a chunk has ended with this output. Output 0 is a failure.
    fn ends(&mut self, job: JobId, chunk: u32, output: u8) {
        let (file, digest) = (a_file(&[output]), Hash([output + 1; 32]));
        let bundle = Some(Bundle {
            file: file.file,
            stdout_length: 1,
            digest,
            ..Bundle::default()
        });
        let batch = match output {
            0 => failed(
                W1,
                job,
                1,
                &[a_run(chunk, &[ChunkResult { bundle, ..exit(1) }])],
            ),
            _ => succeeded(
                W1,
                job,
                &[a_run(
                    chunk,
                    &[ChunkResult {
                        bundle,
                        cause: Cause::None,
                        ..a_result()
                    }],
                )],
            ),
        };
        self.apply(batch.file(file).frame());
    }

    fn finishes(&mut self, job: JobId) {
        (0..CHUNKS).for_each(|chunk| self.ends(job, chunk, 1));
    }

    pub fn job(&self, job: JobId) -> &AcceptedJob {
        &self.replica.state.jobs[&job]
    }

    fn redundant_runs(&self, job: JobId) -> Vec<JobId> {
        self.job(job).redundant_runs.iter().copied().collect()
    }

    /// One of the existing jobs.
    fn pick(&self, choice: u8) -> JobId {
        let jobs: Vec<JobId> = self
            .replica
            .state
            .jobs_by_number
            .values()
            .copied()
            .collect();
        jobs.get(usize::from(choice) % jobs.len().max(1))
            .copied()
            .unwrap_or(J1)
    }

    fn a_spec(&self, bits: u8, other: u8) -> JobSpec {
        use DependencyKind::{Any, Each, Fail, Ok};
        let has = |bit: u8| bits >> bit & 1 == 1;
        let dependency = Dependency::on(
            [Ok, Any, Each, Fail][usize::from(bits >> 6)],
            self.pick(other),
        );
        JobSpec {
            redundancy: Some(if has(0) { 2 + u32::from(other % 2) } else { 0 }),
            start: StartRules {
                is_held: !has(0),
                after: Vec::from_iter((has(3) || has(4) && has(5)).then_some(dependency)),
                ..a_spec(CHUNKS).start
            },
            retry: RetryPolicy {
                max_fails: has(1).then_some(0),
                count: has(2).into(),
                ..a_spec(CHUNKS).retry
            },
            inputs: JobInputs {
                uses: Vec::from_iter((has(4) && has(5)).then_some(dependency.job)),
                ..a_spec(CHUNKS).inputs
            },
            ..a_spec(CHUNKS)
        }
    }

    /// Turns random numbers into a request.
    fn step(&mut self, [kind, first, second, third]: [u8; 4]) {
        let (job, chunk) = (self.pick(first), u32::from(second) % CHUNKS);
        let request = match kind % 20 {
            0..=2 => submit(1, a_uuid(first), &self.a_spec(second, third)),
            3 => from_account(ANN, &submit(1, a_uuid(first), &self.a_spec(second, third))),
            4 => {
                let jobs =
                    [first / 3, third].map(|choice| (a_uuid(choice), self.a_spec(second, choice)));
                submit_graph(1, a_uuid(first), b"", &jobs)
            }
            5..=7 => return self.ends(job, chunk, third % 3),
            8 => return self.finishes(job),
            9 => cancel(1, job, chunk, 1),
            10 => cancel(1, job, 0, CHUNKS),
            11 | 12 => forget(1, job),
            13 => {
                let before = |bit: u8| WallTime(if second >> bit & 1 == 1 { u64::MAX } else { 0 });
                Expiry {
                    jobs_before: before(0),
                    free_bytes: before(1).0 % 2,
                    files_before: before(2),
                    ..Expiry::default()
                }
                .frame()
            }
            14 => share_job(job, Audience::Everybody, second % 4 > 0),
            15 => change_job(
                job,
                if second % 2 == 0 {
                    JobStep::Hold
                } else {
                    JobStep::Release
                },
            ),
            16 | 17 => {
                self.attach(job, 1 + usize::from(second % 3), 1 + u64::from(third % 40));
                return;
            }
            18 => return self.tick(usize::from(second % 16), third),
            _ => remove_account("ann", None),
        };
        self.apply(request);
    }
}

/// One of a few uuids, including the uuids that redundant runs of the other jobs will get.
fn a_uuid(choice: u8) -> JobId {
    let job = JobId([1 + choice % 8; 16]);
    match choice / 8 % 8 {
        6 => JobId(ledger::redundant_run_id(job.0, 1)),
        7 => JobId(ledger::redundant_run_id(job.0, name("bob").0)),
        _ => job,
    }
}

fn redundant() -> JobSpec {
    JobSpec {
        redundancy: Some(2),
        ..a_spec(CHUNKS)
    }
}

fn held() -> JobSpec {
    JobSpec {
        start: StartRules {
            is_held: true,
            ..a_spec(CHUNKS).start
        },
        ..a_spec(CHUNKS)
    }
}

#[test]
fn a_redundant_run_is_not_deleted_before_it_is_compared() {
    let mut cluster = Cluster::new();
    cluster.apply(submit(1, J1, &redundant()));
    let redundant_runs = cluster.redundant_runs(J1);
    cluster.finishes(redundant_runs[0]);
    assert!(matches!(
        cluster.apply(forget(1, redundant_runs[0])),
        RequestOutcome::Refused(_)
    ));
    // Other old jobs still expire.
    cluster.apply(submit(1, J2, &a_spec(CHUNKS)));
    cluster.finishes(J2);
    let none = WallTime(0);
    cluster.apply(
        Expiry {
            jobs_before: WallTime(u64::MAX),
            files_before: none,
            ..Expiry::default()
        }
        .frame(),
    );
    assert!(cluster.replica.state.is_forgotten(J2));
    cluster.finishes(redundant_runs[1]);
    assert_eq!(cluster.job(J1).counts().finished, u64::from(CHUNKS));
}

#[test]
fn removing_an_account_cancels_its_job_with_redundant_runs() {
    let mut cluster = Cluster::new();
    let job = JobId([1; 16]);
    cluster.apply(from_account(ANN, &submit(1, job, &redundant())));
    assert!(
        cluster
            .redundant_runs(job)
            .iter()
            .any(|redundant_run| *redundant_run > job),
        "a redundant run is canceled after its job"
    );
    cluster.apply(remove_account("ann", None));
    assert_eq!(cluster.job(job).counts().canceled, u64::from(CHUNKS));
}

#[test]
fn a_job_whose_dependency_was_deleted_runs_under_an_agreement() {
    let mut cluster = Cluster::new();
    cluster.apply(submit(1, J1, &a_spec(CHUNKS)));
    cluster.apply(submit(
        1,
        J2,
        &JobSpec {
            start: StartRules {
                after: vec![Dependency::on(DependencyKind::Ok, J1)],
                ..held().start
            },
            ..held()
        },
    ));
    cluster.finishes(J1);
    cluster.apply(forget(1, J1));
    assert!(cluster.attach(J2, 3, 40));
    cluster
        .redundant_runs(J2)
        .into_iter()
        .for_each(|redundant_run| cluster.finishes(redundant_run));
    assert_eq!(cluster.job(J2).counts().finished, u64::from(CHUNKS));
}

#[test]
fn a_redundant_run_cannot_be_attached_to_an_agreement() {
    let mut cluster = Cluster::new();
    cluster.apply(submit(1, J1, &redundant()));
    let redundant_run = cluster.redundant_runs(J1)[0];
    cluster.apply(change_job(redundant_run, JobStep::Hold));
    assert!(!cluster.attach(redundant_run, 2, 40));
}

#[test]
fn a_redundant_run_gets_another_uuid_if_its_own_is_taken() {
    let taken = JobId(ledger::redundant_run_id(J1.0, 1));
    for requests in [
        vec![submit(1, taken, &a_spec(1))],
        vec![
            submit(1, taken, &a_spec(1)),
            cancel(1, taken, 0, 1),
            forget(1, taken),
        ],
        vec![submit_graph(1, taken, b"", &[(J2, a_spec(1))])],
    ] {
        let mut cluster = Cluster::new();
        cluster.replica.apply(&requests);
        cluster.apply(submit(1, J1, &redundant()));
        let redundant_runs = cluster.redundant_runs(J1);
        assert!(
            redundant_runs.len() == 2 && !redundant_runs.contains(&taken),
            "{redundant_runs:?}"
        );
    }
}

#[test]
fn a_graph_cannot_share_its_uuid_with_one_of_its_jobs() {
    let outcome = Cluster::new().apply(submit_graph(1, J1, b"", &[(J1, a_spec(1))]));
    assert!(
        matches!(outcome, RequestOutcome::ExistsDifferent { .. }),
        "{outcome:?}"
    );
}

#[test]
fn a_job_may_end_while_chunks_are_decided_without_a_silent_worker() {
    let mut cluster = Cluster::new();
    cluster.apply(submit(
        1,
        J1,
        &JobSpec {
            retry: RetryPolicy {
                max_fails: Some(0),
                ..held().retry
            },
            ..held()
        },
    ));
    assert!(cluster.attach(J1, 3, 90));
    // Chunk 0 fails and chunk 2 finishes on the first two workers. The failure aborts the job.
    for (seller, _) in &SELLERS[..2] {
        let redundant_run = JobId(ledger::redundant_run_id(J1.0, name(seller).0));
        cluster.ends(redundant_run, 0, 0);
        cluster.ends(redundant_run, 2, 1);
    }
    cluster.tick(15, 0b011);
    assert_eq!(cluster.job(J1).counts().failed, 1);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 2, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "ci"]
    fn no_order_of_requests_breaks_the_state(steps in prop::collection::vec(any::<[u8; 4]>(), 1..80)) {
        let mut cluster = Cluster::new();
        steps.into_iter().for_each(|step| cluster.step(step));
    }
}
