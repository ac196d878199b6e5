//! Unreferenced files are deleted from every disk, and a damaged replica is replaced.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use crate::support::Dev;

const STORAGES: [&str; 2] = ["storage1", "storage2"];

/// Starts a cluster with two storage nodes that deletes unreferenced files within seconds.
fn with_quick_deletion() -> Dev {
    let dev = Dev::start_with(1, &["--phase", "3", "--no-borrow", "--no-gateway"]);
    let nodes = ["storage1", "storage2", "master1", "master2", "master3"];
    dev.configure(&nodes, |settings| {
        if settings.contains("raft_bind") {
            format!("{settings}\n[retention]\nidle_files_s = 2\n")
        } else {
            format!("grace_period_s = 2\ntrash_s = 2\n{settings}")
        }
    });
    dev
}

fn put(dev: &Dev, name: &str, pinned: &str) -> String {
    dev.write(name, name.repeat(1_000));
    dev.json(&["file", "put", "--for", pinned, name])["file"]["id"]
        .as_str()
        .expect("an id")
        .to_owned()
}

/// The paths of all replicas of a file.
fn replicas(dev: &Dev, file: &str) -> Vec<PathBuf> {
    STORAGES
        .iter()
        .map(|name| dev.path_in(name, file))
        .filter(|path| path.exists())
        .collect()
}

fn expect_gone(dev: &Dev, file: &str) {
    dev.wait_until("the file is deleted", || replicas(dev, file).is_empty());
    dev.zg(&["file", "stat", file])
        .expect_error(3, &["no file", file]);
}

#[test]
#[ignore = "ci"]
fn unreferenced_files_are_deleted_from_every_disk() {
    as_root!();
    let dev = with_quick_deletion();
    let (pinned, removed) = (put(&dev, "pinned", "1h"), put(&dev, "removed", "1h"));
    let read = put(&dev, "read", "1h");
    let go = dev.directory().join("go");
    let script = format!(
        "until [ -e {} ]; do sleep 0.1; done; cp $ZG_INPUT_DIR/* $ZG_OUTPUT_DIR",
        go.display()
    );
    let options = ["--no-input", "--host-tmp", "--input", &read];
    let job = dev.submit(&[&options[..], &["--", "sh", "-c", &script]].concat());
    dev.zg(&["file", "unpin", &read]).expect_success();
    dev.zg(&["job", "forget", &job])
        .expect_error(1, &["has not ended", "cancel"]);

    let removal = dev.zg(&["file", "rm", &removed, &read]);
    assert_eq!(removal.code, Some(1), "one file is in use");
    let outcome = removal.text();
    assert!(
        outcome.contains(&format!("{removed} deleted\n{read} not deleted")),
        "{outcome}"
    );
    expect_gone(&dev, &removed);

    // The input outlives a younger file that no job needs.
    expect_gone(&dev, &put(&dev, "younger than the input", "0s"));
    fs::write(go, "").expect("written");
    dev.expect_finished(&job);
    expect_gone(&dev, &read);

    // An output is kept until its job is forgotten.
    let output = dev.chunks(&job)[0]["outputs"][0]["file"]
        .as_str()
        .expect("an output")
        .to_owned();
    expect_gone(&dev, &put(&dev, "younger than the output", "0s"));
    assert_eq!(
        dev.zg(&["file", "cat", &output]).expect_success().text(),
        "read".repeat(1_000)
    );
    dev.zg(&["job", "forget", &job]).expect_success();
    expect_gone(&dev, output.split('@').next().expect("a file"));
    dev.zg(&["job", "info", &job]).expect_error(3, &["no job"]);

    assert_eq!(replicas(&dev, &pinned).len(), 2);
    dev.zg(&["file", "unpin", &pinned]).expect_success();
    expect_gone(&dev, &pinned);
}

#[test]
fn a_damaged_replica_is_found_and_replaced() {
    rootless!();
    let dev = with_quick_deletion();
    let file = put(&dev, "precious", "1h");
    dev.wait_until("there are two copies", || replicas(&dev, &file).len() == 2);
    let all = dev.zg(&["file", "fsck"]).expect_success().text();
    assert!(all.contains("all replicas are intact"), "{all}");
    // Corrupt a replica without changing its modification time.
    let damaged = &replicas(&dev, &file)[1];
    let (mut bytes, metadata) = (
        fs::read(damaged).expect("read"),
        fs::metadata(damaged).expect("there"),
    );
    bytes[77] ^= 1;
    fs::set_permissions(damaged, fs::Permissions::from_mode(0o600)).expect("it is ours");
    fs::write(damaged, &bytes).expect("written");
    let open = fs::File::options().write(true).open(damaged);
    open.and_then(|open| open.set_modified(metadata.modified()?))
        .expect("set");
    fs::set_permissions(damaged, metadata.permissions()).expect("it is ours");

    let found = dev.zg(&["file", "fsck", &file]).expect_success().text();
    assert!(found.contains("1 of 2 replicas are intact"), "{found}");
    let content = "precious".repeat(1_000);
    dev.wait_until("the copy is replaced", || {
        fs::read(damaged).is_ok_and(|bytes| bytes == content.as_bytes())
    });
}
