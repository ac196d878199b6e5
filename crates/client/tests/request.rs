//! Tests that a request means the same as flags and as JSON, and that a printed request produces
//! the same job again.

use clap::Parser;
use client::request::{GraphRequest, ParentJob, Referents};
use client::{ClientError, JobDraft, JobRequest, Staged};
use proptest::prelude::*;
use serde_json::{Map, Value, json};
use wire::{ArraySpec, FileAddress, FileId, Hash, JobId, WallTime};

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Line {
    #[command(flatten)]
    request: JobRequest,
}

const FILE: &str = "07070707-0707-0707-0707-070707070707";

/// Values of each option, valid or not. `FILE` stands for a stored file.
const OPTIONS: &[(&str, &[&str])] = &[
    (
        "array",
        &["1-3", "0", "1-3:2,7%2", "2-2:5", "3-1", "1,1", "1%0", ""],
    ),
    (
        "input",
        &[
            "FILE",
            "FILE@1+2:a/b",
            "executable:FILE:x:y",
            "job:1",
            "job:2.{#}/p:q",
            "job:2.2/p",
            "job:1/*",
            "job:1.finished/*/p:d/",
            "job:2.1-3:.",
            "a.csv",
        ],
    ),
    (
        "output",
        &["*.txt", "{a,b}/**", "/etc/passwd", "../x", "[", "{a", ""],
    ),
    ("cpus", &["1", "0.5", "0", "-1", "many"]),
    ("mem", &["4GiB", "4194305", "4", "0", "1.5G", "x"]),
    ("time_limit", &["90s", "1500ms", "1-00:00:00", "0s", "5"]),
    ("name", &["a b", "", "ü"]),
    (
        "param",
        &[
            "lr=0.1,0.01",
            "seed=1-10,a\\,b",
            "x=01-03",
            "x",
            "=1",
            "{=1",
        ],
    ),
    ("nodes", &["1", "4", "0", "129", "w1"]),
    ("jobs", &["2", "0", "x"]),
    ("replace", &["{}", "_", ""]),
    (
        "env",
        &[
            "A=1",
            "A=",
            "B=x=y",
            "=1",
            "HOME",
            "S=7{#}",
            "S={{#}}",
            "S={zg.nothing}",
        ],
    ),
    ("stdin", &["FILE", "FILE@0+1", "-"]),
    ("image", &["FILE", "FILE@0+1"]),
    ("retries", &["0", "3", "-1", "4294967296"]),
    ("retry_wait", &["0s", "1s", "2m", "9999d"]),
    (
        "retry_on",
        &[
            "exit=1,signal,exit=75",
            "exit=1,exit",
            "input_missing",
            "exit=0",
            "worker_lost",
        ],
    ),
    ("crash_limit", &["1", "3", "0"]),
    ("max_fails", &["0", "x"]),
    (
        "signal",
        &[
            "USR1",
            "children:sigterm@90",
            "2@1500ms",
            "KILL",
            "USR1@soon",
        ],
    ),
    ("grace", &["0s", "30s", "x"]),
    ("checkpoint", &["10m", "0s"]),
    ("keep", &["all", "none", "some"]),
    (
        "after",
        &[
            "1",
            "ok:1,any:2",
            "fail:1",
            "singleton",
            "last",
            "soon:1",
            "1-2",
        ],
    ),
    (
        "begin",
        &[
            "8h",
            "0s",
            "2027-01-31T08:00:00Z",
            "2027-01-31T08:00+01:00",
            "16:00",
            "2027-01-31",
            "soon",
        ],
    ),
    ("priority", &["-5", "0", "2147483648"]),
    ("cwd", &["/a/{#}", "a"]),
    ("stdout", &["/log", "log"]),
    ("stderr", &["/log"]),
    ("protocol", &["j.smith-2", "Ann"]),
    ("researcher", &["user7"]),
    ("redundancy", &["2", "1"]),
];
const SWITCHES: [&str; 4] = ["noop", "hold", "host_tmp", "no_sandbox"];

