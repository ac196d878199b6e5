//! `cargo xtask soak nemesis`: injects faults into a real cluster under load, and checks its
//! guarantees.
//!
//! The load (`crates/client/examples/load`) writes a history of all answers, and its chunks write a
//! journal. Faults are written into the history too, so that all times come from the same clock.
//! Each fault begins when the cluster has recovered from the one before.

mod disk;
mod fault;
mod history;
mod journal;
mod machines;
mod network;
mod plot;
mod process;
mod report;
mod years;

use crate::{Result, output, read, test, write};
use fastrand::Rng;
use fault::{Fault, FaultTarget, Kind};
use history::LoadHistory;
use machines::{CLIENTS, LOAD_BALANCERS, MASTERS, Machines, STORAGES, WORKERS};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use years::{Acknowledged, Builds};

pub(crate) const USAGE: &str = "Options of the nemesis:
  --seconds S     how long to inject faults [default: 120]
  --faults LIST   kill,pause,partition,oneway,diskfull, or single ones such as kill-leader
  --seed N        seed for the choice of faults [default: random]
  --out DIR       where to write the report
  --programs DIR  use the programs in DIR instead of those of the tests
  --from COMMIT   begin with that commit, upgrade and downgrade under load, and restore a backup;
                  `current` switches between two builds of the current source

`soak nemesis jobs [--seed=N] [--faults=LIST]` runs only the half with real jobs.
`soak upgrade used [WORDS]` runs only the upgrades without the nemesis.";

/// The value of `--from` that stands for the current source.
pub(crate) const CURRENT: &str = "current";

/// The longest time between the recovery of the cluster and the next fault.
const PAUSE_MAX_MS: u64 = 3_000;
/// How long a fault lasts, except for kills. The range covers the cluster's timeouts, so some
/// faults outlast them and others do not.
const FAULT_MS: std::ops::Range<u64> = 1_000..10_000;
/// How long the load runs before the first fault and after the last one.
const QUIET: Duration = Duration::from_secs(3);

/// The default faults with `--from`. None of them justifies a second run of a chunk.
const FAULTS_OF_SWITCHES: &str = "switch,switch,switch,kill-leader,kill-masters,pause-leader";

struct Options {
    length: Duration,
    faults: Vec<Fault>,
    seed: Option<u64>,
    out: PathBuf,
    /// Directory with prebuilt binaries; `None` = build them.
    programs: Option<PathBuf>,
    /// The commit with which the cluster begins.
    from: Option<String>,
}

impl Options {
    fn parse(words: &[&str]) -> Result<Options> {
        let out = crate::target()?.join("nemesis");
        let mut options = Options {
            length: Duration::from_secs(120),
            faults: Vec::new(),
            seed: None,
            out,
            programs: None,
            from: None,
        };

        for pair in words.chunks(2) {
            let &[flag, value] = pair else {
                return Err(format!("{} needs a value", pair[0]));
            };
            let number = || {
                value
                    .parse::<u64>()
                    .map_err(|_| format!("{flag} needs a number, not `{value}`"))
            };
            // Absolute, because the programs run in other directories.
            let path =
                || std::path::absolute(value).map_err(|error| format!("{flag} {value}: {error}"));
            match flag {
                "--seconds" => options.length = Duration::from_secs(number()?),
                "--faults" => options.faults = parse_faults(value)?,
                "--from" => options.from = Some(value.to_owned()),
                "--seed" => options.seed = Some(number()?),
                "--out" => options.out = path()?,
                "--programs" => options.programs = Some(path()?),
                _ => return Err(format!("unknown option {flag}")),
            }
        }

        let is_switch = |fault: &Fault| fault.kind == Kind::Switch;
        match (&options.from, options.faults.is_empty()) {
            (Some(_), true) => options.faults = parse_faults(FAULTS_OF_SWITCHES)?,
            (None, true) => {
                options.faults = Fault::all().filter(|fault| !is_switch(fault)).collect()
            }
            (None, false) if options.faults.iter().any(is_switch) => {
                return Err("a switch needs --from COMMIT".into());
            }
            (_, false) => {}
        }
        Ok(options)
    }
}

fn parse_faults(list: &str) -> Result<Vec<Fault>> {
    let groups: Result<Vec<_>> = list.split(',').map(Fault::parse).collect();
    Ok(groups?.concat())
}

