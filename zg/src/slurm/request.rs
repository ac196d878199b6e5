//! Turns the options of `sbatch` and `srun` into the request for a job.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use client::JobRequest;
use client::quantity::parse_size;
use client::request::{
    AccountName, After, Array, Begin, Count, Cpus, Delay, Interval, JobPriority, MemoryLimit, Signal, Text, Variable,
};
use wire::job::EarlySignal;
use wire::{ArraySpec, DependencyKind, ErrorCode};

use super::super::failure::Failure;
use super::super::project::is_own_variable;
use super::id::{ELEMENT_ID, SlurmId};
use super::options::{check_nodes, count, text};
use super::{CLUSTER, PARTITION, place, user_name};

/// The default destination of standard output and error.
pub enum DefaultStreams {
    /// They are written to a file in the working directory.
    File,
    /// They are kept as results.
    Kept,
}

/// Converts the options to a request. `name` is the default job name.
pub fn request(matches: &ArgMatches, name: &str, streams: &DefaultStreams) -> Result<JobRequest, Failure> {
    check_nodes(matches)?;
    let here = current_directory()?;
    let directory = text(matches, "chdir").map_or_else(|| here.clone(), |directory| here.join(directory));
    let name = text(matches, "job-name").unwrap_or(name).to_owned();
    let usage = |option: &str, error: String| Failure::usage(format!("--{option}: {error}"));
    let array = text(matches, "array").map(ArraySpec::parse).transpose();
    let mut array = array.map_err(|error| usage("array", error.to_string()))?;
    if let Some(array) = array.as_mut().filter(|array| array.count() == 1 && array.running_max.is_none()) {
        // This distinguishes an array of one element from a job without an array.
        array.running_max = Some(1);
    }
    let (cpus_per_task, tasks) = (count(matches, "cpus-per-task")?, tasks(matches)?.unwrap_or(1));
    let cpus = cpus_per_task.unwrap_or(1).saturating_mul(tasks);
    let per_cpu = memory(matches, "mem-per-cpu")?.map(|memory| memory.saturating_mul(cpus.into()));
    let mem = memory(matches, "mem")?.or(per_cpu).filter(|memory| *memory > 0);
    let pattern = |value: &str| output_pattern(value, &directory, array.is_some(), &name);
    let default = if array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
    let stdout = match (text(matches, "output"), streams) {
        (Some(value), _) => Some(pattern(value)?),
        (None, DefaultStreams::File) => Some(pattern(default)?),
        (None, DefaultStreams::Kept) => None,
    };
    let stderr = text(matches, "error").map(pattern).transpose()?.or(stdout.clone());
    let nice = text(matches, "nice").map(|value| if value.is_empty() { "100" } else { value }.parse::<i32>());
    let nice = nice.transpose().map_err(|error| usage("nice", error.to_string()))?;
    let mut request = JobRequest {
        time_limit: text(matches, "time").map(time_limit).transpose()?.flatten().map(Interval),
        signal: text(matches, "signal").map(signal).transpose()?,
        after: text(matches, "dependency").map(dependencies).transpose()?.unwrap_or_default(),
        begin: text(matches, "begin").map(begin).transpose()?,
        stdin: text(matches, "input").map(Text::from),
        priority: nice.map(|nice| JobPriority(nice.saturating_neg())),
        crash_limit: matches.get_flag("no-requeue").then_some(Count(1)),
        hold: matches.get_flag("hold"),
        cpus: Some(Cpus(cpus.saturating_mul(1_000))),
        cwd: Some(escaped(&directory).into()),
        env: inherited(text(matches, "export").unwrap_or("ALL")).into_iter().map(Variable::from).collect(),
        host_tmp: true,
        name: Some(name.clone().into()),
        mem: mem.map(MemoryLimit::new).transpose().map_err(|why| usage("mem", why))?,
        stdout: stdout.map(Text::from),
        stderr: stderr.map(Text::from),
        ..place::request(matches, tasks)?
    };
    let gpus = request.gpus;
    let mut set = |name: &str, value: String| request.env.push(format!("{name}={value}").into());
    for (name, value) in [
        ("SLURM_JOB_NAME", name),
        ("SLURM_SUBMIT_DIR", here.to_string_lossy().into_owned()),
        ("SLURM_JOB_USER", user_name()),
        ("SLURM_CLUSTER_NAME", CLUSTER.into()),
        ("SLURM_JOB_PARTITION", PARTITION.into()),
        ("SLURM_NTASKS", tasks.to_string()),
        ("SLURM_NPROCS", tasks.to_string()),
        ("SLURM_TASKS_PER_NODE", tasks.to_string()),
        ("SLURM_CPUS_ON_NODE", cpus.to_string()),
        ("SLURM_JOB_CPUS_PER_NODE", cpus.to_string()),
    ] {
        set(name, value);
    }
    for name in ["SLURM_NNODES", "SLURM_JOB_NUM_NODES"] {
        set(name, "1".into());
    }
    for name in ["SLURM_NODEID", "SLURM_PROCID", "SLURM_LOCALID"] {
        set(name, "0".into());
    }
    if let Some(cpus) = cpus_per_task {
        set("SLURM_CPUS_PER_TASK", cpus.to_string());
    }
    if let Some(gpus) = gpus {
        set("SLURM_GPUS_ON_NODE", gpus.to_string());
    }
    if let Some(memory) = mem {
        set("SLURM_MEM_PER_NODE", (memory >> 20).to_string());
    }
    if let Some(array) = &array {
        let (min, max) = (array.parts.iter().map(|part| part.0).min(), array.parts.iter().map(|part| part.1).max());
        set("SLURM_ARRAY_TASK_COUNT", array.count().to_string());
        set("SLURM_ARRAY_TASK_MIN", min.unwrap_or(0).to_string());
        set("SLURM_ARRAY_TASK_MAX", max.unwrap_or(0).to_string());
        set("SLURM_ARRAY_TASK_STEP", array.parts.first().map_or(1, |part| part.2).to_string());
    }
    let id = if array.is_some() { ELEMENT_ID } else { "%{JOB}" };
    let mut set = |name: &str, value: &str| request.chunk_env.push(format!("{name}={value}").into());
    ["SLURM_JOB_ID", "SLURM_JOBID"].into_iter().for_each(|name| set(name, id));
    ["SLURM_JOB_NODELIST", "SLURM_NODELIST", "SLURMD_NODENAME"].into_iter().for_each(|name| set(name, "%{NODE}"));
    set("SLURM_RESTART_COUNT", "%{RESTARTS}");
    if array.is_some() {
        set("SLURM_ARRAY_JOB_ID", "%{JOB}");
        set("SLURM_ARRAY_TASK_ID", "%{CHUNK}");
    }
    request.array = array.map(Array);
    Ok(request)
}

