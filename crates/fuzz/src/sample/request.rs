//! Messages that can become log entries.

use wire::change::*;
use wire::job::{Dependency, JobSpec, StartRules};
use wire::owner::NamedUser;
use wire::quota::{QuotaChange, QuotaKind, QuotaSetting};
use wire::record::{StoredFile, records_bytes};
use wire::result::{Bundle, ChunkResult};
use wire::run::Run;
use wire::*;

use super::subject::{
    BALANCER, BOOT, CLIENT, CLUSTER, EPOCH, JOBS, KEYS, OPERATOR_SECRET, OTHER_WORKER, STORAGE,
    WALL, WORKER, items, name, nodes, plain_spec, spec, stored_file, submit,
};
use crate::messages::{
    J1, a_finished_chunk, a_result, failed, hello, record_file, submit_graph, succeeded,
};

/// Returns messages that can become log entries.
pub fn requests() -> Vec<Vec<u8>> {
    let file = stored_file(b"input");
    let mut frames = vec![record_file(3, &file)];
    frames.extend([
        submit(1, JOBS[0], &plain_spec()),
        submit(2, JOBS[1], &spec()),
    ]);

    let after = vec![Dependency::on(DependencyKind::Each, JOBS[0])];
    let parts = [
        (JobId([21; 16]), plain_spec()),
        (
            JobId([22; 16]),
            JobSpec {
                start: StartRules {
                    after,
                    ..plain_spec().start
                },
                ..plain_spec()
            },
        ),
    ];
    frames.push(submit_graph(3, JobId([20; 16]), b"graph", &parts));

    frames.extend(nodes().iter().map(|node| hello(1, node)));
    frames.extend(all_results());
    frames.extend(file_changes(&file));
    for job in JOBS {
        frames.extend([lost(job, false), lost(job, true)]);
        frames.extend(membership_changes());
        frames.extend(access_changes());
        frames.extend(job_changes(job));
    }
    frames.extend(commands());
    frames
}

fn file_changes(file: &StoredFile) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for are_lost in [false, true] {
        let fixed = DropFiles {
            request: 7,
            boot: BOOT,
            are_lost,
            num_files: 1,
            ..DropFiles::DEFAULT
        };
        frames.push(fixed.frame(STORAGE, &file.file.0));
    }

    for step in [
        PinStep::Pin {
            seconds: 60,
            name: Some(b"name".to_vec()),
        },
        PinStep::Unpin,
        PinStep::MakeSpace {
            bytes: 1_000,
            is_for_quota: false,
        },
        PinStep::Delete,
    ] {
        frames.push(
            PinFile {
                file_uuid: file.file,
                ..PinFile::DEFAULT
            }
            .frame(CLIENT, &step.to_record()),
        );
    }
    frames
}

fn job_changes(job: JobId) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let cancel = CancelJob {
        request: 5,
        job_uuid: job,
        ..CancelJob::DEFAULT
    };
    frames.push(
        CancelJob {
            first: 4,
            count: 3,
            ..cancel
        }
        .frame(CLIENT, b""),
    );
    frames.push(cancel.frame(CLIENT, b""));

    let sharing = Sharing {
        with: Audience::Everybody,
        is_shared: true,
    };
    frames.push(
        ShareJob {
            request: 8,
            job_uuid: job,
            ..ShareJob::DEFAULT
        }
        .frame(CLIENT, &sharing.to_record()),
    );

    for step in [
        JobStep::Hold,
        JobStep::Release,
        JobStep::SetPriority(5),
        JobStep::SetRunningMax(Some(5)),
        JobStep::BeginAt(Some(WallTime(5))),
        JobStep::SetTimeLimit(Some(5)),
        JobStep::SetMemory(5),
        JobStep::SetUrgent(true),
    ] {
        frames.push(
            ChangeJob {
                request: 9,
                job_uuid: job,
                ..ChangeJob::DEFAULT
            }
            .frame(CLIENT, &step.to_record()),
        );
    }

    let record = a_finished_chunk(0, a_result());
    let earlier = content::segment::Segment {
        job: J1,
        records: vec![record],
    }
    .encode();
    frames.push(
        AdoptResults {
            request: 10,
            job_uuid: job,
            ..AdoptResults::DEFAULT
        }
        .frame(CLIENT, &earlier),
    );

    frames.push(
        ForgetJob {
            job_uuid: job,
            ..ForgetJob::DEFAULT
        }
        .frame(CLIENT, b""),
    );
    frames
}

fn membership_changes() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let new = NewMaster {
        public_key: ClientKey([8; 32]),
        name: "m2".into(),
        endpoint: "tcp://127.0.0.1:3".into(),
        raft_endpoint: "tcp://127.0.0.1:4".into(),
    };
    for step in [
        MasterStep::Add(new),
        MasterStep::Promote,
        MasterStep::Remove,
    ] {
        let fixed = ChangeMaster {
            request: 6,
            subject: OTHER_WORKER,
            ..ChangeMaster::DEFAULT
        };
        frames.push(fixed.frame(CLIENT, &step.to_record()));
    }

    frames.push(
        wire::SwitchBuild {
            request: 6,
            ..wire::SwitchBuild::DEFAULT
        }
        .frame(CLIENT, b"9.0.0+0123"),
    );

    let forget = NodeStep::Forget { are_lost: false };
    for (step, subject) in [
        (NodeStep::Drain, STORAGE),
        (NodeStep::Undrain, STORAGE),
        (forget, OTHER_WORKER),
    ] {
        frames.push(
            ChangeNode {
                request: 7,
                subject,
                ..ChangeNode::DEFAULT
            }
            .frame(CLIENT, &step.to_record()),
        );
    }
    frames
}