/// Runs `cargo xtask nemesis-inside` with these options in a mount namespace of its own, which
/// contains the networks and disks of the cluster. The kernel removes them when the run ends or is
/// killed.
pub(crate) fn nemesis(options: &[&str]) -> Result {
    let dir = machines::dir();
    let remove_dir = || match std::fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {error}", dir.display()))
        }
        _ => Ok(()),
    };
    // An interrupted run leaves its directory behind.
    remove_dir()?;

    let xtask = crate::own_path()?;
    let status = Command::new("unshare")
        .arg("--mount")
        .arg(xtask)
        .arg("nemesis-inside")
        .args(options)
        .status();
    let status = status.map_err(|error| format!("cannot start unshare: {error}"))?;
    if status.success() {
        remove_dir()
    } else {
        remove_dir().and(Err("nemesis failed".into()))
    }
}

pub(crate) fn run_inside(words: &[&str]) -> Result {
    let options = Options::parse(words)?;
    let programs = match &options.programs {
        Some(programs) => programs.clone(),
        None => {
            test::build()?;
            crate::programs()?
        }
    };

    let seed = options.seed.unwrap_or_else(|| fastrand::u32(..).into());
    std::fs::create_dir_all(&options.out)
        .map_err(|error| format!("cannot create {}: {error}", options.out.display()))?;
    println!(
        "Seed {seed}. The report will be in {}.",
        options.out.display()
    );

    let at = |name: &str| options.out.join(name);
    write(at("journal.txt"), "")?;
    let unexpected_ends = run_cluster(&options, seed, &programs)?;

    let text = read(at("history.txt"))?;
    let journal = read(at("journal.txt"))?;
    let history = LoadHistory::parse(&text, &journal)?;
    let mut errors = history.check();
    errors.extend(unexpected_ends);

    let report = report::report(&history, &errors, &describe_machine());
    write(at("report.md"), &report)?;
    write(at("throughput.svg"), plot::plot(&history))?;
    println!("\n{report}");
    if errors.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "the cluster violated its guarantees {} times: see {}",
            errors.len(),
            at("report.md").display()
        ))
    }
}

/// Runs a cluster under load, injects faults, and copies its logs to the report. Returns a message
/// for each process that ended unexpectedly, and for each fault of the restore.
fn run_cluster(options: &Options, seed: u64, programs: &Path) -> Result<Vec<String>> {
    let mut builds = options
        .from
        .as_ref()
        .map(|commit| Builds::prepare(commit, programs))
        .transpose()?;
    let first = builds
        .as_ref()
        .map_or(programs.join("zg"), |builds| builds.0[0].clone());
    let mut machines = Machines::start(programs, &first)?;

    let journal = options.out.join("journal.txt");
    let mut starts_before_restore = None;
    let result = Load::start(programs, &options.out).and_then(|mut load| {
        let backup = inject_faults(options, seed, &mut machines, &mut load, builds.as_mut())?;
        load.finish()?;
        let Some((backup, builds)) = backup.zip(builds) else {
            return Ok(Vec::new());
        };
        starts_before_restore = Some(read(&journal)?);
        backup.restore(&mut machines, &builds.0[0])
    });

    machines.copy_logs(&options.out);
    let errors = [result?, machines.stop()?].concat();
    // The chunks that had not ended at the backup have run again after the restore, as they must.
    starts_before_restore.map_or(Ok(()), |starts| write(&journal, starts))?;
    Ok(errors)
}

/// With two builds, also writes a backup after the first downgrade, and returns it. The cluster
/// ends with the later build, which has to read that backup; the reverse is not guaranteed.
#[expect(
    clippy::disallowed_methods,
    reason = "only cores must not read the clock"
)]
fn inject_faults(
    options: &Options,
    seed: u64,
    machines: &mut Machines,
    load: &mut Load,
    mut builds: Option<&mut Builds>,
) -> Result<Option<Acknowledged>> {
    let mut backup = None;
    let mut random = Rng::with_seed(seed);
    let begun = Instant::now();
    std::thread::sleep(QUIET);
    let mut plan = Vec::new();
    let has_switches = options.faults.iter().any(|it| it.kind == Kind::Switch);
    let mut is_upgraded = false;

    while begun.elapsed() < options.length || has_switches && (backup.is_none() || !is_upgraded) {
        if plan.is_empty() {
            // No fault is repeated before all have been injected.
            plan.clone_from(&options.faults);
            random.shuffle(&mut plan);
        }
        let fault = plan.pop().expect("there is at least one fault");
        machines.wait_until_complete()?;
        std::thread::sleep(Duration::from_millis(random.u64(..PAUSE_MAX_MS)));
        let targets = inject(fault, machines, load, builds.as_deref_mut(), &mut random)?;
        if fault.kind == Kind::Switch {
            is_upgraded = !is_upgraded;
            if backup.is_none() && !is_upgraded {
                backup = Some(Acknowledged::back_up(machines)?);
            }
        }
        println!(
            "{:>4} s  {} ({targets})",
            begun.elapsed().as_secs(),
            fault.name()
        );
    }

    machines.wait_until_complete()?;
    std::thread::sleep(QUIET);
    machines.wait_until_complete().map(|()| backup)
}