/// The current directory, preferably from `$PWD`: inside a job, `getcwd` returns another path for directories below
/// /tmp.
/// The project that `--account` names. Sites use this option for many things, so any other name charges none.
pub fn project(connection: &mut client::Connection, matches: &ArgMatches) -> Result<Option<AccountName>, Failure> {
    let Some(name) = text(matches, "account").and_then(|name| name.to_lowercase().parse().ok()) else {
        return Ok(None);
    };
    Ok(connection.project(name)?.map(|project| AccountName(project.name)))
}

fn current_directory() -> Result<PathBuf, Failure> {
    let here = std::env::current_dir()
        .map_err(|error| Failure::new(ErrorCode::LocalFile, format!("cannot find the current directory: {error}")))?;
    let shown = std::env::var_os("PWD").map(PathBuf::from).filter(|shown| shown.is_absolute());
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    Ok(shown.filter(|shown| id(shown).is_some() && id(shown) == id(&here)).unwrap_or(here))
}

/// The number of processes that `srun` starts, if the options give one.
pub fn tasks(matches: &ArgMatches) -> Result<Option<u32>, Failure> {
    Ok(count(matches, "ntasks")?.or(count(matches, "ntasks-per-node")?))
}

/// Parses a memory option, and returns bytes. A number without a unit is in MiB.
fn memory(matches: &ArgMatches, option: &str) -> Result<Option<u64>, Failure> {
    let Some(value) = text(matches, option) else { return Ok(None) };
    let is_plain = value.bytes().all(|byte| byte.is_ascii_digit());
    let size = parse_size(&if is_plain { format!("{value}M") } else { value.trim_end_matches(['B', 'b']).to_owned() });
    size.map(Some).map_err(|error| Failure::usage(format!("--{option}: {error}")))
}