fn access_changes() -> Vec<Vec<u8>> {
    let account = "ann".parse().expect("it is a valid name");
    let changes = [
        AccessChange::Invite(NewInvitation::new(account, KEYS[1], Role::Client, 60)),
        AccessChange::Join {
            key: KEYS[2],
            node: CLIENT,
            is_ephemeral: false,
        },
        AccessChange::Remove {
            account,
            heir: None,
        },
        AccessChange::Revoke {
            key: KEYS[2],
            with_joined: false,
        },
        AccessChange::Revoke {
            key: KEYS[1],
            with_joined: true,
        },
        AccessChange::AddToken(NewToken {
            account,
            key: KEYS[2],
            scope: Scope::Read,
            seconds: Some(60),
            note: "n".into(),
        }),
        AccessChange::EndDashboardSession {
            key: KEYS[2],
            session: 7,
        },
        AccessChange::SetQuotas {
            changes: quota_changes(),
        },
        AccessChange::SetUnixUser {
            account,
            user: Some(NamedUser {
                id: 1001,
                name: "ann".into(),
            }),
        },
    ];

    let fixed = ChangeAccess {
        request: 7,
        ..ChangeAccess::DEFAULT
    };
    changes
        .iter()
        .map(|change| fixed.frame(CLIENT, &change.to_record()))
        .collect()
}

pub(super) fn quota_changes() -> Vec<QuotaChange> {
    let setting = Some(QuotaSetting {
        amount: Some(3_000),
    });
    vec![
        QuotaChange::Account {
            account: None,
            kind: QuotaKind::Cpus,
            setting,
        },
        QuotaChange::Pool {
            name: "licence".into(),
            amount: Some(2),
        },
    ]
}

/// Returns results of every kind.
fn all_results() -> Vec<Vec<u8>> {
    let file = stored_file(b"outputs of some chunks");
    let bundle = Bundle {
        file: file.file,
        offset: 3,
        index_length: 2,
        stdout_length: 5,
        outputs_length: 7,
        digest: Hash([8; 32]),
        ..Bundle::default()
    };
    let result = ChunkResult {
        started_at: Some(WallTime(WALL)),
        ..a_result()
    };
    let written = ChunkResult {
        bundle: Some(bundle),
        ..result
    };
    let killed = ChunkResult {
        exit_code: None,
        signal: Some(9),
        cause: Cause::Signal,
        ..result
    };
    let exited = ChunkResult {
        exit_code: Some(2),
        cause: Cause::Exit,
        started_at: Some(WallTime(WALL + 5)),
        ..result
    };
    let never = ChunkResult {
        started_at: None,
        exit_code: None,
        cause: Cause::Policy,
        ..result
    };

    let mut frames = Vec::new();
    for job in JOBS {
        let runs = [
            Run::new(0, [result, result, written]),
            Run::new(5, [result]),
        ];
        frames.push(succeeded(WORKER, job, &runs).file(file.clone()).frame());
        let mut second_attempt = succeeded(WORKER, job, &[Run::new(3, [result; 4])]);
        second_attempt.fixed.attempt = 2;
        frames.push(second_attempt.frame());
        frames.push(
            failed(
                WORKER,
                job,
                1,
                &[Run::new(2, [killed, exited, exited, never])],
            )
            .frame(),
        );
        frames.push(failed(WORKER, job, 2, &[Run::new(2, [exited, killed])]).frame());
    }
    frames
}

fn lost(job: JobId, has_newer_boot: bool) -> Vec<u8> {
    let items = items(job);
    let fixed = Lost {
        request: 4,
        worker_uuid: WORKER,
        worker_boot: BOOT,
        epoch: EPOCH,
        boot: BOOT,
        num_items: items.len() as u32,
        has_newer_boot,
        ..Lost::DEFAULT
    };
    fixed.frame(BALANCER, records_bytes(&items))
}

/// Returns commands to the ledger, in a valid order.
pub(super) fn commands() -> Vec<Vec<u8>> {
    use ledger::Kind::{CreateToken, IssueToken, RegisterMarketWorker, StartPackage};
    let operator = name("operator").0.to_le_bytes();
    let contract = name("zgtoken").0.to_le_bytes();
    let amount = "500.0000 ZIG"
        .parse::<ledger::Asset>()
        .expect("it is a valid amount")
        .encode();
    let bodies = [
        (CreateToken, [&contract[..], &operator, &amount].concat()),
        (
            IssueToken,
            [&contract[..], &operator, &amount, &[0; 4]].concat(),
        ),
        (
            RegisterMarketWorker,
            [&[0; 16][..], &[1, 0, 0, 0, b'w'], &[0; 6]].concat(),
        ),
        (StartPackage, b"\x01\0\0\0p".to_vec()),
    ];

    let sign = |(nonce, (kind, body)): (u64, (ledger::Kind, Vec<u8>))| {
        let command = ledger::action::sign(
            CLUSTER,
            name("operator"),
            nonce,
            kind,
            &body,
            &OPERATOR_SECRET,
        );
        LedgerCommand {
            request: 100 + nonce,
            ..LedgerCommand::DEFAULT
        }
        .frame(CLIENT, &command)
    };
    (1..).zip(bodies).map(sign).collect()
}
