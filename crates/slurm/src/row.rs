//! The rows of `squeue` and `sacct`: one per plain job or array element, and one for all waiting elements of an array.

use std::collections::BTreeMap;
use std::rc::Rc;

use chrono::{DateTime, Local};
use client::report::Failure;
use client::{ClientError, Connection, JobRequest, array_text, shape};
use wire::job::{PlaceholderValues, expand};
use wire::record::{Awaited, ChunkRecord, JobRecord};
use wire::{
    ArraySpec, ChunkRange, ChunkSet, ChunkState, DependencyKind, ErrorCode, JobId, JobState,
    NodeId, WallTime, bytes_text,
};

use crate::id::{SlurmId, of_element, runs};
use crate::queue::converted;
use crate::{CLUSTER, PARTITION, QOS, place, user_name};

/// Number of chunk records in one request.
const PAGE_LENGTH: u32 = 10_000;

/// The fields that need a job's request, which takes a query for each job.
const OF_REQUEST: [&str; 11] = [
    "workdir",
    "stdout",
    "stderr",
    "numtasks",
    "ntasks",
    "cpus-per-task",
    "requeue",
    "uid",
    "userid",
    "gid",
    "groupid",
];

/// The abbreviation and the full name of a state.
pub type SlurmState = (&'static str, &'static str);

pub const PENDING: SlurmState = ("PD", "PENDING");
pub const RUNNING: SlurmState = ("R", "RUNNING");
pub const STATES: [SlurmState; 8] = [
    PENDING,
    RUNNING,
    ("CD", "COMPLETED"),
    ("F", "FAILED"),
    ("CA", "CANCELLED"),
    ("TO", "TIMEOUT"),
    ("OOM", "OUT_OF_MEMORY"),
    ("NF", "NODE_FAIL"),
];

/// Parses a list such as `PD,running`; `all` = every state.
pub fn parse_states(text: &str) -> Result<Vec<SlurmState>, Failure> {
    if text.eq_ignore_ascii_case("all") {
        return Ok(STATES.to_vec());
    }
    let state = |word: &str| {
        let is_it = |(short, long): &SlurmState| {
            short.eq_ignore_ascii_case(word) || long.eq_ignore_ascii_case(word)
        };
        // States that jobs never have here, such as suspended, match nothing.
        let is_other = [
            "S",
            "SUSPENDED",
            "CG",
            "COMPLETING",
            "CF",
            "CONFIGURING",
            "PR",
            "PREEMPTED",
            "BF",
            "BOOT_FAIL",
        ];
        let is_known = is_other
            .iter()
            .any(|other| other.eq_ignore_ascii_case(word));
        match STATES.into_iter().find(is_it) {
            None if !is_known => Err(Failure::usage(format!(
                "'{word}' is not a state such as PENDING or R"
            ))),
            state => Ok(state),
        }
    };
    text.split(',')
        .filter_map(|word| state(word.trim()).transpose())
        .collect()
}

fn state_of(chunk: &ChunkRecord) -> SlurmState {
    let word = match chunk.state {
        ChunkState::Waiting => "PD",
        ChunkState::Running => "R",
        ChunkState::Finished => "CD",
        ChunkState::Canceled | ChunkState::Aborted => "CA",
        ChunkState::Failed => match client::reason::cause(chunk) {
            Some("timeout") => "TO",
            Some("oom") => "OOM",
            Some("worker_lost") => "NF",
            _ => "F",
        },
    };
    STATES
        .into_iter()
        .find(|(short, _)| *short == word)
        .expect("all are listed")
}

#[derive(Clone)]
enum RowPart {
    /// A job that is not an array.
    Whole,
    Element(u64),
    Waiting(ArraySpec),
}

#[derive(Clone)]
pub struct Row {
    pub job: Rc<JobRecord>,
    part: RowPart,
    pub state: SlurmState,
    chunk: Option<ChunkRecord>,
    pub node: String,
    /// Set by `add_requests`, unless the job belongs to another account.
    request: Option<Rc<JobRequest>>,
    /// True for the row of the batch step, which `sacct` adds for each job that has started.
    is_step: bool,
}

