//! A single login is all that a user needs for the ledger, and revoking the login also revokes its
//! signing key.

use std::process::Command;

use serde_json::json;

use crate::support::{Dev, Process, balance, run, shell};

#[test]
fn each_login_signs_with_its_own_key_until_it_is_revoked() {
    rootless!();
    let dev = Dev::start(1);
    let pay = "ledger account transfer operator '1.5 ZIG'";
    let second = "add ann; zg user add ann; by laptop login ann.invitation";
    shell(
        &dev,
        &format!("{second}; by ann {pay}; by laptop {pay}; rm ann/accounts/*; by ann {pay}"),
    )
    .expect_success();
    assert_eq!(balance(&dev, "ann"), "5.5000 ZIG");

    let keys = || {
        dev.json(&["ledger", "account", "info", "ann"])["account"]["keys"]
            .as_array()
            .expect("a list")
            .clone()
    };
    assert_eq!(keys().len(), 2);
    dev.zg(&[
        "key",
        "revoke",
        "--",
        keys()[0]["login"]
            .as_str()
            .expect("the login of the laptop"),
    ])
    .expect_success();
    shell(
        &dev,
        &format!("add thief; cp -p laptop/accounts/* thief/accounts; by thief {pay} --as ann"),
    )
    .expect_error(1, &["not signed by a valid key of 'ann'"]);
    shell(&dev, &format!("by ann {pay}; zg ledger audit")).expect_success();
}

#[test]
#[ignore = "ci"]
fn a_removed_person_leaves_the_money_to_the_heir() {
    as_root!();
    let dev = Dev::start(1);
    let before =
        "add gone; add heir; by gone ledger protocol add Pi '7 ZIG' --pay '1 ZIG/cpu-hour'";
    shell(
        &dev,
        &format!("{before}; zg user remove gone --to heir; cp -p gone/accounts/* heir/accounts"),
    )
    .expect_success();
    assert_eq!(
        [balance(&dev, "gone"), balance(&dev, "heir")],
        ["0.0000 ZIG", "20.0000 ZIG"]
    );
    shell(
        &dev,
        "by heir ledger account transfer heir '1 ZIG' --as gone",
    )
    .expect_error(1, &["not signed by a valid key"]);
    dev.zg(&["ledger", "audit"]).expect_success();
}

#[test]
#[ignore = "ci"]
fn a_second_operator_signs_as_the_operator() {
    as_root!();
    let dev = Dev::start(1);
    let line = "add paid; zg key add; by second login operator.invitation; by second ledger account issue paid '1 ZIG'";
    shell(&dev, line).expect_success();
    assert_eq!(balance(&dev, "paid"), "11.0000 ZIG");
}

#[test]
fn a_token_does_not_get_the_money_of_its_account() {
    rootless!();
    let dev = Dev::start(1);
    shell(&dev, "add rich; add other").expect_success();
    let steal = |token: &str, command: &str| {
        format!("token=$({token} write); ZG_AS_TOKEN=$token by other ledger {command}")
    };
    shell(
        &dev,
        &steal(
            "by rich -q token new",
            "account transfer other '1 ZIG' --as rich",
        ),
    )
    .expect_error(1, &["already exists"]);
    shell(
        &dev,
        &steal(
            "zg -q token new",
            "account issue other '1 ZIG' --as operator",
        ),
    )
    .expect_error(1, &["may register other names"]);
    assert_eq!(balance(&dev, "other"), "10.0000 ZIG");
    shell(&dev, &steal("zg -q token new", "account new future"))
        .expect_error(1, &["may register other names"]);
}

#[test]
#[ignore = "ci"]
fn an_order_holds_only_the_names_of_secrets() {
    as_root!();
    let dev = Dev::start(1);
    shell(&dev, "add buyer; echo value | by buyer secret set PASSWORD").expect_success();
    let soon = dev.json(&["ledger", "show"])["ledger"]["epoch"]
        .as_u64()
        .expect("a time")
        + 3_600;
    let order = |password: serde_json::Value| {
        let database =
            json!({ "workload_id": 1, "node_id": "none", "size": 1, "password": password });
        let order = json!({ "zdbs": [database], "expiration_provisioning": soon, "expiration_reservation": u32::MAX });
        shell(
            &dev,
            &format!("echo '{order}' | by buyer ledger reservation create -"),
        )
    };

    for password in [
        json!("open_sesame"),
        json!(["KEY=open_sesame"]),
        json!({ "value": "open_sesame" }),
    ] {
        let refused = order(password);
        refused.expect_error(2, &["password must name a secret", "zg secret set"]);
        assert!(!refused.stderr.contains("open_sesame"));
    }

    let found = Command::new("grep")
        .args(["-rlsF", "--devices=skip", "open_sesame"])
        .arg(dev.directory())
        .output();
    assert!(found.expect("it runs").stdout.is_empty());
    order(json!("PASSWORD")).expect_error(1, &["nobody offers a node"]);
}

#[test]
#[ignore = "ci"]
fn an_operator_invites_a_worker_for_its_owner() {
    as_root!();
    let dev = Dev::start(1);
    dev.zg(&["invite", "worker", "--owner", "nobody"])
        .expect_error(3, &["no account nobody"]);
    shell(&dev, "add owner").expect_success();
    dev.zg(&["invite", "worker", "--owner", "owner"])
        .expect_success();
    let directory = dev.directory();
    let _worker = Process::join(
        "zg-worker",
        &directory.join("worker.invitation"),
        &directory.join("w"),
    );
    dev.wait_until("it has joined", || {
        dev.nodes().iter().any(|node| node["account"] == "owner")
    });
}

#[test]
#[ignore = "ci"]
fn an_audit_refuses_a_history_without_the_record_that_it_has_verified() {
    as_root!();
    let restart = |dev: Dev, script: &str| {
        let directory = dev.stop();
        run(Command::new("sh")
            .args(["-ec", script])
            .current_dir(directory.path()))
        .expect_success();
        Dev::start_in(directory, 1, &["--no-gateway"])
    };

    let dev = Dev::start(1);
    shell(&dev, "add bob; zg ledger audit").expect_success();
    let dev = restart(dev, "cp -a cluster/master1 backup");
    shell(
        &dev,
        "zg ledger account issue bob '5 ZIG'; zg ledger audit; zg ledger audit --at 2",
    )
    .expect_success();
    let dev = restart(dev, "rm -r cluster/master1; mv backup cluster/master1");

    // This also holds when the new history has become longer than the old one.
    for _ in 0..2 {
        dev.zg(&["ledger", "audit"])
            .expect_error(1, &["the history was changed", "audited"]);
        shell(
            &dev,
            "for _ in $(seq 30); do zg ledger account issue bob '1 ZIG'; done",
        )
        .expect_success();
    }
    shell(&dev, "rm $ZG_CLUSTER/audited; zg ledger audit").expect_success();
}
