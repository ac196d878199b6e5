//! Inputs that are damaged in storage: the chunk fails soon, and succeeds once the file is
//! repaired.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::site::Site;
use crate::site::mounted::{MIB, bytes, flip, script_over};
use node::Clock;
use wire::job::Input;
use wire::{Cause, Duration, FileId};

/// Runs a job with one input, and returns the cause of its end and its output.
fn run(site: &mut Site, input: &(FileId, Input), script: &str) -> (Cause, String) {
    let spec = script_over(std::slice::from_ref(input), script);
    let job = site.run(b"", &[input.0], &spec);
    let result = site.results[&(job, 0)];
    let streams = site.streams(result.bundle);
    (result.cause, streams.stdout().to_owned())
}

fn a_damaged_input_fails_immediately_until_it_is_repaired(settings: &str) {
    let mut site = Site::new();
    let content = bytes(2 * MIB);
    let (file, hash) = site.store(&content);
    let path = site.store.path(file).expect("it is stored");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("we own it");
    flip(&path, MIB as u64);
    let input = Input {
        hash,
        file_length: content.len() as u64,
        path: "f".into(),
        ..Input::default()
    };
    let mut running = site.start_in_cluster_with(settings);
    let (clock, script) = (Clock::new(), "wc -c <\"$ZG_INPUT_DIR/f\"");
    let started = clock.now();
    assert_eq!(
        run(&mut site, &(file, input.clone()), script),
        (Cause::InputMissing, String::new())
    );
    assert!(
        clock.now().since(started) < Duration::from_secs(10),
        "it waited for a damaged file"
    );
    flip(&path, MIB as u64);
    assert_eq!(
        run(&mut site, &(file, input), script),
        (Cause::None, "2097152\n".to_owned())
    );
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_damaged_input_fails_immediately_without_a_mount() {
    a_damaged_input_fails_immediately_until_it_is_repaired("fuse = false");
}

#[test]
fn a_damaged_input_fails_immediately_with_a_mount() {
    xtask::needs!(Root, Fuse);
    a_damaged_input_fails_immediately_until_it_is_repaired("");
}