/// Selects the rows to list.
pub struct RowFilter {
    /// Empty = all.
    pub ids: Vec<SlurmId>,
    pub states: Vec<SlurmState>,
    /// True if each waiting element gets its own row.
    pub each: bool,
}

/// True if a job is an array for Slurm's tools.
fn is_array(job: &JobRecord) -> bool {
    job.array != ArraySpec::plain(1)
}

/// Reads the rows of jobs. A job of another account has a single row, because its chunks cannot be read.
pub fn read(
    connection: &mut Connection,
    jobs: Vec<JobRecord>,
    wanted: &RowFilter,
) -> Result<Vec<Row>, Failure> {
    let names: BTreeMap<NodeId, String> = connection
        .nodes()?
        .into_iter()
        .map(|node| (node.node, node.name))
        .collect();
    let mut rows = Vec::new();
    for job in jobs
        .into_iter()
        .filter(|job| job.num_jobs.is_none())
        .map(Rc::new)
    {
        if !wanted.ids.is_empty() && wanted.ids.iter().all(|id| id.job != job.number) {
            continue;
        }
        match read_job(connection, &job, wanted, &names) {
            Ok(more) => rows.extend(more),
            Err(
                ClientError::NotFound(_)
                | ClientError::Refused {
                    code: ErrorCode::UnknownJob,
                    ..
                },
            ) => {
                let state = match job.state {
                    JobState::Waiting => PENDING,
                    JobState::Running => RUNNING,
                    JobState::Finished => ("CD", "COMPLETED"),
                    JobState::Failed => ("F", "FAILED"),
                    JobState::Canceled | JobState::Aborted => ("CA", "CANCELLED"),
                };
                rows.push(Row {
                    job,
                    part: RowPart::Whole,
                    state,
                    chunk: None,
                    node: String::new(),
                    is_step: false,
                    request: None,
                });
            }
            Err(error) => return Err(error.into()),
        }
    }
    rows.retain(|row| wanted.states.contains(&row.state));
    Ok(rows)
}

/// Reads the requests of the rows' jobs, if one of these fields needs them.
pub fn add_requests<'a>(
    connection: &mut Connection,
    rows: &mut [Row],
    mut fields: impl Iterator<Item = &'a str>,
) {
    if !fields.any(|field| OF_REQUEST.contains(&&*field.to_lowercase())) {
        return;
    }
    let mut requests: BTreeMap<JobId, Option<Rc<JobRequest>>> = BTreeMap::new();
    for row in rows {
        let read = || connection.request_of(&row.job).ok().flatten().map(Rc::new);
        row.request = requests.entry(row.job.job).or_insert_with(read).clone();
    }
}

/// The `partition`, `account` or `qos` of a job.
pub fn tag(job: &JobRecord, key: &str) -> String {
    job.tags.get(key).cloned().unwrap_or_else(|| match key {
        "partition" => PARTITION.into(),
        "qos" => QOS.into(),
        _ => job
            .project
            .map(|project| project.to_string())
            .or_else(|| shape::owner(job))
            .unwrap_or_else(user_name),
    })
}