/// A cluster with one file, and jobs 1 and 2, of which the first has ended.
fn referents() -> Referents {
    let mut referents = Referents {
        now: WallTime(1_795_513_666_000_001),
        ..Referents::default()
    };

    let file: FileId = FILE.parse().unwrap();
    for piece in [None, Some((1, 2)), Some((0, 1))] {
        let staged = Staged {
            file,
            hash: Hash([7; 32]),
            length: 9,
            piece,
            executable: false,
            is_tree: false,
            parts_length: None,
        };
        referents.files.insert(FileAddress { file, piece }, staged);
    }

    for number in 1..=2 {
        let array = ArraySpec::parse("0-9").unwrap();
        let parent = ParentJob {
            job: JobId([number; 16]),
            directory: vec![b'a' + number],
            array,
            has_ended: number == 1,
        };
        referents.jobs.insert(number.to_string(), vec![parent]);
    }
    referents.namesakes = vec![JobId([2; 16])];
    referents
}

fn object(value: Value) -> Map<String, Value> {
    value.as_object().cloned().expect("an object")
}

fn from_flags(options: &[(&str, String)]) -> Result<JobRequest, clap::Error> {
    let words = options
        .iter()
        .map(|(name, value)| format!("--{}={value}", name.replace('_', "-")));
    Line::try_parse_from(words).map(|line| line.request)
}

fn draft(mut request: JobRequest) -> Result<JobDraft, ClientError> {
    request.command = vec!["sh".into(), client::request::Text(b"{} \xff".to_vec())];
    let draft = request.to_draft(&referents())?;
    draft.check().map(|()| draft)
}

#[test]
fn flags_and_json_accept_the_same_values_and_refuse_the_others_with_the_same_text() {
    let mut refused = Vec::new();
    for (name, values) in OPTIONS {
        for value in values.iter().map(|value| value.replace("FILE", FILE)) {
            match (
                from_flags(&[(name, value.clone())]),
                JobRequest::from_json(object(json!({ *name: value }))),
            ) {
                (Ok(of_flags), Ok(of_json)) => assert_eq!(of_flags, of_json),
                (Err(of_flags), Err(ClientError::Field { field, why })) => {
                    assert!(
                        field == *name && of_flags.to_string().contains(&why),
                        "{of_flags} lacks: {field}: {why}"
                    );
                    refused.push(format!("{name}={value}"));
                }
                different => panic!("{name}={value}: {different:?}"),
            }
        }
    }
    let cases =
        "mem=4 time_limit=0s checkpoint=0s redundancy=1 output=/etc/passwd output=../x output=[";
    for case in cases.split(' ') {
        assert!(refused.iter().any(|it| it == case), "{case} is accepted");
    }
}

#[test]
fn copy_mode_belongs_to_the_stored_files_of_a_definition() {
    let draft_of = |value| draft(JobRequest::from_json(object(value)).unwrap());

    let copy = draft_of(json!({ "places": { "project_dir": "/p", "is_copy": true } })).unwrap();
    let printed = JobRequest::of(&copy, |job| job.to_string()).to_json();
    assert_eq!(printed["places"]["is_copy"], true);

    let error = draft_of(json!({ "places": { "project_dir": "/p" }, "copy": true })).unwrap_err();
    assert!(
        error.to_string().contains("stored to be mounted"),
        "{error}"
    );
}

