//! Secrets: who receives a value, and where it must never appear. `members.rs` tests replacing all
//! masters that knew a secret.

use std::process::Command;

use serde_json::json;
use wire::query::GetJobSecrets;
use wire::secret::{AssignmentProof, SecretsAnswer};

use crate::support::{
    CommandOutput, Dev, Http, Process, an_image, connect, typed, with_ann_and_bob,
};

const VALUE: &str = "correct horse battery staple";

/// Starts a cluster in which Ann has the secret `KEY`, and Bob has none.
fn with_secret(arguments: &[&str]) -> Dev {
    let dev = with_ann_and_bob(arguments);
    by(&dev, "ann", &format!("echo '{VALUE}' | zg secret set KEY")).expect_success();
    dev
}

/// Runs a line of a shell as this person.
fn by(dev: &Dev, who: &str, line: &str) -> CommandOutput {
    typed(
        dev,
        &format!(
            "set -e; export ZG_CLUSTER={}; {line}",
            dev.directory().join(who).display()
        ),
    )
}

#[test]
#[ignore = "ci"]
fn a_value_reaches_the_program_and_no_listing_or_disk() {
    as_root!();
    let dev = with_secret(&["--masters", "3"]);

    // Only the reversed value may become a result.
    let (script, reversed) = (
        "echo $KEY | rev",
        VALUE.chars().rev().collect::<String>() + "\n",
    );
    let printed = by(
        &dev,
        "ann",
        &format!("zg run --array 1-200 --secret KEY --shell '{script}'"),
    )
    .expect_success();
    assert_eq!(printed.text(), reversed.repeat(200));

    let listings = "zg job info last; zg --json job info last; zg --json secret list";
    let shown = by(&dev, "ann", listings).expect_success().text()
        + &dev.zg(&["events"]).expect_success().text();
    assert!(
        shown.contains("\"KEY\"") && shown.contains("set the secret KEY") && !shown.contains(VALUE),
        "{shown}"
    );

    expect_on_no_disk(&dev);

    let token = by(&dev, "ann", "zg token new")
        .expect_success()
        .text()
        .trim()
        .to_owned();
    let request = json!({ "shell": script, "secret": ["KEY"] });
    let job = Http {
        token,
        ..Http::of(&dev)
    }
    .post("/api/v1/jobs", &request)
    .json()["number"]
        .to_string();
    dev.expect_finished(&job);
    assert_eq!(dev.zg(&["job", "logs", &job]).text(), reversed);
}

#[test]
#[ignore = "ci"]
fn a_value_reaches_a_container_and_no_disk() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_secret(&["--no-gateway"]);
    let image = an_image(dev.directory(), "plain", r#"{"Env":["PATH=/bin"]}"#, &[]);
    let line = format!(
        "zg run --secret KEY --image {} -- sh -c 'echo ${{#KEY}}'",
        image.display()
    );
    assert_eq!(
        by(&dev, "ann", &line).expect_success().text(),
        format!("{}\n", VALUE.len())
    );
    expect_on_no_disk(&dev);
}

fn expect_on_no_disk(dev: &Dev) {
    let found = Command::new("grep")
        .args(["-rlsF", "--devices=skip", VALUE])
        .arg(dev.directory())
        .output();
    assert_eq!(String::from_utf8_lossy(&found.expect("it runs").stdout), "");
}

#[test]
fn a_secret_belongs_to_one_account() {
    rootless!();
    let dev = with_secret(&["--no-gateway"]);
    by(&dev, "bob", "zg run --secret KEY -- true")
        .expect_error(2, &["bob has no secret KEY", "zg secret set KEY"]);
    by(&dev, "bob", "zg secret remove KEY").expect_error(3, &["you have no secret KEY"]);
    let error = by(&dev, "bob", "zg run --secret KEY=typed-by-mistake -- true");
    assert!(
        error.code == Some(2) && !error.stderr.contains("typed-by-mistake"),
        "{error:?}"
    );

    let own = "printf 'a\\nb\\n' | zg secret set KEY; zg run --secret KEY -- printenv KEY";
    assert!(
        by(&dev, "bob", own)
            .expect_success()
            .text()
            .ends_with("\na\nb\n")
    );

    let removed = "zg submit --hold --secret KEY -- true; zg secret remove KEY; zg job release last; zg job wait last";
    assert_ne!(by(&dev, "bob", removed).code, Some(0));
    assert!(
        by(&dev, "bob", "zg job logs last --stderr")
            .text()
            .contains("the secret KEY was removed")
    );
}

