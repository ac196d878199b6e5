//! `cargo xtask soak [PART]`: the checks that take long, depend on chance, or need other systems.
//!
//! Each part installs and builds what it needs, so that it can run alone.

use crate::steps::Steps;
use crate::test::{self, SOAK, nextest, pytest};
use crate::{Result, dist, execute, is_root, mutants, nemesis, output, release, setup};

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
        summary: "faults in a real cluster under load",
        run: nemesis,
    },
    Part {
        name: "upgrade",
        summary: "the nemesis, with upgrades from this source and from each release",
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
        summary: "long tests, and each comparison on all kinds of workers",
        run: slow,
    },
    Part {
        name: "docker",
        summary: "containers in a real Docker",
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
        summary: "the recorded answers of Slurm, against a real Slurm",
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

const DOCKER: &str = "test(soak::docker::)";
const SERVERS: &str = "test(soak::servers::)";

/// Runs the part that the first word names, or all parts.
pub(crate) fn soak(words: &[&str]) -> Result {
    let (parts, arguments) = match words {
        [] => (PARTS, words),
        [name, arguments @ ..] => (std::slice::from_ref(find(name)?), arguments),
    };
    if !is_root()? {
        return Err("`cargo xtask soak` creates users, networks and disks: run it as root".into());
    }
    setup::for_tests()?;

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

    // Property tests have no mark, so all tests of the crates that have some are run.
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

    execute(
        nextest(&filterset)?
            .args(arguments)
            .env("PROPTEST_RNG_SEED", seed),
    )
}

fn nemesis(arguments: &[&str]) -> Result {
    setup::install(&["iproute2", "nftables"])?;
    nemesis::nemesis(arguments)
}

fn upgrade(arguments: &[&str]) -> Result {
    nemesis(&[&["--from", nemesis::CURRENT], arguments].concat())?;
    for commit in release::commits()? {
        nemesis(&[&["--from", &commit], arguments].concat())?;
    }
    Ok(())
}

fn fuzz(arguments: &[&str]) -> Result {
    let mut targets = nextest("package(fuzz)")?;
    targets.env("BOLERO_RANDOM_TEST_TIME_MS", "60000");
    execute(targets.args(arguments))
}

/// Runs all Rust tests of `soak` that no other part runs, so that none is lost, and then pytest.
/// With arguments, it runs only the Rust tests.
fn slow(arguments: &[&str]) -> Result {
    setup::for_clusters()?;
    let filterset = format!("{SOAK} - package(sim) - {DOCKER} - {SERVERS}");
    let of_rust = execute(nextest(&filterset)?.args(arguments));
    if !arguments.is_empty() {
        return of_rust;
    }

    of_rust.and(test::python_tests(&["-m", "slow"]))
}

fn docker(arguments: &[&str]) -> Result {
    setup::for_clusters()?;
    setup::install(&["docker.io"])?;
    execute(nextest(DOCKER)?.args(arguments))
}

fn servers(arguments: &[&str]) -> Result {
    setup::install(&["curl", "iproute2", "nginx", "prometheus"])?;
    setup::python_packages("schemathesis", &["tests/cluster/requirements.txt"])?;
    execute(nextest(SERVERS)?.args(arguments))
}

fn tools(arguments: &[&str]) -> Result {
    setup::for_clusters()?;
    // openapi-generator needs Java.
    if output("java", &["-version"]).is_err() {
        setup::install(&["default-jre-headless"])?;
    }
    let requirements = [setup::PYTEST, "tests/tools/requirements.txt"];
    let python = setup::python_packages("pytest-tools", &requirements)?;

    test::build()?;
    execute(pytest(&python)?.args(["-m", "tools"]).args(arguments))
}

fn public(arguments: &[&str]) -> Result {
    setup::for_clusters()?;
    setup::install(&["cmake", "default-jre-headless", "samtools"])?;
    // Debian's npm conflicts with a Node.js from elsewhere, which brings its own.
    if output("npm", &["--version"]).is_err() {
        setup::install(&["npm"])?;
    }
    let python = setup::pytest()?;

    test::build()?;
    execute(pytest(&python)?.args(["-m", "public"]).args(arguments))
}

fn slurm(arguments: &[&str]) -> Result {
    setup::for_clusters()?;
    setup::install(setup::SLURM)?;

    let python = setup::pytest()?;
    execute(pytest(&python)?.args(["-m", "real_slurm"]).args(arguments))
}

fn packages(arguments: &[&str]) -> Result {
    setup::for_clusters()?;
    setup::install(&[setup::SLURM, setup::CONTAINER_SYSTEMS].concat())?;
    dist::dist(&[])?;

    let python = setup::pytest()?;
    execute(pytest(&python)?.args(["-m", "packages"]).args(arguments))
}

fn vm(arguments: &[&str]) -> Result {
    setup::install(setup::VIRTUAL_MACHINE)?;
    let python = setup::pytest()?;

    test::build()?;
    execute(pytest(&python)?.args(["-m", "vm"]).args(arguments))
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
