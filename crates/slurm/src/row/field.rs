//! The fields of a row, as Slurm's commands print them.

use std::rc::Rc;

use chrono::{DateTime, Local};
use client::report::Failure;
use client::{JobRequest, array_text, json};
use job::{ChunkValues, PlaceholderValues, TableRow};
use terminal::context::CommandResult;
use terminal::output::print;
use wire::record::{Awaited, JobRecord};
use wire::{DependencyKind, JobId, WallTime, bytes_text};

use super::{Row, RowPart, tag};
use crate::format::{Column, FormatPiece, columns, converted, invalid_field, line};
use crate::id::of_element;
use crate::state::{PENDING, STATES};
use crate::{CLUSTER, place, user_name};

/// How times and missing values are written: `squeue` and `sacct` differ.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Queue,
    Accounting,
}

impl Style {
    /// Formats a time in the local time zone. Zero means that the event has not happened yet.
    fn time(self, at: WallTime) -> String {
        match DateTime::from_timestamp_micros(at.0 as i64).filter(|_| at != WallTime(0)) {
            Some(at) => at
                .with_timezone(&Local)
                .format("%Y-%m-%dT%H:%M:%S")
                .to_string(),
            None if self == Self::Queue => "N/A".into(),
            None => "Unknown".into(),
        }
    }

    fn or_null(self, value: String) -> String {
        if value.is_empty() && self == Self::Queue {
            "(null)".into()
        } else {
            value
        }
    }
}

/// Formats a duration as `[D-]HH:MM:SS`. `squeue` leaves out leading zeros.
pub fn duration(seconds: u64, style: Style) -> String {
    let days = seconds / 86_400;
    let hours = seconds / 3_600 % 24;
    let minutes = seconds / 60 % 60;
    let seconds = seconds % 60;
    match (days, hours) {
        (0, 0) if style == Style::Queue => format!("{minutes}:{seconds:02}"),
        (0, hours) if style == Style::Queue => format!("{hours}:{minutes:02}:{seconds:02}"),
        (0, hours) => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        (days, hours) => format!("{days}-{hours:02}:{minutes:02}:{seconds:02}"),
    }
}

impl Row {
    pub fn has_started(&self) -> bool {
        self.times().0 != WallTime(0)
    }

    pub fn has_field(name: &str) -> bool {
        let job = Rc::new(JobRecord::new(JobId::NIL, 1, Default::default()));
        let row = Self::new(job, RowPart::Whole, PENDING);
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

    /// An environment variable that `sbatch` has set.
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

        let job = self.job.number;
        let chunk = self.element().unwrap_or(0);
        let placeholders = PlaceholderValues {
            job,
            chunk,
            index: self.job.array.index(chunk).unwrap_or(0),
            node: self.nodes.first().map_or("", String::as_str),
            ..PlaceholderValues::default()
        };
        let values = ChunkValues {
            row: &TableRow::default(),
            replace: None,
            placeholders,
        };
        bytes_text(&values.argument(&pattern.0))
    }