fn read_job(
    connection: &mut Connection,
    job: &Rc<JobRecord>,
    wanted: &RowFilter,
    names: &BTreeMap<NodeId, String>,
) -> Result<Vec<Row>, ClientError> {
    let row = |chunk: ChunkRecord| Row {
        job: job.clone(),
        part: if is_array(job) {
            RowPart::Element(job.array.number(chunk.chunk))
        } else {
            RowPart::Whole
        },
        state: state_of(&chunk),
        node: chunk
            .node
            .and_then(|node| names.get(&node))
            .cloned()
            .unwrap_or_default(),
        chunk: Some(chunk),
        is_step: false,
        request: None,
    };
    if !is_array(job) {
        return Ok(connection
            .chunks_from(job.job, 0, 1)?
            .into_iter()
            .map(row)
            .collect());
    }
    let count = job.counts.total() as u32;
    let ids: Vec<&SlurmId> = wanted
        .ids
        .iter()
        .filter(|id| id.job == job.number)
        .collect();
    let mut selected = ChunkSet::full(count);
    if ids.iter().all(|id| id.elements.is_some()) && !ids.is_empty() {
        let numbers = ids.iter().filter_map(|id| id.elements.as_ref());
        let numbers =
            numbers.flat_map(|elements| (0..elements.count() as u32).map(|at| elements.number(at)));
        selected = numbers
            .filter_map(|number| job.array.index(number))
            .map(ChunkRange::one)
            .collect();
    }
    let (mut rows, mut waiting) = (Vec::new(), selected.clone());
    for record in connection.chunk_states(job.job)? {
        waiting.subtract(&record.chunks);
        let is_wanted = match record.state {
            ChunkState::Running => wanted.states.contains(&RUNNING),
            _ => wanted
                .states
                .iter()
                .any(|state| ![PENDING, RUNNING].contains(state)),
        };
        for range in record.chunks.ranges().filter(|_| is_wanted) {
            read_range(connection, job, range, &selected, |chunk| {
                rows.push(row(chunk))
            })?;
        }
    }
    let waiting: Vec<u64> = waiting
        .iter()
        .map(|chunk| job.array.number(chunk))
        .collect();
    let pending = |part| Row {
        job: job.clone(),
        part,
        state: PENDING,
        chunk: None,
        node: String::new(),
        is_step: false,
        request: None,
    };
    if wanted.each {
        rows.extend(
            waiting
                .into_iter()
                .map(|number| pending(RowPart::Element(number))),
        );
    } else if !waiting.is_empty() {
        let parts = runs(waiting);
        rows.push(pending(RowPart::Waiting(ArraySpec {
            parts,
            running_max: job.control.running_max,
        })));
    }
    Ok(rows)
}

fn read_range(
    connection: &mut Connection,
    job: &JobRecord,
    range: ChunkRange,
    selected: &ChunkSet,
    mut add: impl FnMut(ChunkRecord),
) -> Result<(), ClientError> {
    for part in selected.ranges_in(range) {
        let (mut first, end) = (part.first, part.end());
        while u64::from(first) < end {
            let count = PAGE_LENGTH.min((end - u64::from(first)) as u32);
            let page = connection.chunks_from(job.job, first, count)?;
            let Some(last) = page.last().map(|chunk| chunk.chunk) else {
                break;
            };
            page.into_iter().for_each(&mut add);
            first = last + 1;
        }
    }
    Ok(())
}

/// How times and missing values are written: `squeue` and `sacct` differ.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Queue,
    Accounting,
}

/// Formats a duration as `[D-]HH:MM:SS`. `squeue` leaves out leading zeros.
fn duration(seconds: u64, style: Style) -> String {
    let (days, hours, minutes, seconds) = (
        seconds / 86_400,
        seconds / 3_600 % 24,
        seconds / 60 % 60,
        seconds % 60,
    );
    match (days, hours) {
        (0, 0) if style == Style::Queue => format!("{minutes}:{seconds:02}"),
        (0, hours) if style == Style::Queue => format!("{hours}:{minutes:02}:{seconds:02}"),
        (0, hours) => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        (days, hours) => format!("{days}-{hours:02}:{minutes:02}:{seconds:02}"),
    }
}

impl Row {
    /// Returns the row for the batch step of this job.
    pub fn step(self) -> Self {
        Self {
            is_step: true,
            ..self
        }
    }

    pub fn has_started(&self) -> bool {
        self.times().0 != WallTime(0)
    }

    pub fn has_field(name: &str) -> bool {
        let job = Rc::new(JobRecord::new(JobId::NIL, 1, Default::default()));
        let row = Self {
            job,
            part: RowPart::Whole,
            state: PENDING,
            chunk: None,
            node: String::new(),
            is_step: false,
            request: None,
        };
        row.field(name, Style::Queue, WallTime(0)).is_some()
    }

