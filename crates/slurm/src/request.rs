//! Turns the options of `sbatch` and `srun` into the request for a job.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use client::quantity::parse_size;
use client::report::Failure;
use client::request::{
    AccountName, After, Array, Begin, Count, Cpus, Interval, JobPriority, MemoryLimit, Referents,
    Signal, Tag, Text, Umask, Variable,
};
use client::{Connection, FitCheck, FitRefusal, JobRequest};
use job::escape_placeholders;
use job::gang::counts_text;
use submit::local::{stack_limit, umask};
use wire::job::EarlySignal;
use wire::resources::WHOLE;
use wire::{ArraySpec, DependencyKind, ErrorCode, SignalTarget};

use crate::environment::{exports_all, inherited};
use crate::id::{self, SlurmId};
use crate::layout::{JobLayout, is_cyclic};
use crate::mpi::without_guards;
use crate::options::{count, is_given, text};
use crate::time::{next_moment, time_limit};
use crate::{CLUSTER, PARTITION, QOS, pattern, place, user_name};

/// The options that are kept as tags of the same names.
const TAGS: [&str; 4] = ["account", "comment", "partition", "qos"];
/// Maximum length of an array that has to be sorted.
const UNORDERED_MAX: u64 = 1_000_000;

/// The default destination of standard output and error.
pub enum DefaultStreams {
    /// The streams are written to a file in the working directory.
    File,
    /// The streams are kept as results.
    Kept,
}

/// The files of a job's standard streams. Their paths may contain placeholders.
struct StreamFiles {
    stdin: Option<PathBuf>,
    stdout: Option<PathBuf>,
    stderr: Option<PathBuf>,
}

/// Converts the options to a request. `name` is the default job name.
pub fn request(
    matches: &ArgMatches,
    layout: &JobLayout,
    name: &str,
    streams: &DefaultStreams,
) -> Result<JobRequest, Failure> {
    if is_given(matches, "relative") {
        return Err(usage("relative", "it is for a step inside a job".into()));
    }
    let here = current_directory()?;
    let directory =
        text(matches, "chdir").map_or_else(|| here.clone(), |directory| here.join(directory));
    let name = text(matches, "job-name").unwrap_or(name).to_owned();

    let array = text(matches, "array").map(array).transpose()?;
    let needs = needs(matches, layout)?;
    let files = stream_files(matches, streams, &directory, array.as_ref(), &name)?;

    let priority = text(matches, "nice").map(priority).transpose()?;
    let export = text(matches, "export").unwrap_or("ALL");
    if is_given(matches, "get-user-env") && !exports_all(export) {
        return Err(usage(
            "get-user-env",
            "no login shell is run: use --export=ALL, or begin with #!/bin/bash -l".into(),
        ));
    }
    let begin = text(matches, "begin")
        .map(next_moment)
        .transpose()
        .map_err(|failure| failure.at("--begin"))?;

    let mut request = JobRequest {
        signal: text(matches, "signal").map(signal).transpose()?,
        after: text(matches, "dependency")
            .map(dependencies)
            .transpose()?
            .unwrap_or_default(),
        begin: begin.map(Begin::At),
        priority,
        crash_limit: matches.get_flag("no-requeue").then_some(Count(0)),
        hold: matches.get_flag("hold"),
        cwd: Some(escaped(&directory).into()),
        env: without_guards(inherited(export))
            .into_iter()
            .map(literal_variable)
            .collect(),
        host_tmp: true,
        slurm: true,
        name: Some(name.clone().into()),
        truncate: files.stderr.is_some() && !appends(text(matches, "open-mode")),
        host_stdin: files.stdin.map(Text::from),
        stdout: files.stdout.map(Text::from),
        stderr: files.stderr.map(Text::from),
        umask: Some(Umask(umask())),
        stack_limit: Some(stack_limit()),
        tag: TAGS.iter().filter_map(|key| tag(matches, key)).collect(),
        array: array.map(Array),
        ..needs
    };
    set_variables(&mut request, matches, layout, name, &here)?;
    mark_inherited(&mut request);
    Ok(request)
}

