//! `cargo xtask setup`: installs what the build and the tests need.

use std::path::Path;

use crate::{Result, command, execute, is_root, output, read, run, target, write};

/// The build links the system's libzmq: the one that the package zmq-sys would build lacks CURVE.
pub(crate) const LIBZMQ: &str = "libzmq3-dev";
/// Chromium, its driver, and Selenium for Python.
pub(crate) const BROWSER: &[&str] = &["chromium", "chromium-driver", "python3-selenium"];

/// Pins ruff, pytest, and the packages that the default tests use.
pub(crate) const PYTEST: &str = "tests/requirements.txt";
const CARGO_DENY_VERSION: &str = "0.19.0";

/// Debian packages for the tests that start no cluster.
const FOR_TESTS: &[&str] = &[
    LIBZMQ,
    "python3-venv",
    // Second implementations of the protocol and of the ledger's encodings use these.
    "python3-zmq",
    "python3-nacl",
    // A container runtime, and a program for container images.
    "crun",
    "busybox-static",
    // Shows which files a command opens, and stalls disks.
    "strace",
];

/// Further Debian packages for the tests of clusters, besides `BROWSER`.
const FOR_CLUSTERS: &[&str] = &[
    // Gives a command a wrong clock.
    "faketime",
    // Networks between the machines of a test.
    "iproute2",
    "nftables",
    // For `zg up`. The tests start their own sshd in each machine.
    "openssh-server",
    "sudo",
    // Lists the processes that a job has left.
    "procps",
    // A terminal, and an editor to run in it.
    "tmux",
    "vim",
    // For the cases of `srun --mpi`.
    "openmpi-bin",
    "libopenmpi-dev",
    "mpich",
    "libmpich-dev",
    // Programs that run both here and in a cluster, to compare their results.
    "curl",
    "gcc",
    "git",
    "libpython3.11-testsuite",
    "make",
    "parallel",
    "r-base-core",
    "sqlite3",
];

/// A real Slurm, with accounting.
pub(crate) const SLURM: &[&str] = &[
    "slurmctld",
    "slurmd",
    "slurm-client",
    "slurmdbd",
    "mariadb-server",
    "libpmix-dev",
    "munge",
];

/// The systems that the packages are tried in.
pub(crate) const CONTAINER_SYSTEMS: &[&str] = &[
    "containerd",
    "runc",
    "containernetworking-plugins",
    "docker.io",
    "docker-compose",
    "systemd-container",
];

/// The programs that build a virtual machine, boot it, and log in to it.
pub(crate) const VIRTUAL_MACHINE: &[&str] = &[
    "binutils",
    "e2fsprogs",
    "mmdebstrap",
    "openssh-client",
    "qemu-system-x86",
];

/// Installs what `cargo xtask test` needs.
pub(crate) fn setup() -> Result {
    for_check()?;
    for_clusters()
}

/// Installs what `cargo xtask check` needs.
pub(crate) fn for_check() -> Result {
    for_tests()?;

    for (command, component) in [("clippy", "clippy"), ("fmt", "rustfmt")] {
        if output("cargo", &[command, "--version"]).is_err() {
            run("rustup", &["component", "add", component])?;
        }
    }
    pytest()?;
    cargo_deny().map(drop)
}

/// Installs what the tests without a cluster need.
pub(crate) fn for_tests() -> Result {
    install(FOR_TESTS)?;
    if output("cargo", &["nextest", "--version"]).is_err() {
        run("cargo", &["install", "cargo-nextest", "--locked"])?;
    }
    Ok(())
}

/// Installs what the tests of clusters need besides.
pub(crate) fn for_clusters() -> Result {
    install(&[FOR_CLUSTERS, BROWSER].concat())
}

/// Returns the path of a Python that has pytest and ruff.
pub(crate) fn pytest() -> Result<String> {
    python_packages("pytest", &[PYTEST])
}

/// Installs cargo-deny in the target directory, and returns its path.
pub(crate) fn cargo_deny() -> Result<String> {
    let prefix = format!("{}/cargo-deny-{CARGO_DENY_VERSION}", target()?.display());
    let program = format!("{prefix}/bin/cargo-deny");
    if Path::new(&program).exists() {
        return Ok(program);
    }

    // conda-forge has it prebuilt, which saves minutes.
    let package = format!("cargo-deny={CARGO_DENY_VERSION}");
    let create = ["create", "-y", "-c", "conda-forge", "-p", &prefix, &package];
    if output("micromamba", &create).is_err() {
        let package = format!("cargo-deny@{CARGO_DENY_VERSION}");
        let install = ["install", "--locked", "--debug", "--root", &prefix];
        execute(command("cargo", &install).arg(package))?;
    }
    Ok(program)
}

/// Installs these Debian packages, unless they are installed already.
pub(crate) fn install(packages: &[&str]) -> Result {
    let is_missing = |package: &&str| {
        let status = output(
            "dpkg-query",
            &["--show", "--showformat=${db:Status-Status}", package],
        );
        status.as_deref() != Ok("installed")
    };
    let missing: Vec<&str> = packages.iter().copied().filter(is_missing).collect();
    if missing.is_empty() {
        return Ok(());
    }

    let names = missing.join(" ");
    if output("apt-get", &["--version"]).is_err() {
        return Err(format!(
            "this system has no apt-get. Install these Debian packages in another way: {names}"
        ));
    }
    if !is_root()? {
        return Err(format!(
            "Debian packages are missing. Install them as root: apt-get install {names}"
        ));
    }

    eprintln!("installing {names}");
    apt_get(&["update", "-qq"])?;
    apt_get(
        &[
            &["install", "-qq", "--yes", "--no-install-recommends"][..],
            &missing,
        ]
        .concat(),
    )
}

/// Installs Python packages into a folder of the target directory. Returns the path of that
/// environment's Python.
pub(crate) fn python_packages(folder: &str, requirements: &[&str]) -> Result<String> {
    let folder = target()?.join(folder);
    let python = folder.join("bin/python").to_string_lossy().into_owned();

    let wanted: String = requirements.iter().map(read).collect::<Result<_>>()?;
    let installed = folder.join("requirements.txt");
    if read(&installed).is_ok_and(|text| text == wanted) {
        return Ok(python);
    }

    execute(command("/usr/bin/python3", &["-m", "venv", "--clear"]).arg(&folder))?;
    let mut pip = command(&python, &["-m", "pip", "install", "--quiet", "--no-deps"]);
    pip.arg("--disable-pip-version-check");
    for file in requirements {
        pip.args(["--requirement", file]);
    }
    execute(&mut pip)?;

    write(installed, wanted)?;
    Ok(python)
}

/// Runs apt-get non-interactively. Its output is shown only if it fails.
fn apt_get(arguments: &[&str]) -> Result {
    output(
        "env",
        &[&["DEBIAN_FRONTEND=noninteractive", "apt-get"], arguments].concat(),
    )
    .map(drop)
}