    /// The dependencies that are not met yet.
    fn dependencies(&self) -> String {
        let text = |after: &Awaited| {
            let kind = match after.kind {
                DependencyKind::Ok => "ok",
                DependencyKind::Any => "any",
                DependencyKind::Fail | DependencyKind::NotOk => "notok",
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

    /// Returns the start and end times. Zero means that the event has not happened yet.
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
            RowPart::Element(element) => of_element(&self.job, element).to_string(),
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

    /// Returns the value of a field, by any of its names in `squeue` and `sacct`, or `None` if
    /// there is no such field.
    pub fn field(&self, name: &str, style: Style, now: WallTime) -> Option<String> {
        let name = name.to_ascii_lowercase();
        self.identity_field(&name, style)
            .or_else(|| self.state_field(&name, style, now))
            .or_else(|| self.time_field(&name, style, now))
            .or_else(|| self.resource_field(&name, style))
    }

    /// The fields with a job's ids, its owner and its command.
    fn identity_field(&self, name: &str, style: Style) -> Option<String> {
        let job = &self.job;
        Some(match name {
            "jobid" | "jobarrayid" => self.with_step(self.id()),
            "jobidraw" => self.with_step(self.raw_id()),
            "arrayjobid" => job.number.to_string(),
            "arraytaskid" => match &self.part {
                RowPart::Whole => "N/A".into(),
                RowPart::Element(element) => element.to_string(),
                RowPart::Waiting(elements) => array_text(elements),
            },
            "name" | "jobname" if self.is_step => "batch".into(),
            "name" | "jobname" => String::from_utf8_lossy(&job.name).into_owned(),

            "user" | "username" => self.unless_step(json::owner(job).unwrap_or_else(user_name)),
            "account" => tag(job, "account"),
            "partition" => self.unless_step(tag(job, "partition")),
            "cluster" => CLUSTER.into(),
            "qos" => self.unless_step(tag(job, "qos")),
            "comment" => style
                .or_null(self.unless_step(job.tags.get("comment").cloned().unwrap_or_default())),
            "uid" | "userid" => self.variable("SLURM_JOB_UID").unwrap_or_default(),
            "gid" | "groupid" => self.variable("SLURM_JOB_GID").unwrap_or_default(),
            "admincomment" | "reservation" => style.or_null(String::new()),

            "command" | "submitline" => String::from_utf8_lossy(&job.command).into_owned(),
            "workdir" => self.unless_step(self.path(|request| &request.cwd)),
            "stdout" => self.path(|request| &request.stdout),
            "stderr" => self.path(|request| &request.stderr),
            _ => return None,
        })
    }

    /// The fields that describe whether and where a job runs, and how it ended.
    fn state_field(&self, name: &str, style: Style, now: WallTime) -> Option<String> {
        let job = &self.job;
        let chunk = self.chunk.as_ref();
        let result = chunk.and_then(|chunk| chunk.result.as_ref());

        Some(match name {
            "state" => self.state.1.into(),
            "statecompact" => self.state.0.into(),
            "exitcode" | "derivedexitcode" | "exit_code" => {
                // Only the step shows the signal with which a job was stopped.
                let result =
                    result.filter(|_| self.is_step || !["CA", "TO"].contains(&self.state.0));
                let (code, signal) = result.map_or((0, 0), |result| {
                    (result.exit_code.unwrap_or(0), result.signal.unwrap_or(0))
                });
                format!("{code}:{signal}")
            }
            "reason" => self.reason(now).into(),
            "reasonlist" => match self.state {
                PENDING => format!("({})", self.reason(now)),
                _ => self.nodes.join(","),
            },

            "nodelist" if self.nodes.is_empty() && style == Style::Accounting => {
                "None assigned".into()
            }
            "batchhost" | "exechost" if self.nodes.is_empty() => "n/a".into(),
            "batchhost" | "exechost" => self.nodes[0].clone(),
            "nodelist" => self.nodes.join(","),

            "requeue" => u8::from(self.may_requeue()).to_string(),
            "restartcnt" => chunk
                .map_or(0, |chunk| chunk.attempt.saturating_sub(1))
                .to_string(),
            "nice" => job.control.priority.saturating_neg().to_string(),
            "dependency" => style.or_null(self.dependencies()),
            "priority" | "prioritylong" => (1_i64 << 31)
                .saturating_add(job.control.priority.into())
                .to_string(),
            _ => return None,
        })
    }

    fn time_field(&self, name: &str, style: Style, now: WallTime) -> Option<String> {
        let job = &self.job;
        let result = self.chunk.as_ref().and_then(|chunk| chunk.result.as_ref());
        let cpus = job.cpus_milli.div_ceil(1_000);
        let (start, end) = self.times();

        Some(match name {
            "elapsed" | "timeused" => duration(self.elapsed_s(now), style),
            "elapsedraw" => self.elapsed_s(now).to_string(),
            // The meter counts whole jobs, with all attempts.
            "cputimeraw" | "cputime" | "totalcpu" | "usercpu"
                if job.counts.total() == 1 && job.state.is_terminal() =>
            {
                match name {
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
                self.unless_step("UNLIMITED".into())
            }
            "timelimit" => self.unless_step(duration(
                job.control.time_limit_ms.unwrap_or(0) / 1_000,
                style,
            )),
            "timelimitraw" => {
                self.unless_step((job.control.time_limit_ms.unwrap_or(0) / 60_000).to_string())
            }
            "timeleft" => duration(
                (job.control.time_limit_ms.unwrap_or(0) / 1_000)
                    .saturating_sub(self.elapsed_s(now)),
                style,
            ),

            "submit" | "submittime" | "eligible" | "eligibletime" => style.time(job.submitted_at),
            "start" | "starttime" if self.state == PENDING && style == Style::Queue => style.time(
                job.control
                    .begin_at
                    .filter(|at| *at > now)
                    .unwrap_or_default(),
            ),
            "start" | "starttime" => style.time(start),
            "end" | "endtime" => style.time(end),
            _ => return None,
        })
    }

    fn resource_field(&self, name: &str, style: Style) -> Option<String> {
        let job = &self.job;
        let result = self.chunk.as_ref().and_then(|chunk| chunk.result.as_ref());
        let nodes = if self.is_step {
            1
        } else {
            job.requirements.width()
        };
        let cpus = u64::from(job.cpus_milli.div_ceil(1_000)) * nodes;
        let all_memory = format!("{}M", (job.control.memory.unwrap_or(0) >> 20) * nodes);
        let memory = format!("{}M", job.control.memory.unwrap_or(0) >> 20);

        Some(match name {
            "numnodes" | "nnodes" | "allocnodes" | "reqnodes" => nodes.to_string(),
            "ntasks" => if self.is_step { "1" } else { "" }.into(),
            "numtasks" => self.variable("SLURM_NTASKS").unwrap_or(nodes.to_string()),
            "cpus-per-task" => self.variable("SLURM_CPUS_PER_TASK").unwrap_or("1".into()),
            "numcpus" | "ncpus" | "alloccpus" | "reqcpus" => cpus.to_string(),
            "mincpus" => (cpus / nodes).to_string(),
            "oversubscribe" => "OK".into(),

            "minmemory" | "reqmem" if job.control.memory.is_none() => self.unless_step("0".into()),
            "minmemory" => converted(&memory, None),
            "reqmem" => self.unless_step(all_memory),
            "maxrss" | "averss" if self.is_step => {
                result.map_or_default(|result| format!("{}K", result.max_rss_kib))
            }
            "maxrss" | "averss" => String::new(),

            "alloctres" | "reqtres" | "tres" => {
                let gpus = job.requirements.gpus_milli.div_ceil(1_000) * nodes;
                let gpus = if gpus == 0 {
                    String::new()
                } else {
                    format!("gres/gpu={gpus},")
                };
                format!(
                    "billing={cpus},cpu={cpus},{gpus}mem={},node={nodes}",
                    converted(&all_memory, None)
                )
            }
            "gres" | "tres-per-node"
                if job.requirements.gpus_milli == 0 && job.requirements.named.is_empty() =>
            {
                "N/A".into()
            }
            "gres" | "tres-per-node" => {
                place::gres(job.requirements.gpus_milli, &job.requirements.named).join(",")
            }
            "features" => style.or_null(
                job.requirements
                    .labels
                    .iter()
                    .cloned()
                    .collect::<Vec<_>>()
                    .join("&"),
            ),
            _ => return None,
        })
    }

    fn with_step(&self, id: String) -> String {
        if self.is_step {
            format!("{id}.batch")
        } else {
            id
        }
    }

    /// Leaves out a value that only a job has, and not its step.
    fn unless_step(&self, value: String) -> String {
        if self.is_step { String::new() } else { value }
    }
}

pub fn check_fields(pieces: &[FormatPiece]) -> Result<(), Failure> {
    match columns(pieces).find(|column| !Row::has_field(&column.field)) {
        Some(column) => Err(invalid_field(&column.field)),
        None => Ok(()),
    }
}

pub fn print_rows(
    rows: &[Row],
    pieces: &[FormatPiece],
    value: impl Fn(&Row, &Column) -> String,
) -> CommandResult {
    let lines: Vec<String> = rows
        .iter()
        .map(|row| line(pieces, |column| value(row, column)))
        .collect();
    if !lines.is_empty() {
        print(&lines.join("\n"));
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use wire::ArraySpec;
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
        Row::new(job.into(), part, PENDING)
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
}
