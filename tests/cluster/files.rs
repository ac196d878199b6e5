//! Storing, fetching and naming files.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::FileTypeExt;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::support::Dev;

#[test]
fn a_stored_file_is_restored_unchanged() {
    rootless!();
    let dev = Dev::start(1);

    // Larger than the window of a transfer, and not a whole number of blocks.
    let content: Vec<u8> = (0..20_000_003u32)
        .map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    let path = dev.write("häuser und\nwege", &content);
    let name = path.to_string_lossy().into_owned();
    let put = dev.json(&["file", "put", &name]);
    let file = put["file"]["id"].as_str().expect("an id").to_owned();
    assert_eq!(put["file"]["length"], 20_000_003);
    assert_eq!(
        put["file"]["blake3"],
        content::hash_bytes(&content).to_string()
    );
    assert_eq!(
        dev.json(&["file", "put", &name]),
        put,
        "storing the same content again gives the same file"
    );

    let stat = dev.json(&["file", "stat", &file]);
    assert_eq!(
        (&stat["file"]["id"], &stat["file"]["replicas"]),
        (&put["file"]["id"], &json!(1))
    );
    let listed = dev.list(&["file", "ls"], "files");
    assert_eq!(
        listed.iter().filter(|listed| listed["id"] == *file).count(),
        1
    );
    assert!(
        listed
            .iter()
            .any(|listed| listed["name"] == "häuser und\nwege"),
        "{listed:?}"
    );

    dev.zg(&["file", "get", &file, "restored"]).expect_success();
    assert!(fs::read(dev.directory().join("restored")).expect("it is there") == content);
    let piece = dev
        .zg(&["file", "cat", &format!("{file}@1048570+20")])
        .expect_success();
    assert_eq!(piece.stdout, &content[1_048_570..1_048_590]);
    dev.zg(&["file", "cat", &format!("{file}@20000000+9")])
        .expect_error(2, &["20000000+9", "zg file info"]);
}

#[test]
#[ignore = "ci"]
fn get_writes_into_a_pipe_or_through_a_symlink_without_replacing_it() {
    rootless!();
    let dev = Dev::start(1);
    dev.write("five", "five\n");
    let file = &dev.put("five");
    let pipe = dev.directory().join("pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .expect("mkfifo starts")
            .success()
    );

    // A pipe opened for both reading and writing never blocks on open, so a failing command cannot
    // hang the test.
    let mut both = fs::File::options()
        .read(true)
        .write(true)
        .open(&pipe)
        .expect("opened");
    dev.zg(&["file", "get", file, "pipe"]).expect_success();
    assert!(
        pipe.symlink_metadata()
            .expect("it is there")
            .file_type()
            .is_fifo(),
        "the pipe was replaced"
    );
    let mut got = [0; 5];
    both.read_exact(&mut got)
        .expect("the bytes are in the pipe");
    assert_eq!(&got, b"five\n");

    let target = dev.write("target", "old");
    let link = dev.directory().join("link");
    std::os::unix::fs::symlink("target", &link).expect("linked");
    dev.zg(&["file", "get", file, "link"]).expect_success();
    assert!(link.symlink_metadata().expect("it is there").is_symlink());
    assert_eq!(fs::read(target).expect("it is there"), b"five\n");

    let wrong = dev.zg(&["file", "get", file, "nowhere/x"]);
    wrong.expect_error(1, &["cannot write nowhere/x: No such file", "ls -la ."]);
}

#[test]
fn standard_input_is_stored() {
    rootless!();
    let dev = Dev::start(1);
    for content in ["from a pipe\n", ""] {
        let mut command = dev.command(&["file", "put", "-"]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        child
            .stdin
            .take()
            .expect("piped")
            .write_all(content.as_bytes())
            .expect("it reads");
        let output = child.wait_with_output().expect("it ends");
        let file = String::from_utf8(output.stdout).expect("text");
        assert_eq!(
            dev.zg(&["file", "cat", file.trim()])
                .expect_success()
                .text(),
            content
        );
    }
}
