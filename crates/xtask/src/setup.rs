//! Finds or installs the software that the build and the tests need.
//!
//! System software is detected by probing it, so any distribution works. Our own test tools are
//! pinned, and are installed below the target directory without root.

mod system;
mod tool;

use crate::Result;
pub(crate) use system::{Software, install_if_possible, program, require, shown_by};
pub(crate) use tool::{
    CARGO_DENY, JAVASCRIPT_TOOLS, MYPY, NEXTEST, PYTEST, PYTEST_FOR_CI, PYTHON, Venv,
};

pub(crate) const FOR_BUILD: &[Software] = &[
    // The libzmq that the package zmq-sys would build lacks CURVE.
    shown_by(
        "libzmq (Fedora and RHEL: zeromq-devel; Arch: zeromq)",
        r#"file=$(mktemp); trap 'rm -f "$file"' EXIT; cc -shared -lzmq -o "$file""#,
        "libzmq3-dev",
    ),
];

/// Networks between the machines of a test.
pub(crate) const NETWORKS: &[Software] = &[program("ip", "iproute2"), program("nft", "nftables")];

pub(crate) const BROWSER: &[Software] = &[
    program("chromium", "chromium"),
    program("chromedriver", "chromium-driver"),
];

const FOR_TEST: &[Software] = &[
    PYTHON,
    // Second implementations of the protocol and of the ledger's encodings use these.
    shown_by("pyzmq", "/usr/bin/python3 -c 'import zmq'", "python3-zmq"),
    shown_by(
        "PyNaCl",
        "/usr/bin/python3 -c 'import nacl'",
        "python3-nacl",
    ),
    // A small disk, and the networks between the machines of a test.
    program("mkfs.ext4", "e2fsprogs"),
    program("ip", "iproute2"),
    // Lists the processes that a job has left.
    program("pgrep", "procps"),
    // Programs that run both here and in a cluster, to compare their results.
    program("git", "git"),
    program("make", "make"),
];

const FOR_CI: &[Software] = &[
    // A container runtime, and a program for container images.
    program("crun", "crun"),
    shown_by(
        "a static busybox",
        "test -x /bin/busybox && ! ldd /bin/busybox",
        "busybox-static",
    ),
    // For `zg up`. The tests start their own sshd in each machine.
    program("sshd", "openssh-server"),
    // Makes system calls fail.
    program("strace", "strace"),
    // Clients of the REST API.
    program("curl", "curl"),
    program("jq", "jq"),
    program("openssl", "openssl"),
    // A terminal, and an editor to run in it.
    program("tmux", "tmux"),
    program("vim", "vim"),
    // More programs whose results are compared.
    program("parallel", "parallel"),
    program("Rscript", "r-base-core"),
    program("sqlite3", "sqlite3"),
];

/// Prepares `cargo xtask test`. A test whose software stays missing skips itself.
pub(crate) fn for_test() -> Result {
    install_if_possible(&[FOR_BUILD, FOR_TEST].concat());
    require(FOR_BUILD)?;

    NEXTEST.program()?;
    if PYTHON.is_present() {
        PYTEST.python()?;
    }
    Ok(())
}

/// Prepares `cargo xtask test --ci`.
pub(crate) fn for_ci() -> Result {
    for_test()?;
    install_if_possible(&[FOR_CI, NETWORKS, BROWSER].concat());

    if PYTHON.is_present() {
        PYTEST_FOR_CI.python()?;
    }
    Ok(())
}