/// Parses `minutes`, `minutes:seconds`, `hours:minutes:seconds`, `days-hours`, `days-hours:minutes` or
/// `days-hours:minutes:seconds`, and returns milliseconds. `None` = no limit.
fn time_limit(value: &str) -> Result<Option<u64>, Failure> {
    if ["unlimited", "infinite", "-1", "0"].iter().any(|word| value.eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    let wrong = || Failure::usage(format!("--time: '{value}' is not a time such as 90, 1:30:00 or 2-12:00:00"));
    let (days, clock) = match value.split_once('-') {
        Some((days, clock)) => (Some(days.parse::<u64>().map_err(|_| wrong())?), clock),
        None => (None, value),
    };
    let parts = clock.split(':').map(|part| part.parse::<u64>().map_err(|_| wrong()));
    let parts = parts.collect::<Result<Vec<u64>, _>>()?;
    let seconds = match (days, &parts[..]) {
        (None, [minutes]) => Some(minutes.saturating_mul(60)),
        (None, [minutes, seconds]) => Some(minutes.saturating_mul(60).saturating_add(*seconds)),
        (_, [hours]) => Some(hours.saturating_mul(3_600)),
        (_, [hours, minutes]) => Some(hours.saturating_mul(3_600).saturating_add(minutes.saturating_mul(60))),
        (_, [hours, minutes, seconds]) => {
            Some(hours.saturating_mul(3_600).saturating_add(minutes.saturating_mul(60)).saturating_add(*seconds))
        }
        _ => None,
    };
    let seconds = seconds.ok_or_else(wrong)?.saturating_add(days.unwrap_or(0).saturating_mul(86_400));
    Ok(Some(seconds.saturating_mul(1_000)).filter(|limit| *limit > 0))
}

/// Parses `USR1@60` or `B:USR1@60`. Only with `B:` does the script itself get the signal. `R:`, which concerns Slurm's
/// reservations, is ignored.
fn signal(value: &str) -> Result<Signal, Failure> {
    let (letters, signal) = value.split_once(':').unwrap_or(("", value));
    let signal = signal.parse::<Signal>().ok().filter(|_| letters.chars().all(|letter| "BRbr".contains(letter)));
    let wrong =
        || Failure::usage(format!("--signal: '{value}' is not a signal and a time such as USR1@60 or B:TERM@60"));
    Ok(Signal(EarlySignal { is_for_children: !letters.contains(['B', 'b']), ..signal.ok_or_else(wrong)?.0 }))
}

/// Parses `now+1hour`, `16:00` or `2027-01-31T08:00:00`.
fn begin(value: &str) -> Result<Begin, Failure> {
    let later = value.strip_prefix("now").map(|later| later.trim_start_matches('+'));
    let units = [("week", 604_800), ("day", 86_400), ("hour", 3_600), ("minute", 60), ("second", 1), ("", 1)];
    let parsed = match later {
        Some("") => Some(Begin::After(Delay(0))),
        Some(later) => {
            let end = later.find(|character: char| !character.is_ascii_digit()).unwrap_or(later.len());
            let (number, unit) = later.split_at(end);
            let unit = units.into_iter().find(|(name, _)| *name == unit.trim_end_matches('s'));
            let seconds = unit.zip(number.parse::<u64>().ok()).map(|((_, unit), number)| number.saturating_mul(unit));
            seconds.and_then(|seconds| format!("{seconds}s").parse().ok())
        }
        None => value.parse().ok(),
    };
    parsed.ok_or_else(|| {
        Failure::usage(format!("--begin: '{value}' is not a time such as now+1hour, 16:00 or 2027-01-31T08:00:00"))
    })
}

/// Parses `afterok:12:13,afterany:14` or `singleton`.
fn dependencies(value: &str) -> Result<Vec<After>, Failure> {
    let wrong = |why: String| Failure::usage(format!("--dependency: {why}"));
    if value.contains('?') {
        return Err(wrong("alternatives with '?' are not supported: use ',' to require all conditions".into()));
    }
    let mut after = Vec::new();
    for part in value.split(',').filter(|part| !part.is_empty()) {
        let (kind, jobs) = part.split_once(':').unwrap_or((part, ""));
        let kind = match kind {
            "singleton" => {
                after.push(After::Singleton);
                continue;
            }
            "afterok" => DependencyKind::Ok,
            "afterany" => DependencyKind::Any,
            "afternotok" => DependencyKind::Fail,
            "aftercorr" => DependencyKind::Each,
            _ => return Err(wrong(format!("'{kind}' is not afterok, afterany, afternotok, aftercorr or singleton"))),
        };
        for job in jobs.split(':') {
            let id: SlurmId = job.parse().map_err(|error: client::ParseError| wrong(error.to_string()))?;
            if id.elements.is_some() {
                return Err(wrong(format!("{job} is an array element; depend on the whole array instead: {}", id.job)));
            }
            after.push(After::Job { kind, job: id.job.to_string() });
        }
    }
    Ok(after)
}

/// Escapes the percent signs in a path.
fn escaped(path: &Path) -> PathBuf {
    PathBuf::from(OsString::from_vec(wire::job::replace(path.as_os_str().as_encoded_bytes(), b"%", b"%%").into_owned()))
}

/// Translates a pattern such as `slurm-%A_%a.out`. A relative path is in the working directory.
fn output_pattern(value: &str, directory: &Path, is_array: bool, name: &str) -> Result<PathBuf, Failure> {
    let mut path = String::new();
    let mut rest = value;
    while let Some(at) = rest.find('%') {
        path += &rest[..at];
        rest = &rest[at + 1..];
        let end = rest.find(|character: char| !character.is_ascii_digit()).unwrap_or(rest.len());
        let (width, letter) = (&rest[..end], rest[end..].chars().next());
        let width = width.parse::<u32>().ok().filter(|width| (1..=10).contains(width));
        let number = |name: &str| width.map_or(format!("%{{{name}}}"), |width| format!("%{{{name}:{width}}}"));
        path += &match letter {
            Some('%') => "%%".to_owned(),
            Some('j' | 'J') if is_array => ELEMENT_ID.into(),
            Some('A' | 'j' | 'J') => number("JOB"),
            Some('a') if is_array => number("CHUNK"),
            // Slurm's value for a job that is not an array.
            Some('a') => "4294967294".into(),
            Some('b') => "%{CHUNK}".into(),
            Some('N') => "%{NODE}".into(),
            Some('n' | 't' | 's') => "0".into(),
            Some('u') => user_name(),
            Some('x') => name.replace('%', "%%"),
            _ => {
                let message =
                    format!("'{value}': unknown placeholder %{}", letter.map(String::from).unwrap_or_default());
                return Err(Failure::usage(message).hint("See doc/slurm.md"));
            }
        };
        rest = &rest[end + letter.map_or(0, char::len_utf8)..];
    }
    Ok(escaped(directory).join(path + rest))
}

/// Returns the variables that `--export` selects, in the format of `--env`.
pub fn inherited(export: &str) -> Vec<OsString> {
    let mut variables: Vec<OsString> = Vec::new();
    for part in export.split(',').filter(|part| !part.is_empty()) {
        match part {
            "ALL" => {
                let is_kept = |name: &str| !name.starts_with("SLURM") && !is_own_variable(name);
                let all = std::env::vars_os().filter(|(name, _)| is_kept(&name.to_string_lossy()));
                variables.extend(all.map(|(name, value)| [name, value].join("=".as_ref())));
            }
            "NONE" | "NIL" => {}
            // A variable that is not set is not exported.
            name if !name.contains('=') && std::env::var_os(name).is_none() => {}
            pair => variables.push(pair.into()),
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::super::options::parse;
    use super::*;

    fn flags_of(line: &str) -> Result<JobRequest, String> {
        let matches = parse("sbatch", line.split_whitespace().map(OsString::from).collect());
        matches.and_then(|matches| request(&matches, "run.sh", &DefaultStreams::File)).map_err(|error| error.message)
    }

    #[test]
    fn resources_are_those_of_all_tasks_together() {
        let flags = flags_of("-n 4 -c 2 --mem-per-cpu 500 -t 90").unwrap();
        assert_eq!((flags.cpus, flags.time_limit), (Some(Cpus(8_000)), Some(Interval(5_400_000))));
        assert_eq!(flags.mem.map(MemoryLimit::bytes), Some(4_000 << 20));
        assert_eq!(flags_of("--mem=4G").unwrap().mem.map(MemoryLimit::bytes), Some(4 << 30));
        assert_eq!(flags_of("--mem=0").unwrap().mem, None);
    }

    #[test]
    fn times_are_read_as_in_slurm() {
        let limit =
            |text| time_limit(text).map(|limit| limit.map(|limit| limit / 1_000)).map_err(|error| error.message);
        for (text, seconds) in [("5", 300), ("5:30", 330), ("1:00:00", 3_600), ("2-1", 176_400), ("1-00:01", 86_460)] {
            assert_eq!(limit(text), Ok(Some(seconds)), "{text}");
        }
        assert_eq!(limit("UNLIMITED"), Ok(None));
        assert!(limit("1h").is_err() && limit("1:2:3:4").is_err());
        assert_eq!(begin("now+2hours").unwrap(), Begin::After(Delay(7_200_000)));
        assert!(begin("soon").is_err());
    }

    #[test]
    fn output_patterns_become_placeholders() {
        let path = |value: &str, is_array| {
            let path = output_pattern(value, Path::new("/a%b"), is_array, "x");
            path.map(|path| path.to_string_lossy().into_owned()).map_err(|error| error.message)
        };
        assert_eq!(path("slurm-%A_%a.out", true), Ok("/a%%b/slurm-%{JOB}_%{CHUNK}.out".into()));
        assert_eq!(path("/logs/%x-%4a_%j_%t%%", true), Ok("/logs/x-%{CHUNK:4}_%{JOB}%{CHUNK:10}_0%%".into()));
        assert_eq!(path("%j.log", false), Ok("/a%%b/%{JOB}.log".into()));
        assert!(path("%y", false).is_err());
    }

    #[test]
    fn jobs_can_depend_on_others() {
        let after = |text: &str| {
            let after = dependencies(text).map_err(|error| error.message)?;
            Ok::<_, String>(after.iter().map(After::to_string).collect::<Vec<_>>())
        };
        assert_eq!(after("afterok:12:13,afterany:14").unwrap(), ["ok:12", "ok:13", "any:14"]);
        assert_eq!(after("singleton").unwrap(), ["singleton"]);
        for text in ["afterok:1?afterok:2", "after:3", "afterok:1_2", "afterok"] {
            assert!(after(text).is_err(), "{text}");
        }
    }

    #[test]
    fn arrays_and_single_jobs_have_different_ids() {
        let id = |line: &str| flags_of(line).unwrap().chunk_env[0].value.clone().unwrap().to_string();
        assert_eq!(id("run.sh"), "%{JOB}");
        assert_eq!(id("--array 0 run.sh"), "%{JOB}%{CHUNK:10}");
        assert_eq!(flags_of("--array 0").unwrap().array.unwrap().0.running_max, Some(1));
    }
}
