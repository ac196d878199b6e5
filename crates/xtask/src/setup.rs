//! `cargo xtask setup`: installs what the build and the tests need.

use crate::{Result, is_root, output, read, run, target, write};

/// The build links the system's libzmq: the one that the package zmq-sys would build lacks CURVE.
pub(crate) const LIBZMQ: &str = "libzmq3-dev";
/// Chromium, its driver, and Selenium for Python.
pub(crate) const BROWSER: &[&str] = &["chromium", "chromium-driver", "python3-selenium"];

/// For the cases of `srun --mpi`.
pub(crate) const MPI: &[&str] = &["gcc", "openmpi-bin", "libopenmpi-dev"];
/// Debian packages that the tests need, besides `BROWSER`.
const PACKAGES: &[&str] = &[
    LIBZMQ,
    // Shows which files a command opens, and stalls disks.
    "strace",
    // Gives a command a wrong clock.
    "faketime",
    // Independent implementations of the protocol and of the ledger's encodings, which run in Debian's /usr/bin/python3.
    "python3-zmq",
    "python3-nacl",
    // Container runtimes, and a program for container images.
    "crun",
    "docker.io",
    "busybox-static",
    // For sample_submit.sh.
    "curl",
    // A reverse proxy for the gateway.
    "nginx",
    // For schemathesis, which Debian does not have.
    "python3-venv",
    // promtool, which tests the alert rules.
    "prometheus",
    // The networks of `cargo xtask nemesis`.
    "iproute2",
    "nftables",
];

/// Debian packages with the systems that `cargo xtask release-check` runs Ziggurat in.
pub(crate) const OTHER_SYSTEMS: &[&str] = &[
    "slurmctld",
    "slurmd",
    "slurm-client",
    "slurmdbd",
    "mariadb-server",
    "libpmix-dev",
    "munge",
    "containerd",
    "runc",
    "containernetworking-plugins",
    "docker-compose",
    "systemd-container",
];

/// Pins schemathesis, which tests the REST API against its OpenAPI description, and all its dependencies.
const SCHEMATHESIS: &str = "tests/cluster/requirements.txt";

/// Installs the Debian and Python packages. The build needs only `LIBZMQ`.
pub(crate) fn packages() -> Result {
    install(&[PACKAGES, BROWSER].concat())?;
    python_packages("schemathesis", SCHEMATHESIS).map(drop)
}

/// Installs clippy and rustfmt.
pub(crate) fn components() -> Result {
    for (command, component) in [("clippy", "clippy"), ("fmt", "rustfmt")] {
        if output("cargo", &[command, "--version"]).is_err() {
            run("rustup", &["component", "add", component])?;
        }
    }
    Ok(())
}

/// Installs clippy, rustfmt and nextest.
pub(crate) fn toolchain() -> Result {
    components()?;
    if output("cargo", &["nextest", "--version"]).is_err() {
        run("cargo", &["install", "cargo-nextest", "--locked"])?;
    }
    Ok(())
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

/// Installs Python packages into a folder of the target directory. Returns the path of that environment's Python.
pub(crate) fn python_packages(folder: &str, requirements: &str) -> Result<String> {
    let (folder, wanted) = (target()?.join(folder), read(requirements)?);
    let python = folder.join("bin/python").to_string_lossy().into_owned();
    let installed = folder.join("requirements.txt");
    if std::fs::read_to_string(&installed).is_ok_and(|text| text == wanted) {
        return Ok(python);
    }
    run(
        "/usr/bin/python3",
        &["-m", "venv", "--clear", &folder.to_string_lossy()],
    )?;
    let pip = folder.join("bin/pip");
    let options = [
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-deps",
        "--requirement",
        requirements,
    ];
    run(&pip.to_string_lossy(), &options)?;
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
