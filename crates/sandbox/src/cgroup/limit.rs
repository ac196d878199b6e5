//! The open files that set a cgroup's CPU time and memory limits.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The period in which CPU time is limited, in microseconds: the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;
/// The kernel refuses a smaller limit per period.
const CPU_QUOTA_MIN_US: u64 = 1_000;

/// The CPU time limit of a slot's cgroup.
#[derive(Debug)]
pub(crate) struct CpuTime {
    file: fs::File,
    /// The suffix that follows the quota in the limit file.
    period: String,
    unlimited: &'static str,
    /// Current limit in thousandths of a CPU, as last written; `None` if unknown.
    limit: Option<Option<u32>>,
}

impl CpuTime {
    /// Returns `None` if the directory has no CPU controller.
    pub(super) fn open(directory: &Path) -> Option<CpuTime> {
        let open = |name: &str| {
            fs::File::options()
                .write(true)
                .open(directory.join(name))
                .ok()
        };
        let version_2 = open("cpu.max").map(|file| (file, format!(" {CPU_PERIOD_US}"), "max"));
        let (file, period, unlimited) =
            version_2.or_else(|| Some((open("cpu.cfs_quota_us")?, String::new(), "-1")))?;
        Some(CpuTime {
            file,
            period,
            unlimited,
            limit: None,
        })
    }

    /// Sets the limit in thousandths of a CPU.
    pub(crate) fn limit(&mut self, milli: Option<u32>) -> io::Result<()> {
        if self.limit.replace(milli) == Some(milli) {
            return Ok(());
        }
        let time = match milli {
            Some(milli) => (u64::from(milli) * CPU_PERIOD_US / 1000)
                .max(CPU_QUOTA_MIN_US)
                .to_string(),
            None => self.unlimited.to_owned(),
        };
        let written = write(&self.file, &format!("{time}{}", self.period));
        written.inspect_err(|_| self.limit = None)
    }
}

/// The memory controller of a slot's cgroup. Its files stay open, so that a check takes only a
/// microsecond.
#[derive(Debug)]
pub(crate) struct Memory {
    /// The limit files, in the order in which they must be written to lower the limit.
    limits: Vec<fs::File>,
    unlimited: &'static str,
    /// The file with the peak memory usage. Writing to it resets the peak.
    peak: Option<fs::File>,
    /// The file that counts out-of-memory kills, in a line `oom_kill N`.
    events: fs::File,
    /// Current limit, as last written; `None` if unknown.
    pub(super) limit: Option<Option<u64>>,
    /// Number of processes killed for lack of memory when last checked.
    kills: u64,
}

impl Memory {
    /// Returns `None` if the directory has no memory controller.
    pub(super) fn open(directory: &Path) -> io::Result<Option<Memory>> {
        let open = |name: &str| match fs::File::options()
            .read(true)
            .write(true)
            .open(directory.join(name))
        {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(with_path(error, &directory.join(name))),
        };
        let (limits, unlimited, events, peak) = if let Some(limit) = open("memory.max")? {
            (
                vec![limit],
                "max",
                "memory.events",
                open("memory.peak").unwrap_or_default(),
            )
        } else if let Some(limit) = open("memory.limit_in_bytes")? {
            let limits = [limit]
                .into_iter()
                .chain(open("memory.memsw.limit_in_bytes")?)
                .collect();
            (
                limits,
                "-1",
                "memory.oom_control",
                open("memory.max_usage_in_bytes")?,
            )
        } else {
            return Ok(None);
        };

        let events =
            fs::File::open(directory.join(events)).map_err(|error| with_path(error, directory))?;
        let mut memory = Memory {
            limits,
            unlimited,
            peak,
            events,
            limit: None,
            kills: 0,
        };
        memory.has_killed();
        Ok(Some(memory))
    }

    /// Sets the memory limit of the cgroup in bytes.
    pub(crate) fn limit(&mut self, bytes: Option<u64>) -> io::Result<()> {
        if bytes.is_some() {
            // Reset the peak. Some kernels cannot do that, and report the peak since the cgroup was
            // created.
            self.peak.iter().for_each(|peak| drop(write(peak, "0")));
        }
        if self.limit.replace(bytes) == Some(bytes) {
            return Ok(());
        }

        let text = bytes.map_or_else(|| self.unlimited.to_owned(), |bytes| bytes.to_string());
        // The limit on memory plus swap cannot be below the limit on memory alone. Raising needs
        // one order and lowering the other; the kernel rejects the wrong order without harm.
        let raised = self
            .limits
            .iter()
            .rev()
            .try_for_each(|limit| write(limit, &text));
        let written =
            raised.or_else(|_| self.limits.iter().try_for_each(|limit| write(limit, &text)));
        if written.is_err() {
            self.limit = None;
        }
        written
    }

    /// Returns true if the kernel has killed a member for lack of memory since the last call.
    pub(crate) fn has_killed(&mut self) -> bool {
        let known = self.kills;
        self.kills = read(&self.events, |text| statistic(text, "oom_kill")).unwrap_or(known);
        known < self.kills
    }

    /// Makes `has_killed` ignore all kills so far.
    pub(crate) fn forget_kills(&mut self) {
        self.has_killed();
    }

    /// Returns the peak memory usage since a limit was last set, in bytes.
    pub(crate) fn peak(&self) -> u64 {
        self.peak
            .as_ref()
            .and_then(|peak| read(peak, |text| text.trim().parse().ok()))
            .unwrap_or(0)
    }
}

/// Makes the kernel prefer a program over the slot process when it must kill a process for lack of
/// memory.
#[derive(Debug)]
pub(crate) struct OomScore {
    file: fs::File,
    own: String,
}

impl OomScore {
    /// Returns `None` if the kernel does not support it.
    pub(crate) fn open() -> Option<OomScore> {
        let path = "/proc/self/oom_score_adj";
        let own = fs::read_to_string(path).ok()?;
        Some(OomScore {
            file: fs::File::options().write(true).open(path).ok()?,
            own,
        })
    }

    /// Calls `start` so that the new process is the first one killed when memory runs out. Children
    /// inherit the OOM score, so this process raises its own score and restores it afterwards.
    /// Lowering the score of the slot process instead would require a privilege.
    pub(crate) fn start_first_victim<T>(this: Option<&OomScore>, start: impl FnOnce() -> T) -> T {
        let Some(oom_score) = this else {
            return start();
        };
        let _ = write(&oom_score.file, "1000");
        let started = start();
        let _ = write(&oom_score.file, &oom_score.own);
        started
    }
}

/// Parses a short kernel file.
fn read<T>(file: &fs::File, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
    let mut bytes = [0; 512];
    let length = file.read_at(&mut bytes, 0).ok()?;
    parse(std::str::from_utf8(&bytes[..length]).ok()?)
}

/// Writes to the start of a kernel file.
pub(super) fn write(file: &fs::File, text: &str) -> io::Result<()> {
    file.write_at(text.as_bytes(), 0).map(drop)
}

pub(super) fn with_path(error: io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The number in the line `NAME NUMBER` of a kernel file.
pub(super) fn statistic(text: &str, name: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}