/// Injects a fault, waits for its end, and returns the names of the affected processes.
fn inject(
    fault: Fault,
    machines: &mut Machines,
    load: &mut Load,
    builds: Option<&mut Builds>,
    random: &mut Rng,
) -> Result<String> {
    let (leader, primary) = (machines.find("is_leader")?, machines.find("is_primary")?);
    let followers: Vec<&str> = MASTERS.into_iter().filter(|name| *name != leader).collect();
    let mut one_of = |names: &[&'static str]| names[random.usize(..names.len())];
    let targets: Vec<&'static str> = match fault.target {
        FaultTarget::Leader => vec![leader],
        FaultTarget::Follower => vec![one_of(&followers)],
        FaultTarget::Masters => MASTERS.to_vec(),
        FaultTarget::Primary | FaultTarget::PrimaryToWorkers => vec![primary],
        FaultTarget::Storage => vec![one_of(&STORAGES)],
        FaultTarget::Worker => vec![one_of(&WORKERS)],
        FaultTarget::OneOfEach => vec![leader, primary, one_of(&STORAGES), one_of(&WORKERS)],
    };
    let all = [
        &MASTERS[..],
        &LOAD_BALANCERS,
        &STORAGES,
        &WORKERS,
        &[CLIENTS],
    ]
    .concat();
    let others = if fault.target == FaultTarget::PrimaryToWorkers {
        WORKERS.to_vec()
    } else {
        all
    };
    let disks = || targets.iter().map(|name| machines::dir().join(name));

    load.record(&format!("{} {}", fault.name(), targets.join(" ")))?;
    match fault.kind {
        Kind::Kill => machines.signal(&targets, "KILL")?,
        Kind::Pause => machines.signal(&targets, "STOP")?,
        Kind::Partition => {
            network::cut(&targets, &others)?;
            network::cut(&others, &targets)?;
        }
        Kind::OneWay if random.bool() => network::cut(&others, &targets)?,
        Kind::OneWay => network::cut(&targets, &others)?,
        Kind::DiskFull => disks().try_for_each(|disk| disk::fill(&disk))?,
        Kind::Switch => builds
            .expect("the options were checked")
            .switch(machines, random)?,
    }

    if ![Kind::Kill, Kind::Switch].contains(&fault.kind) {
        std::thread::sleep(Duration::from_millis(random.u64(FAULT_MS)));
    }

    match fault.kind {
        Kind::Kill | Kind::Switch => {}
        Kind::Pause => machines.signal(&targets, "CONT")?,
        Kind::Partition | Kind::OneWay => network::heal()?,
        Kind::DiskFull => disks().try_for_each(|disk| disk::free(&disk))?,
    }
    load.record("over")?;
    Ok(targets.join(", "))
}

/// The program that sends requests.
struct Load {
    child: Child,
}

impl Load {
    /// Starts the load, which writes the history and the journal into `directory`.
    fn start(programs: &Path, directory: &Path) -> Result<Load> {
        let history = File::create(directory.join("history.txt"));
        let history =
            history.map_err(|error| format!("cannot write {}: {error}", directory.display()))?;
        let mut command = network::command(CLIENTS, &programs.join("examples/load"));
        command
            .arg(machines::dir())
            .arg(directory.join("journal.txt"))
            .stdin(Stdio::piped())
            .stdout(history);
        let child = command
            .spawn()
            .map_err(|error| format!("cannot start the load: {error}"))?;
        Ok(Load { child })
    }

    /// Adds a line about a fault to the history.
    fn record(&mut self, line: &str) -> Result {
        let stdin = self
            .child
            .stdin
            .as_mut()
            .expect("standard input is open until `finish`");
        writeln!(stdin, "{line}").map_err(|error| format!("the load has ended: {error}"))
    }

    /// Ends the load, and waits until it has written the results of all jobs.
    fn finish(mut self) -> Result {
        drop(self.child.stdin.take());
        let status = self
            .child
            .wait()
            .map_err(|error| format!("cannot wait for the load: {error}"))?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("the load failed: {status}"))
        }
    }
}

/// Describes the conditions of the measurement: cores, load average and commit.
fn describe_machine() -> String {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').nth(2).unwrap_or("unknown").to_owned();
    let commit = output("git", &["describe", "--always", "--dirty"]).unwrap_or_default();
    format!(
        "{cpus} cores for the whole cluster, load average {load}, commit {}",
        commit.trim()
    )
}
