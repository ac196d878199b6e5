//! Builds container images from busybox.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The path in Debian's busybox-static package.
const BUSYBOX: &str = "/bin/busybox";

const PROGRAMS: &[&str] = &[
    "awk", "cat", "echo", "env", "grep", "id", "ls", "pwd", "sh", "sleep", "touch", "true", "wc",
];

/// Builds the image `NAME.tar` from busybox and the files in `NAME/root`, in the format of
/// `docker save`. `layer` holds further arguments for the `tar` command that packs the image's only
/// layer.
pub fn an_image(directory: &Path, name: &str, settings: &str, layer: &[&str]) -> PathBuf {
    let directory = directory.join(name);
    let programs = directory.join("root/bin");
    fs::create_dir_all(&programs).expect("made");
    fs::copy(BUSYBOX, programs.join("busybox")).expect("copied");
    for program in PROGRAMS {
        std::os::unix::fs::symlink("busybox", programs.join(program)).expect("linked");
    }
    fs::create_dir(directory.join("root/etc")).expect("made");
    fs::write(
        directory.join("root/etc/passwd"),
        "root:x:0:0::/root:/bin/sh\nweb:x:1234:1234::/srv:/bin/sh\n",
    )
    .expect("written");

    output_of(
        "tar",
        &[&["-cPf", "layer.tar", "-C", "root", "."], layer].concat(),
        &directory,
    );
    let hash = output_of("sha256sum", &["layer.tar"], &directory);
    let hash = hash.split(' ').next().expect("a hash comes first");
    let config = format!(
        r#"{{"os":"linux","config":{settings},"rootfs":{{"diff_ids":["sha256:{hash}"]}}}}"#
    );
    fs::write(directory.join("config.json"), config).expect("written");
    fs::write(
        directory.join("manifest.json"),
        r#"[{"Config":"config.json","Layers":["layer.tar"]}]"#,
    )
    .expect("written");

    output_of(
        "tar",
        &[
            "-cf",
            &format!("../{name}.tar"),
            "config.json",
            "layer.tar",
            "manifest.json",
        ],
        &directory,
    );
    directory.with_extension("tar")
}

/// Runs a program that must succeed, and returns its output.
fn output_of(program: &str, arguments: &[&str], directory: &Path) -> String {
    let output = Command::new(program)
        .args(arguments)
        .current_dir(directory)
        .output()
        .expect("it starts");
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}
