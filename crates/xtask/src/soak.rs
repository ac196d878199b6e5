//! `cargo xtask soak [PART]`: the checks that take long, depend on chance, or need other systems.
//!
//! Each part installs and builds what it needs, so that it can run alone.

use std::process::Command;

use crate::setup::{PYTEST_FOR_CI, Software, Venv, program, require, shown_by};
use crate::steps::Steps;
use crate::test::{self, Report, Runner, SOAK};
use crate::{Result, dist, is_root, mutants, nemesis, other_builds, output, release, setup};

struct Part {
    name: &'static str,
    summary: &'static str,
    /// Takes the words after the part's name.
    run: fn(&[&str]) -> Result,
}

const PARTS: &[Part] = &[
    Part {
        name: "seeds",
        summary: "the simulator and the property tests, with fresh seeds",
        run: seeds,
    },
    Part {
        name: "nemesis",
        summary: "faults in a real cluster, under synthetic load and with real jobs",
        run: nemesis,
    },
    Part {
        name: "upgrade",
        summary: "upgrades from each release: of used clusters, and under the nemesis",
        run: upgrade,
    },
    Part {
        name: "mutants",
        summary: "known bugs, each of which a scenario must find",
        run: mutants::mutants,
    },
    Part {
        name: "fuzz",
        summary: "a minute of fresh inputs for each fuzz target",
        run: fuzz,
    },
    Part {
        name: "slow",
        summary: "the Rust tests that are too long or too many for CI",
        run: slow,
    },
    Part {
        name: "lab",
        summary: "the long Python tests: root's and bare workers, Slurm's output, MPI",
        run: lab,
    },
    Part {
        name: "growth",
        summary: "20,000 jobs, after which memory, descriptors and disk must be level",
        run: growth,
    },
    Part {
        name: "docker",
        summary: "containers in a real Docker, and the files of each kind of worker",
        run: docker,
    },
    Part {
        name: "servers",
        summary: "nginx, Prometheus and schemathesis",
        run: servers,
    },
    Part {
        name: "tools",
        summary: "tools for Slurm, Snakemake, and generated API clients",
        run: tools,
    },
    Part {
        name: "public",
        summary: "public projects through zg run, against a local run",
        run: public,
    },
    Part {
        name: "slurm",
        summary: "the recorded output of Slurm, against a real Slurm",
        run: slurm,
    },
    Part {
        name: "packages",
        summary: "the packages with systemd, Slurm, Kubernetes, S3 and HDFS",
        run: packages,
    },
    Part {
        name: "vm",
        summary: "the README on a real Debian, with NFS, podman and a power cut",
        run: vm,
    },
];

const DOCKER: &str = "test(/soak::(docker|probe)::/)";
const SERVERS: &str = "test(soak::servers::)";

const JAVA: Software = program("java", "default-jre-headless");
const DOCKER_DAEMON: Software = program("dockerd", "docker.io");

const MPI: &[Software] = &[
    program("mpirun.openmpi", "openmpi-bin"),
    shown_by(
        "the headers of Open MPI",
        "mpicc.openmpi -E -x c -include mpi.h /dev/null",
        "libopenmpi-dev",
    ),
    program("mpirun.mpich", "mpich"),
    shown_by(
        "the headers of MPICH",
        "mpicc.mpich -E -x c -include mpi.h /dev/null",
        "libmpich-dev",
    ),
];

/// A real Slurm, with accounting.
const SLURM: &[Software] = &[
    program("slurmctld", "slurmctld"),
    program("slurmd", "slurmd"),
    program("sacctmgr", "slurm-client"),
    program("slurmdbd", "slurmdbd"),
    program("mariadb-install-db", "mariadb-server"),
    shown_by(
        "PMIx",
        "find /usr/lib* -name libpmix.so | grep .",
        "libpmix-dev",
    ),
    program("munged", "munge"),
];

/// Runs the part that the first word names, or all parts.
pub(crate) fn soak(words: &[&str]) -> Result {
    let (parts, arguments) = match words {
        [] => (PARTS, words),
        [name, arguments @ ..] => (std::slice::from_ref(find(name)?), arguments),
    };
    if !is_root()? {
        return Err("`cargo xtask soak` creates users, networks and disks: run it as root".into());
    }
    require(setup::FOR_BUILD)?;

    let mut steps = Steps::default();
    for part in parts {
        steps.run(part.name, || (part.run)(arguments));
    }
    steps.finish()
}