#[test]
fn a_cached_job_compares_its_inputs_in_place_but_not_the_workers_tmp() {
    let draft_of = |value| draft(JobRequest::from_json(object(value)).unwrap());

    let cached = draft_of(json!({ "cache": true, "in_place_inputs": ["/srv/ref"] })).unwrap();
    let printed = JobRequest::of(&cached, |job| job.to_string()).to_json();
    assert_eq!(printed["in_place_inputs"], json!(["/srv/ref"]));

    for (request, reason) in [
        (json!({ "cache": true, "host_tmp": true }), "--host-tmp"),
        (json!({ "cache": true, "in_place_inputs": ["a"] }), "'a'"),
    ] {
        let error = draft_of(request).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn a_variable_without_a_value_is_refused() {
    let request = JobRequest::from_json(object(json!({ "env": ["MODE good"] })));
    let error = draft(request.unwrap()).unwrap_err().to_string();
    assert_eq!(error, "env: 'MODE good' has no value; use NAME=VALUE");
}

#[test]
fn the_definition_of_a_whole_table_has_no_array_that_would_cut_off_new_rows() {
    let request = JobRequest::from_json(object(json!({ "param": ["n=1-6"], "jobs": 2 })));
    let limited = draft(request.unwrap()).unwrap();

    let printed = JobRequest::of(&limited, |job| job.to_string()).to_json();
    assert_eq!((printed.get("array"), &printed["jobs"]), (None, &json!(2)));
}

#[test]
fn local_forms_are_refused_by_name() {
    let local = [
        ("input", "a.csv"),
        ("input", "job:last"),
        ("stdin", "-"),
        ("each_line", "lines"),
        ("each_file", "*.avi"),
        ("each_row", "rows.csv"),
        ("software", "venv"),
        ("after", "last"),
        ("begin", "16:00"),
        ("cwd", "a"),
    ];
    for (name, value) in local {
        let error = draft(from_flags(&[(name, value.into())]).unwrap())
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with(name) && error.contains("can only be resolved by zg"),
            "{error}"
        );
    }
}

#[test]
fn the_command_line_takes_precedence_and_lists_add_up() {
    let request = |value| JobRequest::from_json(object(value)).unwrap();
    let base = request(
        json!({ "command": ["a"], "cpus": 2, "retries": 1, "input": "x", "env": { "A": 1, "B": 1 } }),
    );
    let own = request(
        json!({ "command": ["b"], "cpus": 3, "hold": true, "input": "y", "env": ["B=2", "C"] }),
    );
    let both = json!({
        "command": ["b"], "cpus": "3", "retries": 1, "hold": true, "input": ["x", "y"],
        "env": { "A": "1", "B": "2", "C": null },
    });
    assert_eq!(own.over(&base).unwrap().to_json(), object(both));
}

#[test]
fn the_jobs_of_a_graph_are_sorted_and_its_own_names_come_first() {
    let ordered = |jobs: Value| {
        let graph = GraphRequest::from_json(object(json!({ "hold": true, "job": jobs })))?;
        graph.ordered(JobId([9; 16]))
    };
    let jobs = json!([{ "name": "b", "after": "any:1,2", "input": "job:a.b/x", "hold": false }, { "name": "a.b" }, { "name": "1" }]);
    let jobs = ordered(jobs).unwrap();
    assert_eq!(
        jobs.iter().map(|job| &job.place).collect::<Vec<_>>(),
        ["job 'a.b'", "job '1'", "job 'b'"]
    );
    let id = |position: usize| jobs[position].request.idempotency_key.clone().unwrap();
    let last = jobs[2].request.to_json();
    assert_eq!(last["after"], json!([format!("any:{}", id(1)), "ok:2"]));
    assert_eq!(last["input"], json!([format!("job:{}/x", id(0))]));
    assert!(jobs[0].request.hold && !jobs[2].request.hold);
    let cycle = ordered(json!([{ "name": "a", "after": "b" }, { "name": "b", "after": "a" }, {}]));
    assert!(cycle.is_err_and(|error| {
        error
            .to_string()
            .ends_with("wait for each other: job 'a', job 'b'")
    }));
}

/// Some options, with values that are valid by themselves.
fn options() -> impl Strategy<Value = Vec<(&'static str, String)>> {
    let mut valid = Vec::new();
    for (name, values) in OPTIONS {
        let values = values
            .iter()
            .map(|value| (*name, value.replace("FILE", FILE)));
        valid.extend(values.filter(|option| {
            from_flags(std::slice::from_ref(option)).is_ok_and(|it| draft(it).is_ok())
        }));
    }
    proptest::collection::vec(proptest::sample::select(valid), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, max_global_rejects: 20_000, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "ci"]
    fn a_printed_request_gives_the_same_job(
        options in options(),
        switches in proptest::sample::subsequence(&SWITCHES[..], 0..=SWITCHES.len()),
        program in proptest::option::of(prop_oneof![any::<Vec<u8>>(), Just(b"base64:".to_vec())]),
    ) {
        let mut request = JobRequest::from_json(switches.iter().map(|name| (name.to_string(), true.into())).collect())?;
        request.program = program.map(client::request::ProgramBytes);
        for option in options {
            request = from_flags(&[option]).unwrap().over(&request)?;
        }
        let first = draft(request);
        prop_assume!(first.is_ok());
        let first = first?;
        let printed = Value::from(JobRequest::of(&first, |job| job.0[0].to_string()).to_json()).to_string();
        let again = JobRequest::from_json(serde_json::from_str(&printed)?)?.to_draft(&referents())?;
        prop_assert_eq!((again.spec, again.inputs, again.program), (first.spec, first.inputs, first.program), "{}", printed);
    }
}
