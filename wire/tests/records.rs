//! Golden bytes of records. If one of these tests fails, stored jobs or messages of other versions
//! become unreadable.
//!
//! A new field needs no change here: with its empty value it takes no bytes.

use wire::change::{AccessChange, JobStep, NewToken};
use wire::event::LogEvent;
use wire::job::{
    ChunkInput, Dependency, EarlySignal, FactorRows, Input, JobAdditions, JobCache, JobMount,
    JobPayment, JobSpec, JobTable, MountKind, Project, RedundantRun, ResultInput, Service,
    SystemPython, TableFactor, Volume,
};
use wire::query::{AnyQuery, GetJob, ListChunks, Paging, TypedQuery};
use wire::record::{ChunkCounts, JobRecord};
use wire::{
    ArraySpec, Cause, ChunkRange, ChunkState, ClientKey, DecodeError, DependencyKind, Hash, JobId,
    Keep, Record, Scope, WallTime, hex,
};

const JOB: JobId = JobId([4; 16]);
/// A field whose number is 30 above the last field number, with the value 1.
const NEWER_FIELD: [u8; 2] = [30 << 2, 1];

/// Checks the bytes of a value, and that they are read as this value.
#[track_caller]
fn check<T: for<'a> Record<'a> + PartialEq + std::fmt::Debug>(value: T, golden: &str) {
    let bytes = value.to_record();
    assert_eq!(hex(&bytes), golden);
    assert_eq!(T::from_record(&bytes), Ok(value));
}

fn a_full_spec() -> JobSpec {
    let mut spec = JobSpec::of_command([&b"sh"[..], b"\xff"]);
    spec.name = b"n".to_vec();
    spec.array = ArraySpec::parse("1-4:3%2").unwrap();
    spec.command.environment = [(b"K".to_vec(), b"V".to_vec())].into();
    spec.command.chunk_environment = [(b"C".to_vec(), b"{#}".to_vec())].into();
    spec.command.replace = Some(b"{}".to_vec());
    spec.command.submit_dir = Some("/s".into());
    spec.command.is_noop = true;

    let path = b"in".to_vec();
    let input = Input {
        hash: Hash([3; 32]),
        file_length: 9,
        piece: Some((1, 2)),
        path: path.into(),
        executable: true,
        is_tree: true,
        modified_ns: None,
        parts_length: None,
    };
    spec.inputs.files = vec![input];
    spec.inputs.stdin = Some(0);
    spec.inputs.program = Some(1);
    spec.inputs.image = Some(2);
    spec.inputs.results = vec![ResultInput {
        chunks: wire::job::ResultChunks::Same,
        path: b"p".to_vec(),
        ..ResultInput::new(JOB, b"t")
    }];
    spec.inputs.uses = vec![JOB];

    spec.outputs.patterns = vec![b"*".to_vec()];
    spec.outputs.checkpoint_ms = Some(5);
    spec.outputs.keep = Keep::Streams;
    spec.host.cwd = Some(b"/c".to_vec());
    spec.host.stdout = Some(b"/o".to_vec());
    spec.host.stderr = Some(b"/e".to_vec());
    spec.host.no_sandbox = true;
    spec.host.host_tmp = true;

    spec.limits.cpus_milli = 500;
    spec.limits.memory = Some(1 << 30);
    spec.limits.time_limit_ms = Some(60_000);
    spec.limits.signal = Some(EarlySignal {
        number: 10,
        before_ms: 7,
        target: wire::SignalTarget::Children,
    });
    spec.limits.grace_ms = 8;

    spec.retry.count = 2;
    spec.retry.on.causes = [Cause::Exit, Cause::Oom].into();
    spec.retry.on.exit_codes = Some(vec![3]);
    spec.retry.wait_ms = 9;
    spec.retry.crash_limit = 4;
    spec.retry.max_fails = Some(0);

    spec.start.priority = -5;
    spec.start.after = vec![Dependency::on(DependencyKind::Each, JOB)];
    spec.start.is_held = true;
    spec.start.begin_at = Some(WallTime(6));
    spec.payment = Some(JobPayment {
        researcher: "ann".parse().unwrap(),
        protocol: "j.smith-2".parse().ok(),
    });
    spec.redundancy = Some(3);
    spec
}

#[test]
fn a_spec_keeps_its_bytes() {
    check(
        JobSpec::default(),
        "09050100000100190704e80610b0e900050a09060504010203040803",
    );
    check(
        a_full_spec(),
        "05016e05050101030302091f050273680101ff0504014b015605060143037b237d05027b7d05022f\
         7304010569053205200303030303030303030303030303030303030303030303030303030303030303040905040001040205\
         02696e04010401040004010402051a0510040404040404040404040404040404040500050170050174051110040404040404\
         04040404040404040404050705012a04050401051005022f6305022f6f05022f6504010401051704f4020480fffefe02\
         04e0d3020506040a04070401040805110402050705020103050103040904040400051c040905140403051004040404040404\
         0404040404040404040401040605100503616e6e05096a2e736d6974682d320403",
    );
}