/// Lists the parts, one on each line.
pub(crate) fn usage() -> String {
    let lines = PARTS
        .iter()
        .map(|part| format!("  {:<12}{}\n", part.name, part.summary));
    lines.collect()
}

fn find(name: &str) -> Result<&'static Part> {
    let part = PARTS.iter().find(|part| part.name == name);
    part.ok_or_else(|| format!("no part '{name}'. Choose one of these:\n{}", usage()))
}

fn seeds(arguments: &[&str]) -> Result {
    let seed = fastrand::u64(..).to_string();
    eprintln!("To replay a property test, set PROPTEST_RNG_SEED={seed}");

    // Property tests are not marked, so run all tests of the crates that have any.
    let mut filterset = format!("(package(sim) & {SOAK})");
    let query = "tree --workspace --invert proptest --depth 1 --prefix none";
    let users = output("cargo", &query.split(' ').collect::<Vec<_>>())?;
    for (name, _) in users
        .lines()
        .skip(1)
        .filter_map(|line| line.split_once(' '))
    {
        filterset += &format!(" | (package({name}) - {SOAK})");
    }

    setup::for_test()?;
    let mut tests = Runner::nextest(&filterset)?;
    tests.args(arguments).env("PROPTEST_RNG_SEED", seed);
    run_tests(&Runner::Nextest, &mut tests)
}

/// Runs both halves of the nemesis, unless there are arguments for one of them.
fn nemesis(arguments: &[&str]) -> Result {
    require(setup::NETWORKS)?;
    match arguments {
        [] => nemesis::nemesis(&[]).and(nemesis_with_jobs(&[])),
        ["jobs", options @ ..] => nemesis_with_jobs(options),
        options => nemesis::nemesis(options),
    }
}

fn nemesis_with_jobs(options: &[&str]) -> Result {
    test::build()?;
    let arguments = [&["--capture=no"], options].concat();
    python_tests(&PYTEST_FOR_CI, "nemesis", &arguments)
}

/// Runs both halves, unless there are arguments for one of them.
fn upgrade(arguments: &[&str]) -> Result {
    match arguments {
        [] => upgrade_used_clusters(&[]).and(upgrade_under_faults(&[])),
        ["used", options @ ..] => upgrade_used_clusters(options),
        options => upgrade_under_faults(options),
    }
}

fn upgrade_used_clusters(options: &[&str]) -> Result {
    test::build()?;
    let future = format!("--future={}", other_builds::of_future()?.display());
    for commit in release::commits()? {
        let release = format!("--release={}", other_builds::of_commit(&commit)?.display());
        python_tests(
            &PYTEST_FOR_CI,
            "upgrade",
            &[&[&*release, &*future], options].concat(),
        )?;
    }
    Ok(())
}

fn upgrade_under_faults(options: &[&str]) -> Result {
    nemesis(&[&["--from", nemesis::CURRENT], options].concat())?;
    for commit in release::commits()? {
        nemesis(&[&["--from", &commit], options].concat())?;
    }
    Ok(())
}

fn fuzz(arguments: &[&str]) -> Result {
    let mut targets = Runner::nextest("package(fuzz)")?;
    targets.env("BOLERO_RANDOM_TEST_TIME_MS", "60000");
    run_tests(&Runner::Nextest, targets.args(arguments))
}

/// Runs all Rust tests of `soak` that no other part runs.
fn slow(arguments: &[&str]) -> Result {
    require(&[program("faketime", "faketime")])?;
    let filterset = format!("{SOAK} - package(sim) - {DOCKER} - {SERVERS}");
    rust_tests(&filterset, arguments)
}