/// Keeps the values that a job takes from this shell out of listings. `squeue` and `scontrol` read
/// Slurm's own variables there.
fn mark_inherited(request: &mut JobRequest) {
    let names = request.env.iter().map(|variable| variable.name.clone());
    let is_inherited =
        |name: &Text| !name.0.starts_with(b"SLURM") && std::env::var_os(name.as_os_str()).is_some();
    request.inherited.get_or_insert_default().env = names.filter(is_inherited).collect();
}

/// Returns the layout with the fewest nodes that the options allow and the workers can run. Busy
/// workers count too, so the result does not depend on the load.
pub fn fitting_layout(
    connection: &mut Connection,
    matches: &ArgMatches,
) -> Result<JobLayout, Failure> {
    let narrowest = JobLayout::of(matches)?;
    if !narrowest.can_grow() {
        return Ok(narrowest);
    }

    let mut check = FitCheck::new(connection)?;
    let mut too_few = None;
    let mut no_worker = None;
    for layout in narrowest.alternatives() {
        let probe = JobRequest {
            noop: true,
            ..needs(matches, &layout)?
        };
        match check.refusal(&probe.to_draft(&Referents::default())?.spec)? {
            None => return Ok(layout),
            Some(FitRefusal::NoWorker(why)) => no_worker = Some(why),
            Some(FitRefusal::TooFewWorkers(why)) => {
                let tasks = layout.tasks_per_node();
                too_few.get_or_insert(format!(
                    "--ntasks {}: with tasks spread evenly, up to {} on each node, {why}; \
                     request fewer tasks, or less for each",
                    tasks.iter().sum::<u32>(),
                    tasks[0]
                ));
            }
        }
    }

    let why = too_few.or(no_worker).expect("a layout was refused");
    Err(Failure::new(ErrorCode::Impossible, why))
}

/// A request with only the options that decide which workers can run the job.
fn needs(matches: &ArgMatches, layout: &JobLayout) -> Result<JobRequest, Failure> {
    let tasks = layout.tasks_per_node()[0];
    let places = place::request(matches, tasks, layout.nodes)?;
    let gpus = places.gpus.map_or(0, |gpus| gpus.0 / WHOLE);
    let (cpus, mem) = resources(matches, tasks, gpus)?;
    // Zero means all memory of the node. A chunk without a memory limit gets that if it runs alone.
    let has_all_memory =
        [memory(matches, "mem")?, memory(matches, "mem-per-cpu")?].contains(&Some(0));

    Ok(JobRequest {
        nodes: (1 < layout.nodes).then_some(Count(layout.nodes)),
        cpus: Some(Cpus(cpus.saturating_mul(1_000))),
        mem: mem
            .map(MemoryLimit::new)
            .transpose()
            .map_err(|why| usage("mem", why.to_string()))?,
        exclusive: places.exclusive || has_all_memory,
        time_limit: text(matches, "time")
            .map(time_limit)
            .transpose()?
            .flatten()
            .map(Interval),
        ..places
    })
}

fn usage(option: &str, why: String) -> Failure {
    Failure::usage(format!("--{option}: {why}"))
}

fn tag(matches: &ArgMatches, key: &str) -> Option<Tag> {
    Some(Tag {
        key: key.into(),
        value: text(matches, key)?.into(),
    })
}

/// Parses the value of `--nice`, which is 100 if it is empty.
fn priority(nice: &str) -> Result<JobPriority, Failure> {
    let nice = if nice.is_empty() { "100" } else { nice };
    match nice.parse::<i32>() {
        Ok(nice) => Ok(JobPriority(nice.saturating_neg())),
        Err(error) => Err(usage("nice", error.to_string())),
    }
}

fn stream_files(
    matches: &ArgMatches,
    streams: &DefaultStreams,
    directory: &Path,
    array: Option<&ArraySpec>,
    name: &str,
) -> Result<StreamFiles, Failure> {
    let step = match streams {
        DefaultStreams::File => "batch",
        DefaultStreams::Kept => "0",
    };
    let pattern = |value: &str| output_pattern(value, directory, array, name, step);
    let default = if array.is_some() {
        "slurm-%A_%a.out"
    } else {
        "slurm-%j.out"
    };

    let stdout = match (text(matches, "output"), streams) {
        (Some(value), _) => Some(pattern(value)?),
        (None, DefaultStreams::File) => Some(pattern(default)?),
        (None, DefaultStreams::Kept) => None,
    };
    let stderr = text(matches, "error")
        .map(pattern)
        .transpose()?
        .or(stdout.clone());
    let stdin = text(matches, "input")
        .filter(|path| !["none", "all", "0"].contains(path))
        .map(pattern)
        .transpose()?;
    Ok(StreamFiles {
        stdin,
        stdout,
        stderr,
    })
}