    /// Orders the rows by a field of `squeue`.
    pub fn sort_key(&self, field: &str, now: WallTime) -> (u64, u64, String) {
        let limit_s = self
            .job
            .control
            .time_limit_ms
            .map_or(u64::MAX, |limit| limit / 1_000);
        let number = match field {
            "JobID" | "JobIDRaw" => {
                return (
                    self.job.number,
                    self.element().unwrap_or(u64::MAX),
                    String::new(),
                );
            }
            "State" | "StateCompact" => STATES
                .iter()
                .position(|state| *state == self.state)
                .unwrap_or(0) as u64,
            "TimeUsed" => self.elapsed_s(now),
            "TimeLimit" => limit_s,
            "TimeLeft" => limit_s.saturating_sub(self.elapsed_s(now)),
            "MinMemory" => self.job.control.memory.unwrap_or(0),
            _ => {
                let text = self.field(field, Style::Queue, now).unwrap_or_default();
                return (text.parse().unwrap_or(0), 0, text);
            }
        };
        (number, 0, String::new())
    }

    /// False after `--no-requeue`.
    fn may_requeue(&self) -> bool {
        self.request
            .as_ref()
            .is_none_or(|request| request.crash_limit.is_none_or(|limit| limit.0 > 1))
    }

    /// A variable that `sbatch` has set.
    fn variable(&self, name: &str) -> Option<String> {
        let variables = &self.request.as_ref()?.env;
        Some(
            variables
                .iter()
                .find(|it| it.name.0 == name.as_bytes())?
                .value
                .as_ref()?
                .to_string(),
        )
    }

    /// A path of the request, with its placeholders replaced.
    fn path(&self, pick: fn(&JobRequest) -> &Option<client::request::Text>) -> String {
        let Some(pattern) = self
            .request
            .as_deref()
            .and_then(|request| pick(request).as_ref())
        else {
            return String::new();
        };
        let (job, chunk) = (self.job.number, self.element().unwrap_or(0));
        let values = PlaceholderValues {
            job,
            chunk,
            node: &self.node,
            ..PlaceholderValues::default()
        };
        bytes_text(&expand(&pattern.0, &values).unwrap_or_else(|_| pattern.0.clone()))
    }

    /// The dependencies that are not met yet.
    fn dependencies(&self) -> String {
        let text = |after: &Awaited| {
            let kind = match after.kind {
                DependencyKind::Ok => "ok",
                DependencyKind::Any => "any",
                DependencyKind::Fail => "notok",
                DependencyKind::Each => "corr",
            };
            let element = after
                .chunk
                .map(|chunk| format!("_{chunk}"))
                .unwrap_or_default();
            format!("after{kind}:{}{element}(unfulfilled)", after.job)
        };
        let open = self
            .job
            .after
            .iter()
            .filter(|after| self.job.waits_for.contains(&after.job));
        open.map(text).collect::<Vec<_>>().join(",")
    }

    /// The start and end times; zero = not yet.
    fn times(&self) -> (WallTime, WallTime) {
        self.chunk
            .as_ref()
            .map_or((WallTime(0), WallTime(0)), |chunk| {
                (
                    chunk.started_at.unwrap_or_default(),
                    chunk.finished_at.unwrap_or_default(),
                )
            })
    }

    fn elapsed_s(&self, now: WallTime) -> u64 {
        let (start, end) = self.times();
        let end = if end == WallTime(0) { now } else { end };
        if start == WallTime(0) {
            0
        } else {
            end.0.saturating_sub(start.0) / 1_000_000
        }
    }

    /// The chunk of an array element, or else all chunks of the job.
    pub fn range(&self) -> ChunkRange {
        let chunk = self
            .element()
            .and_then(|element| self.job.array.index(element));
        chunk.map_or(ChunkRange::new(0, u32::MAX), ChunkRange::one)
    }

    pub fn element(&self) -> Option<u64> {
        if let RowPart::Element(element) = self.part {
            Some(element)
        } else {
            None
        }
    }