fn lab(arguments: &[&str]) -> Result {
    require(MPI)?;
    require(&[program("sudo", "sudo"), program("xz", "xz-utils")])?;
    require(&[shown_by(
        "the tests of CPython",
        "/usr/bin/python3 -c 'import test.test_concurrent_futures'",
        "libpython3.11-testsuite",
    )])?;
    require(&[
        program("bwa", "bwa"),
        program("samtools", "samtools"),
        program("bcftools", "bcftools"),
        shown_by(
            "the example data of Bowtie 2",
            "test -d /usr/share/doc/bowtie2/examples/reads",
            "bowtie2-examples",
        ),
    ])?;

    test::build()?;
    let parallel = test::on_all_cpus();
    python_tests(
        &PYTEST_FOR_CI,
        "slow",
        &[&[parallel.as_str()], arguments].concat(),
    )
}

fn growth(arguments: &[&str]) -> Result {
    test::build()?;
    python_tests(&PYTEST_FOR_CI, "growth", &[&["-s"], arguments].concat())
}

fn docker(arguments: &[&str]) -> Result {
    require(&[DOCKER_DAEMON])?;
    rust_tests(DOCKER, arguments)
}

fn servers(arguments: &[&str]) -> Result {
    const SCHEMATHESIS: Venv = Venv {
        name: "schemathesis",
        requirements: &["tests/cluster/requirements.txt"],
    };

    require(&[
        program("nginx", "nginx"),
        program("prometheus", "prometheus"),
    ])?;
    SCHEMATHESIS.python()?;
    rust_tests(SERVERS, arguments)
}

fn tools(arguments: &[&str]) -> Result {
    const TOOLS: Venv = Venv {
        name: "pytest-tools",
        requirements: &[
            "tests/requirements.txt",
            "tests/requirements-ci.txt",
            "tests/tools/requirements.txt",
        ],
    };

    require(&[MPI, &[JAVA]].concat())?;
    test::build()?;
    python_tests(&TOOLS, "tools", arguments)
}

fn public(arguments: &[&str]) -> Result {
    require(&[
        JAVA,
        program("cmake", "cmake"),
        program("npm", "npm"),
        program("samtools", "samtools"),
    ])?;
    test::build()?;
    python_tests(&PYTEST_FOR_CI, "public", arguments)
}

fn slurm(arguments: &[&str]) -> Result {
    require(&[SLURM, MPI].concat())?;
    python_tests(&PYTEST_FOR_CI, "real_slurm", arguments)
}

fn packages(arguments: &[&str]) -> Result {
    require(SLURM)?;
    require(&[
        DOCKER_DAEMON,
        program("containerd", "containerd"),
        program("runc", "runc"),
        program("/usr/lib/cni/bridge", "containernetworking-plugins"),
        program("docker-compose", "docker-compose"),
        program("systemd-nspawn", "systemd-container"),
    ])?;
    dist::dist(&[])?;
    python_tests(&PYTEST_FOR_CI, "packages", arguments)
}

fn vm(arguments: &[&str]) -> Result {
    require(&[
        program("strip", "binutils"),
        program("mke2fs", "e2fsprogs"),
        program("mmdebstrap", "mmdebstrap"),
        program("qemu-system-x86_64", "qemu-system-x86"),
    ])?;
    test::build()?;
    python_tests(&PYTEST_FOR_CI, "vm", arguments)
}

fn rust_tests(filterset: &str, arguments: &[&str]) -> Result {
    setup::for_ci()?;
    run_tests(
        &Runner::Nextest,
        Runner::nextest(filterset)?.args(arguments),
    )
}

fn python_tests(venv: &'static Venv, marker: &str, arguments: &[&str]) -> Result {
    setup::for_ci()?;
    let runner = Runner::Pytest(venv);
    run_tests(
        &runner,
        runner.command()?.args(["-m", marker]).args(arguments),
    )
}

fn run_tests(runner: &Runner, tests: &mut Command) -> Result {
    let mut report = Report::default();
    let result = report.run(runner, tests);
    eprint!("{report}");

    if result.is_ok() && report.is_empty() {
        return Err("no test was selected".into());
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nightly_workflow_runs_every_part() {
        let names: Vec<_> = PARTS.iter().map(|part| part.name).collect();
        let workflow = crate::read(".github/workflows/soak.yml").unwrap();
        assert!(workflow.contains(&format!("part: [{}]", names.join(", "))));
    }
}