/// True if this value of `--open-mode` keeps the existing content of a file.
pub fn appends(open_mode: Option<&str>) -> bool {
    open_mode.is_some_and(|mode| mode.starts_with('a'))
}

/// The CPUs and the memory in bytes for a node with this many tasks and GPUs.
fn resources(matches: &ArgMatches, tasks: u32, gpus: u64) -> Result<(u32, Option<u64>), Failure> {
    let per_task = count(matches, "cpus-per-task")?;
    let per_gpu = count(matches, "cpus-per-gpu")?;
    if per_gpu.is_some() && per_task.is_some() {
        return Err(Failure::usage(
            "--cpus-per-gpu and --cpus-per-task are mutually exclusive",
        ));
    }

    let for_tasks = per_task
        .unwrap_or(1)
        .saturating_mul(if matches.get_flag("overcommit") {
            1
        } else {
            tasks
        });
    let for_gpus = per_gpu.unwrap_or(0).saturating_mul(gpus as u32);
    let cpus = for_tasks
        .max(for_gpus)
        .max(count(matches, "mincpus")?.unwrap_or(1));

    let mut amounts = Vec::new();
    for (option, times) in [
        ("mem", 1),
        ("mem-per-cpu", cpus.into()),
        ("mem-per-gpu", gpus),
    ] {
        amounts.extend(memory(matches, option)?.map(|memory| memory.saturating_mul(times)));
    }
    if amounts.len() > 1 {
        return Err(Failure::usage(
            "--mem, --mem-per-cpu and --mem-per-gpu are mutually exclusive",
        ));
    }

    if let Some(option) = ["cpus-per-gpu", "mem-per-gpu"]
        .into_iter()
        .find(|it| gpus == 0 && is_given(matches, it))
    {
        return Err(Failure::usage(format!("--{option} needs GPUs")).hint("Add --gpus 1"));
    }
    Ok((cpus, amounts.pop().filter(|memory| *memory > 0)))
}

/// Adds the environment variables that Slurm sets for a job.
fn set_variables(
    request: &mut JobRequest,
    matches: &ArgMatches,
    layout: &JobLayout,
    name: String,
    here: &Path,
) -> Result<(), Failure> {
    let mut variables = submission_variables(matches, name, here);
    variables.extend(resource_variables(request, matches, layout)?);
    if let Some(Array(array)) = &request.array {
        variables.extend(array_variables(array));
    }
    for (name, value) in variables {
        if let Some(value) = value {
            request
                .env
                .push(literal_variable(format!("SLURM_{name}={value}")));
        }
    }

    let id = id::pattern(request.array.as_ref().map(|array| &array.0), 0);
    let mut of_chunk = chunk_variables(&id, request.array.is_some());
    of_chunk.extend(cpu_variables(request, matches, layout)?);
    for (name, value) in of_chunk {
        request.env.push(format!("{name}={value}").into());
    }
    if request.gpus.is_some() {
        request
            .env
            .push("SLURM_JOB_GPUS={zg.gpus}".to_owned().into());
    }
    Ok(())
}

/// The environment variables for the nodes' CPUs. For an exclusive job, the counts are known only
/// on its workers.
fn cpu_variables(
    request: &JobRequest,
    matches: &ArgMatches,
    layout: &JobLayout,
) -> Result<Vec<(&'static str, String)>, Failure> {
    if matches.contains_id("exclusive") {
        let mut variables = vec![
            ("SLURM_CPUS_ON_NODE", "{zg.cpus}".into()),
            ("SLURM_JOB_CPUS_PER_NODE", "{zg.host_cpus}".into()),
        ];
        if layout.tasks.is_none() && !is_given(matches, "cpus-per-task") {
            variables.push(("SLURM_TASKS_PER_NODE", "{zg.host_cpus}".into()));
        }
        return Ok(variables);
    }

    let gpus = request.gpus.map_or(0, |gpus| gpus.0 / WHOLE);
    let mut cpus = Vec::new();
    for tasks in layout.tasks_per_node() {
        cpus.push(resources(matches, tasks, gpus)?.0);
    }
    Ok(vec![
        ("SLURM_CPUS_ON_NODE", cpus[0].to_string()),
        ("SLURM_JOB_CPUS_PER_NODE", counts_text(&cpus)),
    ])
}