#[test]
fn a_table_and_a_project_keep_their_bytes() {
    let factor = |column: &str, rows| TableFactor {
        columns: vec![column.into()],
        rows,
    };
    let factors = vec![
        factor(
            "a",
            FactorRows::Listed {
                cells: vec![b"x".to_vec()],
            },
        ),
        factor(
            "b",
            FactorRows::Values {
                values: vec![b"1-2".to_vec()],
            },
        ),
        factor("c", FactorRows::Stored(3)),
    ];

    let project = Project {
        project_dir: Some("/f".into()),
        mounts: vec![JobMount {
            path: "/m".into(),
            kind: MountKind::Prefix,
        }],
        chunk_inputs: vec![ChunkInput {
            path: b"{a}".to_vec(),
            to: Some(b"t".to_vec()),
        }],
        program: Some(b"/p".to_vec()),
        architecture: Some("x".into()),
        interpreters: vec![SystemPython {
            path: "/i".into(),
            version: "3".into(),
        }],
        workspace: None,
        is_copy: false,
    };

    check(
        JobSpec {
            table: JobTable { factors },
            project,
            ..JobSpec::default()
        },
        "09050100000100190704e80610b0e900050a09060504010203040803111d05080501610503050178010a05016209050503312d\
         3201050501630c03052605022f66050605022f6d0401050805037b617d05017405022f70050178050705022f69050133",
    );
}

#[test]
fn a_cache_and_secrets_keep_their_bytes() {
    let mut spec = JobSpec {
        cache: Some(JobCache {
            earlier: vec![JOB],
            is_chosen: true,
            ..JobCache::default()
        }),
        ..JobSpec::default()
    };
    spec.command.secrets = ["S".to_owned()].into();
    spec.inputs.results = vec![ResultInput {
        chunks: wire::job::ResultChunks::Merged,
        ..ResultInput::new(JOB, b"t")
    }];
    check(
        spec,
        "090501000001000903210153051915170510040404040404040404040404040404040d017405000d0704e80610b0e900050a\
         090605040102030408031d15051110040404040404040404040404040404040401",
    );
}

#[test]
fn the_additions_of_the_masters_keep_their_bytes() {
    let redundant_run = RedundantRun {
        is_check: false,
        original: JOB,
        original_number: 7,
        number: 2,
        seller: "bob".parse().ok(),
        after: Vec::new(),
    };
    let volumes = vec![Volume {
        workload: 1,
        size: 9,
        path: b"/d".to_vec(),
    }];
    let service = Service {
        reservation: 7,
        workload: 2,
        port: 31_000,
        until: WallTime(5),
        volumes,
        secrets: [].into(),
    };
    check(
        JobAdditions {
            redundant_run: Some(redundant_run),
            service: Some(service),
        },
        "051b051004040404040404040404040404040404040704020503626f620514040704020498f100040505080401040905022f\
         64",
    );
}

#[test]
fn requests_and_queries_keep_their_bytes() {
    check(JobStep::Hold, "0500");
    check(JobStep::SetTimeLimit(None), "1900");
    let account = "ann".parse().unwrap();
    let token = NewToken {
        account,
        key: ClientKey([1; 32]),
        scope: Scope::Write,
        seconds: Some(6),
        note: "n".into(),
    };
    check(
        AccessChange::AddToken(token),
        "152e0503616e6e052001010101010101010101010101010101010101010101010101010101010101010401040605016e",
    );
    check(
        AnyQuery::from(ListChunks {
            job: JOB,
            page: Paging::new(0, 5),
        }),
        "1118051004040404040404040404040404040404050404000405",
    );
}

#[test]
fn an_event_keeps_its_bytes() {
    let event = LogEvent::ChunksEnded {
        job: JOB,
        state: ChunkState::Failed,
        ranges: vec![ChunkRange::new(1, 2)],
    };
    assert_eq!(
        hex(&event.to_record()),
        "091a0510040404040404040404040404040404040403050404010402"
    );
}

#[test]
fn a_spec_with_an_unknown_field_is_refused() {
    let newer = [a_full_spec().to_record(), NEWER_FIELD.into()].concat();
    assert_eq!(JobSpec::from_record(&newer), Err(DecodeError::UnknownField));
    // The same inside a subject: field 4 is the command, and its last field is followed by a newer
    // one.
    let nested = [&[4 << 2 | 1, NEWER_FIELD.len() as u8][..], &NEWER_FIELD].concat();
    assert!(JobSpec::from_record_lenient(&nested).is_ok());
    assert_eq!(
        JobSpec::from_record(&nested),
        Err(DecodeError::UnknownField)
    );
}

#[test]
fn an_answer_with_an_unknown_field_is_read() {
    let record = JobRecord::new(
        JOB,
        7,
        ChunkCounts {
            finished: 2,
            ..ChunkCounts::default()
        },
    );
    let newer = [record.to_record(), NEWER_FIELD.into()].concat();
    assert_eq!(GetJob::read_answer(&newer), Ok(record));
}