#[test]
#[ignore = "ci"]
fn a_worker_without_a_chunk_gets_no_value() {
    as_root!();
    let dev = with_secret(&["--no-gateway"]);
    let mut connection = connect(&dev.cluster);
    let number = by(&dev, "ann", "zg -q submit --secret KEY -- sleep 1000")
        .expect_success()
        .text()
        .trim()
        .to_owned();
    dev.wait_until("it runs", || dev.job(&number)["chunks"]["running"] == 1);
    let job = connection.job(&number).expect("it exists").job;
    for epoch in 0..4 {
        let proof = AssignmentProof {
            chunk: 0,
            attempt: 1,
            epoch,
            range: wire::ChunkRange::new(0, 1),
            mac: [0; 16],
        };
        let answer = connection.ask(&GetJobSecrets { job, proof });
        assert!(
            !matches!(answer, Ok(SecretsAnswer::Values { .. })),
            "{answer:?}"
        );
    }
    dev.zg(&["job", "cancel", &number]).expect_success();
}

#[test]
#[ignore = "ci"]
fn a_worker_of_another_account_gets_a_value_only_if_it_is_named() {
    as_root!();
    let dev = with_secret(&["--no-gateway"]);
    dev.zg(&["--cluster", "bob", "invite", "worker"])
        .expect_success();
    let _worker = Process::join(
        "zg-worker",
        &dev.directory().join("worker.invitation"),
        &dev.directory().join("w"),
    );
    dev.wait_until("it is up", || {
        dev.nodes()
            .iter()
            .any(|node| node["account"] == "bob" && node["state"] == "up")
    });
    let node = dev.name_of("account", "bob");
    dev.zg(&["ledger", "account", "issue", "ann", "10.0000 ZIG"])
        .expect_success();

    by(
        &dev,
        "bob",
        "zg ledger market register bob --max-length 100 --price '0.0003 ZIG'",
    )
    .expect_success();
    let bought_run = |submit: &str| {
        let buy = "zg --json ledger market buy 40 '0.04 ZIG' --workers bob --redundancy 1";
        let bought: serde_json::Value =
            serde_json::from_slice(&by(&dev, "ann", buy).expect_success().stdout).expect("JSON");
        let agreement = bought["result"]["address"]
            .as_str()
            .expect("an address")
            .to_owned();
        let run = format!("AGREEMENT={agreement}; {submit} >&2 || true");
        let said = by(
            &dev,
            "ann",
            &format!("{run}; zg job logs last; zg job logs last --stderr"),
        )
        .text();
        dev.wait_until("it is settled", || {
            dev.json(&["ledger", "market", "agreement", &agreement])["agreement"]["state"]
                == "SETTLED"
        });
        said
    };

    let submit = "zg -q submit --agreement $AGREEMENT --wait --secret KEY --shell 'echo ${#KEY}'";
    let refused = bought_run(submit);
    assert!(
        refused.contains("belongs to bob") && refused.contains("--allow-node"),
        "{refused}"
    );
    by(
        &dev,
        "ann",
        &format!("echo '{VALUE}' | zg secret set KEY --allow-node bob/{node}"),
    )
    .expect_success();
    assert_eq!(bought_run(submit), format!("{}\n", VALUE.len()));

    // No permission applies to a store's credentials, even if a job file names them.
    let store = format!(
        "echo '{VALUE}' | zg secret set store:s3://lab --allow-node bob/{node}; \
        printf '[[job]]\\nshell = \"true\"\\nstores = [\"s3://lab\"]' > store.toml"
    );
    by(&dev, "ann", &store).expect_success();
    let refused = bought_run(
        "job=$(zg --json submit --hold --no-input --file store.toml | grep -oE '[0-9a-f-]{36}' | head -1); \
        zg ledger market attach $AGREEMENT $job >&2 && zg wait last",
    );
    assert!(refused.contains("the keys of stores"), "{refused}");
}

#[test]
#[ignore = "ci"]
fn the_datadir_of_a_protocol_is_an_input_of_its_jobs() {
    as_root!();
    let dev = with_secret(&["--no-gateway"]);
    dev.zg(&["ledger", "account", "issue", "ann", "10.0000 ZIG"])
        .expect_success();
    let data = by(&dev, "ann", "zg -q file put fa")
        .expect_success()
        .text()
        .trim()
        .to_owned();
    let read = "zg run --no-input --researcher bob --time-limit 1m -- cat datadir/b.fa";
    by(&dev, "bob", &format!("zg run --input {data}:d -- true")).expect_error(3, &[]);
    let add = format!(
        "zg ledger protocol add Pi '5.0000 ZIG' --pay '1 ZIG/cpu-hour' --researcher bob --datadir {data}"
    );
    by(&dev, "ann", &add).expect_success();
    assert_eq!(by(&dev, "bob", read).expect_success().text(), "1\n2\n");
}