    /// The ID as Slurm displays it, such as `12`, `12_3` or `12_[4-9%2]`.
    fn id(&self) -> String {
        let job = self.job.number;
        match &self.part {
            RowPart::Whole => job.to_string(),
            RowPart::Element(element) => format!("{job}_{element}"),
            RowPart::Waiting(elements) => format!("{job}_[{}]", array_text(elements)),
        }
    }

    fn raw_id(&self) -> String {
        match self.part {
            RowPart::Element(element) => of_element(self.job.number, element).to_string(),
            RowPart::Whole | RowPart::Waiting(_) => self.job.number.to_string(),
        }
    }

    /// The reason why the job is pending.
    fn reason(&self, now: WallTime) -> &'static str {
        let job = &self.job;
        match self.state {
            ("CA", _) if job.unmet.is_some() => "DependencyNeverSatisfied",
            PENDING if job.control.is_held => "JobHeldUser",
            PENDING if !job.waits_for.is_empty() || job.blocked > 0 => "Dependency",
            PENDING if job.control.begin_at.is_some_and(|at| at > now) => "BeginTime",
            PENDING
                if job
                    .control
                    .running_max
                    .is_some_and(|max| job.counts.running >= max.into()) =>
            {
                "JobArrayTaskLimit"
            }
            PENDING => "Resources",
            ("TO", _) => "TimeLimit",
            ("OOM", _) => "OutOfMemory",
            ("NF", _) => "NodeDown",
            ("F", _) => "NonZeroExitCode",
            _ => "None",
        }
    }

    /// The value of a field, by any of its names in `squeue` and `sacct`. `None` = there is no such field.
    pub fn field(&self, name: &str, style: Style, now: WallTime) -> Option<String> {
        let (job, chunk) = (&self.job, self.chunk.as_ref());
        let missing = if style == Style::Queue {
            "N/A"
        } else {
            "Unknown"
        };
        let time = |at: WallTime| {
            let known = DateTime::from_timestamp_micros(at.0 as i64).filter(|_| at != WallTime(0));
            let local = known.map(|at| {
                at.with_timezone(&Local)
                    .format("%Y-%m-%dT%H:%M:%S")
                    .to_string()
            });
            local.unwrap_or_else(|| missing.into())
        };
        let (start, end) = self.times();
        let result = chunk.and_then(|chunk| chunk.result.as_ref());
        let cpus = job.cpus_milli.div_ceil(1_000);
        let memory = format!("{}M", job.control.memory.unwrap_or(0) >> 20);
        let batch = |id: String| {
            if self.is_step {
                format!("{id}.batch")
            } else {
                id
            }
        };
        let of_job = |value: String| if self.is_step { String::new() } else { value };
        let or_null = |value: String| {
            if value.is_empty() && style == Style::Queue {
                "(null)".into()
            } else {
                value
            }
        };
        let nodes = || {
            if self.node.is_empty() && style == Style::Accounting {
                "None assigned".into()
            } else {
                self.node.clone()
            }
        };
        Some(match name.to_ascii_lowercase().as_str() {
            "jobid" | "jobarrayid" => batch(self.id()),
            "jobidraw" => batch(self.raw_id()),
            "arrayjobid" => job.number.to_string(),
            "arraytaskid" => match &self.part {
                RowPart::Whole => "N/A".into(),
                RowPart::Element(element) => element.to_string(),
                RowPart::Waiting(elements) => array_text(elements),
            },
            "name" | "jobname" if self.is_step => "batch".into(),
            "name" | "jobname" => String::from_utf8_lossy(&job.name).into_owned(),
            "state" => self.state.1.into(),
            "statecompact" => self.state.0.into(),
            "user" | "username" => of_job(shape::owner(job).unwrap_or_else(user_name)),
            "account" => tag(job, "account"),
            "partition" => of_job(tag(job, "partition")),
            "cluster" => CLUSTER.into(),
            "qos" => of_job(tag(job, "qos")),
            "comment" => or_null(of_job(job.tags.get("comment").cloned().unwrap_or_default())),
            "exitcode" | "derivedexitcode" | "exit_code" => {
                // Only the step shows the signal with which a job was stopped.
                let result =
                    result.filter(|_| self.is_step || !["CA", "TO"].contains(&self.state.0));
                let (code, signal) = result.map_or((0, 0), |result| {
                    (result.exit_code.unwrap_or(0), result.signal.unwrap_or(0))
                });
                format!("{code}:{signal}")
            }
            "elapsed" | "timeused" => duration(self.elapsed_s(now), style),
            "elapsedraw" => self.elapsed_s(now).to_string(),
            // The meter counts whole jobs, with all attempts.
            "cputimeraw" | "cputime" | "totalcpu" | "usercpu"
                if job.counts.total() == 1 && job.state.is_terminal() =>
            {
                match name.to_ascii_lowercase().as_str() {
                    "cputimeraw" => (job.used.cpus_held_us / 1_000_000).to_string(),
                    "cputime" => duration(job.used.cpus_held_us / 1_000_000, style),
                    _ => duration(job.used.cpu_used_us / 1_000_000, style),
                }
            }
            "cputimeraw" => (self.elapsed_s(now) * u64::from(cpus)).to_string(),
            "cputime" => duration(self.elapsed_s(now) * u64::from(cpus), style),
            "totalcpu" | "usercpu" => {
                duration(result.map_or(0, |result| result.cpu_us / 1_000_000), style)
            }
            "timelimit" | "timeleft" if job.control.time_limit_ms.is_none() => {
                of_job("UNLIMITED".into())
            }
            "timelimit" => of_job(duration(
                job.control.time_limit_ms.unwrap_or(0) / 1_000,
                style,
            )),
            "timelimitraw" => of_job((job.control.time_limit_ms.unwrap_or(0) / 60_000).to_string()),
            "timeleft" => duration(
                (job.control.time_limit_ms.unwrap_or(0) / 1_000)
                    .saturating_sub(self.elapsed_s(now)),
                style,
            ),
            "submit" | "submittime" | "eligible" | "eligibletime" => time(job.submitted_at),
            "start" | "starttime" if self.state == PENDING && style == Style::Queue => time(
                job.control
                    .begin_at
                    .filter(|at| *at > now)
                    .unwrap_or_default(),
            ),
            "start" | "starttime" => time(start),
            "end" | "endtime" => time(end),
            "nodelist" => nodes(),
            "batchhost" | "exechost" => {
                if self.node.is_empty() {
                    "n/a".into()
                } else {
                    self.node.clone()
                }
            }
            "reason" => self.reason(now).into(),
            "reasonlist" => match self.state {
                PENDING => format!("({})", self.reason(now)),
                _ => self.node.clone(),
            },
            "numnodes" | "nnodes" | "allocnodes" | "reqnodes" => "1".into(),
            "ntasks" => if self.is_step { "1" } else { "" }.into(),
            "numtasks" => self.variable("SLURM_NTASKS").unwrap_or("1".into()),
            "cpus-per-task" => self.variable("SLURM_CPUS_PER_TASK").unwrap_or("1".into()),
            "uid" | "userid" => self.variable("SLURM_JOB_UID").unwrap_or_default(),
            "gid" | "groupid" => self.variable("SLURM_JOB_GID").unwrap_or_default(),
            "workdir" => of_job(self.path(|request| &request.cwd)),
            "stdout" => self.path(|request| &request.stdout),
            "stderr" => self.path(|request| &request.stderr),
            "requeue" => u8::from(self.may_requeue()).to_string(),
            "restartcnt" => chunk
                .map_or(0, |chunk| chunk.attempt.saturating_sub(1))
                .to_string(),
            "nice" => job.control.priority.saturating_neg().to_string(),
            "numcpus" | "ncpus" | "alloccpus" | "reqcpus" | "mincpus" => cpus.to_string(),
            "minmemory" | "reqmem" if job.control.memory.is_none() => of_job("0".into()),
            "minmemory" => converted(&memory, None),
            "reqmem" => of_job(memory),
            "maxrss" | "averss" if self.is_step => {
                result.map_or_else(String::new, |result| format!("{}K", result.max_rss_kib))
            }
            "maxrss" | "averss" => String::new(),
            "alloctres" | "reqtres" | "tres" => {
                let gpus = job.requirements.gpus_milli.div_ceil(1_000);
                let gpus = if gpus == 0 {
                    String::new()
                } else {
                    format!("gres/gpu={gpus},")
                };
                format!(
                    "billing={cpus},cpu={cpus},{gpus}mem={},node=1",
                    converted(&memory, None)
                )
            }
            "dependency" => or_null(self.dependencies()),
            "priority" | "prioritylong" => (1_i64 << 31)
                .saturating_add(job.control.priority.into())
                .to_string(),
            "command" | "submitline" => String::from_utf8_lossy(&job.command).into_owned(),
            "gres" | "tres-per-node"
                if job.requirements.gpus_milli == 0 && job.requirements.named.is_empty() =>
            {
                "N/A".into()
            }
            "gres" | "tres-per-node" => {
                place::gres(job.requirements.gpus_milli, &job.requirements.named).join(",")
            }
            "features" => or_null(
                job.requirements
                    .labels
                    .iter()
                    .cloned()
                    .collect::<Vec<_>>()
                    .join("&"),
            ),
            "admincomment" | "reservation" => or_null(String::new()),
            "oversubscribe" => "OK".into(),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use wire::JobId;
    use wire::record::ChunkCounts;

    use super::*;

    fn a_row(array: &str, part: RowPart) -> Row {
        let mut job = JobRecord::new(
            JobId([1; 16]),
            12,
            ChunkCounts {
                waiting: 9,
                ..ChunkCounts::default()
            },
        );
        job.array = ArraySpec::parse(array).unwrap();
        Row {
            job: job.into(),
            part,
            state: PENDING,
            chunk: None,
            node: String::new(),
            is_step: false,
            request: None,
        }
    }

    #[test]
    fn rows_have_the_ids_of_slurm() {
        let ids = |row: &Row| {
            ["JobID", "JobIDRaw", "ArrayJobID", "ArrayTaskID"]
                .map(|name| row.field(name, Style::Queue, WallTime(0)).unwrap())
        };
        assert_eq!(ids(&a_row("0", RowPart::Whole)), ["12", "12", "12", "N/A"]);
        assert_eq!(
            ids(&a_row("0-8", RowPart::Element(3))),
            ["12_3", "120000000003", "12", "3"]
        );
        let waiting = ArraySpec::parse("4-8%2").unwrap();
        assert_eq!(
            ids(&a_row("0-8", RowPart::Waiting(waiting))),
            ["12_[4-8%2]", "12", "12", "4-8%2"]
        );
        let step = Row {
            is_step: true,
            ..a_row("0", RowPart::Whole)
        };
        assert_eq!(
            step.field("jobid", Style::Accounting, WallTime(0)).unwrap(),
            "12.batch"
        );
        assert_eq!(step.field("nonsense", Style::Accounting, WallTime(0)), None);
    }

    #[test]
    fn squeue_and_sacct_format_durations_differently() {
        assert_eq!(duration(65, Style::Queue), "1:05");
        assert_eq!(duration(3_665, Style::Queue), "1:01:05");
        assert_eq!(duration(65, Style::Accounting), "00:01:05");
        assert_eq!(duration(90_061, Style::Accounting), "1-01:01:01");
    }

    #[test]
    fn states_have_short_and_long_words() {
        let parse = |text| parse_states(text).map_err(|error| error.message);
        assert_eq!(parse("pd,RUNNING,completing"), Ok(vec![PENDING, RUNNING]));
        assert_eq!(parse("all").unwrap().len(), STATES.len());
        assert!(parse("asleep").is_err());
    }
}
