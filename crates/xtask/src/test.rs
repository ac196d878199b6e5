//! `cargo xtask test` runs all tests, quick checks first. This file also implements `cargo xtask tools`,
//! `cargo xtask release-check` and `cargo xtask reference`.

use crate::{
    Result, cargo, command, dist, execute, is_root, nemesis, output, own_path, root, run, setup,
    target, tidy, write,
};

pub(crate) fn test() -> Result {
    setup::toolchain()?;
    tidy::tidy()?;
    run("cargo", &["fmt", "--all", "--check"])?;
    setup::install(&[setup::LIBZMQ])?;
    execute(&mut cargo(
        "clippy --locked --workspace --all-targets -- -D warnings",
    ))?;
    together(setup::packages, build)?;
    // Build the tests now, because the build of the mutants will hold cargo's lock later.
    let list = target()?.join("tests.json").to_string_lossy().into_owned();
    together(run_nemesis, || build_tests(&list))?;
    // Tests of real processes often leave the CPUs idle, and suffer if they have to wait for one. The simulator has its
    // own clock, so it runs beside them at a low priority.
    let nextest = |filter| {
        [
            "nextest",
            "run",
            "--binaries-metadata",
            &list,
            "--filterset",
            filter,
        ]
    };
    let nice = |niceness| command("nice", &["-n", niceness]);
    let simulator = || {
        // The mutants go first: their build cannot always use all CPUs, so it should not be the last step.
        let mutants = || execute(nice("12").arg(own_path()?).arg("mutants"));
        together(mutants, || {
            execute(nice("19").arg("cargo").args(nextest("package(sim)")))
        })
    };
    together(simulator, || run("cargo", &nextest("not package(sim)")))
}

/// Runs the checks that take more than a minute each: the released packages in other systems, the recorded
/// answers of Slurm, upgrades from the last release, the tests in `tests/cluster/release.rs`, and longer fuzzing. `parts` selects among the first.
pub(crate) fn release_check(parts: &[&str]) -> Result {
    if !is_root()? {
        return Err("`cargo xtask release-check` needs root, because it mounts small disks".into());
    }
    setup::toolchain()?;
    setup::packages()?;
    setup::install(setup::OTHER_SYSTEMS)?;
    let (packages, tools) = (dist::dist(&[])?, dist::tools()?);
    execute(
        command("/usr/bin/python3", &["tests/deploy/run.py"])
            .args([packages, tools])
            .args(parts),
    )?;
    if !parts.is_empty() {
        return Ok(());
    }
    setup::install(setup::MPI)?;
    run("/usr/bin/python3", &[SLURM_CASES, "slurm"])?;
    build()?;
    let programs = target()?.join("debug").to_string_lossy().into_owned();
    nemesis::nemesis(&[
        "--from",
        &crate::release::newest_commit()?,
        "--programs",
        &programs,
    ])?;
    let nextest = "nextest run --locked --workspace --filterset";
    execute(cargo(nextest).args(["test(/^release::/)", "--ignore-default-filter"]))?;
    execute(
        cargo(nextest)
            .arg("package(fuzz) and test(survives)")
            .env("BOLERO_RANDOM_TEST_TIME_MS", "60000"),
    )
}

fn run_nemesis() -> Result {
    if !is_root()? {
        eprintln!("skipping nemesis: only root can create its networks and disks");
        return Ok(());
    }
    nemesis::nemesis(&[
        "--seconds",
        "60",
        "--programs",
        &target()?.join("debug").to_string_lossy(),
    ])
}

/// Builds the test programs and benchmarks, and lists the test programs in the file `list`.
fn build_tests(list: &str) -> Result {
    execute(&mut cargo(
        "build --locked --workspace --all-targets --profile test",
    ))?;
    let file =
        std::fs::File::create(list).map_err(|error| format!("cannot write {list}: {error}"))?;
    execute(
        cargo("nextest list --locked --workspace --list-type binaries-only --message-format json")
            .stdout(file),
    )
}

/// Runs two steps at the same time, and returns the errors of both.
fn together(one: impl FnOnce() -> Result + Send, other: impl FnOnce() -> Result) -> Result {
    let results = std::thread::scope(|scope| {
        let one = scope.spawn(one);
        [other(), one.join().expect("no step panics")]
    });
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors.join("\n"))
    }
}

/// Builds the programs that the tests start. The options never vary, so that cargo does not rebuild the dependencies.
fn build() -> Result {
    execute(&mut cargo(
        "build --locked --workspace --bins --examples --profile test",
    ))
}

/// Pins the tools that drive Slurm, scikit-learn, the generators of API clients, and all their dependencies.
const TOOLS: &str = "tests/tools/requirements.txt";

/// Compares our Slurm commands with a real Slurm.
const SLURM_CASES: &str = "tests/slurm/run.py";

/// Runs tools for Slurm, Snakemake and generated API clients against a cluster. They come unmodified from PyPI.
pub(crate) fn tools() -> Result {
    if !is_root()? {
        return Err(
            "`cargo xtask tools` needs root, because it runs the tools as another user".into(),
        );
    }
    setup::components()?;
    // Snakemake needs git, and openapi-generator needs Java.
    setup::install(&["git"])?;
    if output("java", &["-version"]).is_err() {
        setup::install(&["default-jre-headless"])?;
    }
    let python = setup::python_packages("tools", TOOLS)?;
    build()?;
    let programs = target()?.join("debug").to_string_lossy().into_owned();
    run(&python, &["tests/deploy/tutorial.py", &programs])?;
    setup::install(&[setup::MPI, &["iproute2"]].concat())?;
    run(&python, &[SLURM_CASES, "ziggurat", &programs])?;
    run(&python, &["tests/tools/run.py", &programs])?;
    setup::install(&[
        "make",
        "gcc",
        "sqlite3",
        "parallel",
        "r-base-core",
        "libpython3.11-testsuite",
    ])?;
    run(&python, &["tests/project/run.py", &programs])
}

/// Writes doc/reference and doc/wire.md. Tests check that they are current.
pub(crate) fn reference() -> Result {
    let tests = [
        "nextest",
        "run",
        "--workspace",
        "--filterset",
        "package(zg) and test(/^reference::/)",
    ];
    execute(command("cargo", &tests).env("WRITE_REFERENCE", "1"))?;
    let document = output(
        "cargo",
        &[
            "run",
            "--quiet",
            "--package",
            "wire",
            "--example",
            "wire_doc",
        ],
    )?;
    write(root().join("doc/wire.md"), document)
}
