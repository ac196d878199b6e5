//! Attacks with the key of a worker, or with a stolen login.

use std::fs;
use std::path::{Path, PathBuf};

use super::{json, with_attacker};
use crate::support::{Dev, Process, connect, until};

/// Makes a cluster directory for `zg` that uses this certificate, and returns its name.
fn as_client(dev: &Dev, name: &'static str, certificate: &node::Certificate) -> &'static str {
    let dir = dev.directory().join(name);
    fs::create_dir_all(dir.join("keys")).expect("made");
    fs::copy(dev.cluster.join("cluster.toml"), dir.join("cluster.toml")).expect("copied");
    certificate
        .save_secret(dir.join("keys/client.key_secret"))
        .expect("saved");
    name
}

fn with_token(dev: &Dev, name: &'static str, token: &str) -> &'static str {
    let own = node::Certificate::from_secret(
        client::cluster::key::parse(token.trim()).expect("a token is a key"),
    );
    as_client(
        dev,
        name,
        &own.with("role", "client")
            .with("node", wire::NodeId::random()),
    )
}

#[test]
#[ignore = "ci"]
fn a_worker_has_no_rights_of_an_operator() {
    as_root!();
    let dev = with_attacker();
    dev.zg(&["invite", "worker"]).expect_success();
    let dir = dev.directory().join("stranger");
    let mut worker = Process::join(
        "zg-worker",
        &dev.directory().join("worker.invitation"),
        &dir,
    );
    dev.wait_until("it has joined", || {
        dev.nodes()
            .iter()
            .filter(|node| node["role"] == "worker")
            .count()
            == 2
    });
    worker.stop();
    fs::remove_file(dev.directory().join("worker.invitation")).expect("removed");

    let is_key = |path: &PathBuf| path.extension().is_some_and(|end| end == "key_secret");
    let path = fs::read_dir(&dir)
        .expect("its directory")
        .flatten()
        .map(|entry| entry.path())
        .find(is_key);
    let own = node::Certificate::load(path.expect("its key")).expect("loaded");
    // The masters use their own list of keys, not the role in the certificate.
    let disguised =
        node::Certificate::from_secret(own.secret.expect("it is secret")).with("role", "client");
    let who = as_client(
        &dev,
        "as-worker",
        &disguised.with("node", own.node().expect("it names its node")),
    );

    for query in [
        &["job", "list"][..],
        &["events"],
        &["key", "list"],
        &["file", "ls"],
        &["ledger", "show"],
    ] {
        dev.zg_as(who, query).expect_error(1, &["only clients"]);
    }

    dev.write("idle", "no live job needs this");
    let address = wire::FileAddress {
        file: dev.put("idle").parse().expect("an id"),
        piece: None,
    };
    let storage = connect(&dev.directory().join(who))
        .nodes()
        .expect("a worker may list them");
    let storage = storage
        .iter()
        .find(|node| node.role == wire::Role::Storage)
        .expect("there is one");
    let refusal = request_file(&dev.directory().join(who), storage, address.file);
    assert_eq!(refusal, Some(wire::ErrorCode::NotAllowed));
}

/// Asks a storage node for a file, as the node whose certificate is in `dir`. Returns the code of
/// its refusal.
fn request_file(
    dir: &Path,
    storage: &wire::record::NodeRecord,
    file: wire::FileId,
) -> Option<wire::ErrorCode> {
    use wire::FixedPart;
    let certificate = node::Certificate::load(dir.join("keys/client.key_secret")).expect("loaded");
    let own = certificate.node().expect("it names its node");
    let config = node::EndpointConfig::new(own, wire::BootNonce(1), certificate);
    let mut endpoint = node::Endpoint::open(config).expect("opened");
    let peer = endpoint
        .connect(
            &storage.endpoint,
            Some(storage.public_key),
            wire::Role::Storage,
            node::PeerClass::Control,
        )
        .expect("connected");

    let request = wire::FileRequest {
        file_uuid: file,
        request: 1,
        ..wire::FileRequest::DEFAULT
    }
    .frame(own, b"");
    let answer = until("the storage node answers", || {
        let _ = endpoint.send(peer, request.clone());
        let mut answer = None;
        endpoint.wait(Some(
            node::Clock::new().now() + wire::Duration::from_millis(200),
        ));
        endpoint.drain(1, &mut |_, _, frames| answer = Some(frames[0].to_vec()));
        answer
    });

    match wire::ToClient::decode(&answer).expect("a message") {
        wire::ToClient::Error(error, _) => wire::ErrorCode::from_number(error.code),
        _ => None,
    }
}

#[test]
fn a_revoked_key_takes_its_tokens_and_invitations_with_it() {
    rootless!();
    let dev = with_attacker();
    let invite = |who: &str, name: &str| {
        dev.zg_as(who, &["key", "add"]).expect_success();
        fs::rename(
            dev.directory().join("ann.invitation"),
            dev.directory().join(name),
        )
        .expect("renamed");
    };
    let keys = || {
        json(&dev, "ann", &["key", "list"])["keys"]
            .as_array()
            .expect("a list")
            .clone()
    };

    let before = keys();
    invite("ann", "first");
    dev.zg_as("laptop", &["login", "first"]).expect_success();
    let stolen = keys()
        .into_iter()
        .find(|key| !before.contains(key))
        .expect("a new key");
    let stolen = stolen["key"].as_str().expect("text");

    let job = dev
        .zg_as("ann", &["--quiet", "submit", "--", "sleep", "1000"])
        .text()
        .trim()
        .to_owned();
    dev.wait_until("it runs", || dev.chunks(&job)[0]["state"] == "running");
    let token = with_token(
        &dev,
        "token",
        &dev.zg_as("laptop", &["token", "new", "read"])
            .expect_success()
            .text(),
    );
    assert!(
        !json(&dev, "ann", &["token", "list"])["tokens"][0]["expires_at"].is_null(),
        "tokens end by default"
    );
    dev.zg_as(token, &["job", "requeue", &format!("{job}.0")])
        .expect_error(1, &["allows only reading"]);
    dev.zg(&["job", "cancel", &job]).expect_success();

    invite("laptop", "used");
    invite("laptop", "unused");
    dev.zg_as("thief", &["login", "used"]).expect_success();
    let listed = dev
        .zg_as("ann", &["key", "revoke", stolen])
        .expect_success()
        .text();
    assert!(
        listed.contains("these keys joined through it") && listed.contains("--joined"),
        "{listed}"
    );
    assert_eq!(
        json(&dev, "ann", &["token", "list"])["tokens"],
        serde_json::json!([])
    );
    assert!(
        !dev.zg(&["--json", "user", "list"])
            .expect_success()
            .text()
            .contains("invitation\""),
        "the invitation is gone"
    );

    dev.zg_as("thief", &["whoami"]).expect_success();
    dev.zg_as("ann", &["key", "revoke", stolen, "--joined"])
        .expect_success();
    dev.zg_as("thief", &["whoami"])
        .expect_error(1, &["revoked"]);
    assert_eq!(keys(), before);
}