/// Names without the prefix `SLURM_`, and their values. An entry without a value is not set.
type SlurmVariables = Vec<(&'static str, Option<String>)>;

fn fixed(value: &str) -> Option<String> {
    Some(value.to_owned())
}

fn submission_variables(matches: &ArgMatches, name: String, here: &Path) -> SlurmVariables {
    let system = rustix::system::uname();
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    let account = text(matches, "account").map_or_else(user_name, str::to_owned);
    let partition = text(matches, "partition").and_then(|list| list.split(',').next());

    vec![
        ("JOB_NAME", Some(name)),
        ("SUBMIT_DIR", Some(here.to_string_lossy().into_owned())),
        ("SUBMIT_HOST", fixed(&system.nodename().to_string_lossy())),
        ("JOB_USER", Some(user_name())),
        ("JOB_UID", Some(uid.to_string())),
        ("JOB_GID", Some(gid.to_string())),
        ("CLUSTER_NAME", fixed(CLUSTER)),
        ("JOB_PARTITION", fixed(partition.unwrap_or(PARTITION))),
        ("JOB_ACCOUNT", Some(account)),
        ("JOB_QOS", fixed(text(matches, "qos").unwrap_or(QOS))),
    ]
}

fn resource_variables(
    request: &JobRequest,
    matches: &ArgMatches,
    layout: &JobLayout,
) -> Result<SlurmVariables, Failure> {
    let given = |option: &str| text(matches, option).map(str::to_owned);
    let mebibytes = |option: &str| {
        let bytes = memory(matches, option)?.filter(|bytes| *bytes > 0);
        Ok::<_, Failure>(bytes.map(|bytes| (bytes >> 20).to_string()))
    };
    let tasks = layout.tasks.map(|tasks| tasks.to_string());
    let distribution = given("distribution").filter(|_| 1 < layout.nodes);
    distribution.as_deref().map(is_cyclic).transpose()?;

    Ok(vec![
        ("NTASKS", tasks.clone()),
        ("NPROCS", tasks),
        (
            "TASKS_PER_NODE",
            Some(counts_text(&layout.tasks_per_node())),
        ),
        ("DISTRIBUTION", distribution),
        ("NTASKS_PER_NODE", given("ntasks-per-node")),
        ("CPUS_PER_TASK", given("cpus-per-task")),
        ("CPUS_PER_GPU", given("cpus-per-gpu")),
        (
            "OVERCOMMIT",
            matches.get_flag("overcommit").then(|| "1".into()),
        ),
        ("OPEN_MODE", given("open-mode").map(|mode| mode[..1].into())),
        ("MEM_PER_NODE", mebibytes("mem")?),
        ("MEM_PER_CPU", mebibytes("mem-per-cpu")?),
        ("MEM_PER_GPU", mebibytes("mem-per-gpu")?),
        ("GPUS", given("gpus")),
        ("GPUS_PER_NODE", given("gpus-per-node")),
        ("GPUS_PER_TASK", given("gpus-per-task")),
        ("GPUS_ON_NODE", request.gpus.map(|gpus| gpus.to_string())),
        ("NNODES", Some(layout.nodes.to_string())),
        ("JOB_NUM_NODES", Some(layout.nodes.to_string())),
        ("NODEID", fixed("0")),
        ("PROCID", fixed("0")),
        ("LOCALID", fixed("0")),
        ("GTIDS", fixed("0")),
    ])
}

fn array_variables(array: &ArraySpec) -> SlurmVariables {
    let min = array.parts.iter().map(|part| part.0).min();
    let max = array
        .parts
        .iter()
        .map(|(first, last, step)| last - (last - first) % step)
        .max();
    let step = array.parts.first().map(|part| part.2);

    vec![
        ("ARRAY_TASK_COUNT", Some(array.count().to_string())),
        ("ARRAY_TASK_MIN", min.map(|min| min.to_string())),
        ("ARRAY_TASK_MAX", max.map(|max| max.to_string())),
        ("ARRAY_TASK_STEP", step.map(|step| step.to_string())),
    ]
}

/// The environment variables whose values the worker fills in for each chunk.
fn chunk_variables(id: &str, is_array: bool) -> Vec<(&'static str, String)> {
    let mut of_chunk = vec![
        ("SLURM_JOB_ID", id),
        ("SLURM_JOBID", id),
        ("SLURM_JOB_NODELIST", "{zg.hosts}"),
        ("SLURM_NODELIST", "{zg.hosts}"),
        ("SLURMD_NODENAME", "{zg.host}"),
        ("HOSTNAME", "{zg.host}"),
        ("SLURM_RESTART_COUNT", "{zg.restarts}"),
    ];
    if is_array {
        of_chunk.extend([
            ("SLURM_ARRAY_JOB_ID", "{zg.job}"),
            ("SLURM_ARRAY_TASK_ID", "{#}"),
        ]);
    }
    of_chunk
        .into_iter()
        .map(|(name, value)| (name, value.into()))
        .collect()
}

/// Parses `1-9:2%4` or `[0-4]`. As in Slurm, the elements run in the order of their numbers, and
/// may be named twice.
fn array(value: &str) -> Result<ArraySpec, Failure> {
    let wrong = |why: String| Failure::usage(format!("--array: {why}"));
    let parse = |list: &str| ArraySpec::parse(list).map_err(|error| wrong(error.to_string()));
    let value = value.replace(['[', ']'], "");
    let (list, limit) = value.split_at(value.find('%').unwrap_or(value.len()));

    let mut array = parse(&format!("0{limit}"))?;
    array.parts.clear();
    for part in list.split(',') {
        array.parts.extend(parse(part)?.parts);
    }

    if array.parts.windows(2).any(|pair| pair[1].0 <= pair[0].1) {
        if array.count() > UNORDERED_MAX {
            return Err(wrong(format!(
                "'{value}' has more than {UNORDERED_MAX} elements, so they must be in order"
            )));
        }
        let numbers = array
            .parts
            .iter()
            .flat_map(|&(first, last, step)| (first..=last).step_by(step as usize));
        array.parts = id::runs(numbers.collect::<BTreeSet<u64>>());
    }

    if array.count() == 1 {
        // This distinguishes an array of one element from a job without an array.
        array.running_max.get_or_insert(1);
    }
    Ok(array)
}

/// The project that `--account` names. Sites use this option for many things, so a name that is not
/// a project is not an error, and no project is charged.
pub fn project(
    connection: &mut Connection,
    matches: &ArgMatches,
) -> Result<Option<AccountName>, Failure> {
    let word = text(matches, "account").map(str::to_lowercase);
    let Some(Ok(AccountName(name))) = word.map(|word| word.parse()) else {
        return Ok(None);
    };

    let name = connection.full_project_name(name)?;
    Ok(connection
        .project(name)?
        .map(|project| AccountName(project.name)))
}

/// The current directory, preferably from `$PWD`: inside a job, `getcwd` returns another path for
/// directories below /tmp.
fn current_directory() -> Result<PathBuf, Failure> {
    let here = std::env::current_dir().map_err(|error| {
        Failure::new(
            ErrorCode::LocalFile,
            format!("cannot find the current directory: {error}"),
        )
    })?;
    let shown = std::env::var_os("PWD")
        .map(PathBuf::from)
        .filter(|shown| shown.is_absolute());
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    Ok(shown
        .filter(|shown| id(shown).is_some() && id(shown) == id(&here))
        .unwrap_or(here))
}

/// Parses a memory option, and returns bytes.
pub fn memory(matches: &ArgMatches, option: &str) -> Result<Option<u64>, Failure> {
    text(matches, option)
        .map(size)
        .transpose()
        .map_err(|failure| failure.at(&format!("--{option}")))
}

/// Parses an amount of memory, and returns bytes. A number without a unit is in MiB.
pub fn size(value: &str) -> Result<u64, Failure> {
    let is_plain = value.bytes().all(|byte| byte.is_ascii_digit());
    let size = parse_size(&if is_plain {
        format!("{value}M")
    } else {
        value.trim_end_matches(['B', 'b']).to_owned()
    });
    size.map_err(|error| Failure::usage(error.to_string()))
}

/// Parses `USR1@60` or `B:USR1@60`. With `B:` the script gets the signal, otherwise its steps.
/// `R:`, which concerns Slurm's reservations, is ignored.
fn signal(value: &str) -> Result<Signal, Failure> {
    let (letters, signal) = value.split_once(':').unwrap_or(("", value));
    let signal = signal
        .parse::<Signal>()
        .ok()
        .filter(|_| letters.chars().all(|letter| "BRbr".contains(letter)));
    let wrong = || {
        Failure::usage(format!(
            "--signal: '{value}' is not a signal and a time such as USR1@60 or B:TERM@60"
        ))
    };

    let target = if letters.contains(['B', 'b']) {
        SignalTarget::Program
    } else {
        SignalTarget::Steps
    };
    Ok(Signal(EarlySignal {
        target,
        ..signal.ok_or_else(wrong)?.0
    }))
}

/// Parses `afterok:12:13,afterany:14` or `singleton`.
fn dependencies(value: &str) -> Result<Vec<After>, Failure> {
    let wrong = |why: String| Failure::usage(format!("--dependency: {why}"));
    if value.contains('?') {
        return Err(wrong(
            "alternatives with '?' are not supported: use ',' to require all conditions".into(),
        ));
    }

    let mut after = Vec::new();
    for part in value.split(',').filter(|part| !part.is_empty()) {
        let (kind, jobs) = match part.split_once(':') {
            Some(halves) => halves,
            None if part.starts_with(|character: char| character.is_ascii_digit()) => {
                ("afterany", part)
            }
            None => (part, ""),
        };
        let kind = match kind {
            "singleton" => {
                after.push(After::Singleton);
                continue;
            }
            "afterok" => DependencyKind::Ok,
            "afterany" => DependencyKind::Any,
            "afternotok" => DependencyKind::NotOk,
            "aftercorr" => DependencyKind::Each,
            _ => {
                return Err(wrong(format!(
                    "'{kind}' is not afterok, afterany, afternotok, aftercorr or singleton"
                )));
            }
        };

        for job in jobs.split(':') {
            let id: SlurmId = job
                .parse()
                .map_err(|error: client::ParseError| wrong(error.to_string()))?;
            let chunk = match id.elements {
                None => None,
                Some(elements) if elements.count() == 1 => Some(elements.number(0)),
                Some(_) => {
                    return Err(wrong(format!(
                        "{job} is several elements: name each, as in afterok:12_1:12_2"
                    )));
                }
            };
            after.push(After::Job {
                kind,
                job: id.job.to_string(),
                chunk,
            });
        }
    }
    Ok(after)
}

/// Resolves each dependency on an element's individual ID to its array and element.
pub fn resolve_dependencies(
    connection: &mut Connection,
    request: &mut JobRequest,
) -> Result<(), Failure> {
    for after in &mut request.after {
        if let After::Job {
            job,
            chunk: chunk @ None,
            ..
        } = after
            && let Ok(mut id) = job.parse::<SlurmId>()
        {
            id.resolve(connection)?;
            *job = id.job.to_string();
            *chunk = id.elements.map(|elements| elements.number(0));
        }
    }
    Ok(())
}

/// Escapes a word, because Slurm has no placeholders such as `{#}`.
pub fn escaped(word: impl AsRef<OsStr>) -> OsString {
    OsString::from_vec(escape_placeholders(word.as_ref().as_encoded_bytes()))
}

/// Parses `NAME=VALUE`, whose value has no placeholders.
fn literal_variable(word: impl Into<OsString>) -> Variable {
    let Variable { name, value } = Variable::from(word);
    let value = value.map(|value| Text(escape_placeholders(value.0)));
    Variable { name, value }
}

/// Translates a pattern such as `slurm-%A_%a.out`. A relative path is in the working directory.
fn output_pattern(
    value: &str,
    directory: &Path,
    array: Option<&ArraySpec>,
    name: &str,
    step: &str,
) -> Result<PathBuf, Failure> {
    let path = pattern::expand(value, pattern::escaped_part, |letter, width| {
        Some(match letter {
            '%' => "%".to_owned(),
            'j' | 'J' => id::pattern(array, width),
            'A' => pattern::placeholder("zg.job", width),
            'a' if array.is_some() => pattern::placeholder("#", width),
            'a' => pattern::NO_ELEMENT.into(),
            'N' => "{zg.node}".into(),
            'n' | 't' => format!("{:0width$}", 0),
            's' => step.into(),
            'u' => pattern::escaped_part(&user_name()),
            'x' => pattern::escaped_part(name),
            _ => return None,
        })
    })?;
    Ok(PathBuf::from(escaped(directory)).join(path))
}

#[cfg(test)]
mod tests {
    use super::super::options::parse;
    use super::*;

    fn flags_of(line: &str) -> Result<JobRequest, String> {
        let matches = parse(
            "sbatch",
            line.split_whitespace().map(OsString::from).collect(),
        );
        matches
            .and_then(|matches| {
                let layout = JobLayout::of(&matches)?;
                request(&matches, &layout, "run.sh", &DefaultStreams::File)
            })
            .map_err(|error| error.message)
    }

    #[test]
    fn resources_are_the_sum_of_all_tasks() {
        let flags = flags_of("-n 4 -c 2 --mem-per-cpu 500 -t 90").unwrap();
        assert_eq!(
            (flags.cpus, flags.time_limit),
            (Some(Cpus(8_000)), Some(Interval(5_400_000)))
        );
        assert_eq!(flags.mem.map(MemoryLimit::bytes), Some(4_000 << 20));
        assert_eq!(
            flags_of("--mem=4G").unwrap().mem.map(MemoryLimit::bytes),
            Some(4 << 30)
        );
        assert_eq!(flags_of("--mem=0").unwrap().mem, None);
    }

    #[test]
    fn output_patterns_become_placeholders() {
        let path = |value: &str, is_array: bool| {
            let array = is_array.then(|| ArraySpec::plain(2));
            let path = output_pattern(value, Path::new("/a{#}"), array.as_ref(), "x", "batch");
            path.map(|path| path.to_string_lossy().into_owned())
                .map_err(|error| error.message)
        };
        assert_eq!(
            path("slurm-%A_%a.out", true),
            Ok("/a{{#}}/slurm-{zg.job}_{#}.out".into())
        );
        assert_eq!(
            path("/logs/%x-%4a_%j_%t%%", true),
            Ok("/logs/x-{#:4}_{zg.chunk_id}_0%".into())
        );
        assert_eq!(path("%j.log", false), Ok("/a{{#}}/{zg.job}.log".into()));
        assert_eq!(
            path("/{%j}$%a", true),
            Ok("/{zg.brace}{zg.chunk_id}}{zg.dollar}{#}".into())
        );
        assert!(path("%y", false).is_err());
    }

    #[test]
    fn jobs_can_depend_on_others() {
        let after = |text: &str| {
            let after = dependencies(text).map_err(|error| error.message)?;
            Ok::<_, String>(after.iter().map(After::to_string).collect::<Vec<_>>())
        };
        assert_eq!(
            after("afterok:12:13,afterany:14_2").unwrap(),
            ["ok:12", "ok:13", "any:14.2"]
        );
        assert_eq!(after("afternotok:12").unwrap(), ["notok:12"]);
        assert_eq!(after("singleton").unwrap(), ["singleton"]);
        for text in [
            "afterok:1?afterok:2",
            "after:3",
            "afterok:1_[2-3]",
            "afterok",
        ] {
            assert!(after(text).is_err(), "{text}");
        }
    }

    #[test]
    fn arrays_and_single_jobs_have_different_ids() {
        let id = |line: &str| {
            let mut variables = flags_of(line).unwrap().env.into_iter();
            let id = variables.rfind(|it| it.name.0 == b"SLURM_JOB_ID");
            id.unwrap().value.unwrap().to_string()
        };
        assert_eq!(id("run.sh"), "{zg.job}");
        assert_eq!(id("--array 0 run.sh"), "{zg.chunk_id}");
        assert_eq!(id("--array 0-100000 run.sh"), "{zg.job}{#:10}");
        assert_eq!(
            flags_of("--array 0").unwrap().array.unwrap().0.running_max,
            Some(1)
        );
    }
}
