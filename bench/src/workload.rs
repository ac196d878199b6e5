//! Jobs and workers for a cluster in virtual time, and their CSV files.

use std::path::Path;

use job::JobShape;
use sim::hardware::Hardware;
use wire::job::JobSpec;
use wire::{AccountId, ArraySpec, Duration};

const MIB: f64 = (1 << 20) as f64;

#[derive(Clone, Debug)]
pub struct WorkloadJob {
    /// Time from the start of the workload.
    pub arrival: Duration,
    pub account: AccountId,
    pub chunks: u32,
    /// The resources that each chunk needs, in thousandths of a CPU and in bytes.
    pub cpus_milli: u32,
    pub memory: Option<u64>,
    pub gpus_milli: u64,
    pub duration: Duration,
    pub time_limit: Option<Duration>,
}

impl WorkloadJob {
    pub fn spec(&self) -> JobSpec {
        let mut spec = JobSpec::of_command(["sleep", &self.duration.as_secs_f64().to_string()]);
        spec.array = ArraySpec::plain(self.chunks);
        spec.limits.cpus_milli = self.cpus_milli;
        spec.limits.memory = self.memory;
        spec.limits.time_limit_ms = self.time_limit.map(|limit| limit.as_millis().max(1) as u64);
        spec.requirements.gpus_milli = self.gpus_milli;
        spec
    }

    pub fn shape(&self) -> JobShape {
        JobShape::of(&self.spec())
    }

    /// How long a chunk runs: it is stopped at its time limit.
    pub fn run_time(&self) -> Duration {
        self.duration.min(self.time_limit.unwrap_or(Duration::MAX))
    }
}

/// The account with this number.
pub fn numbered_account(number: usize) -> AccountId {
    let letters: String = number
        .to_string()
        .bytes()
        .map(|digit| char::from(digit - b'0' + b'a'))
        .collect();
    format!("user.{letters}")
        .parse()
        .expect("it is a valid name")
}

/// Reads rows of arrival (s), account, chunks, CPUs, memory (MiB), GPUs, duration (s) and time
/// limit (s), and returns them sorted by arrival. Memory and time limit may be empty or 0.
pub fn read_jobs(path: &Path) -> Result<Vec<WorkloadJob>, String> {
    let mut accounts = Vec::<String>::new();
    let mut jobs = read_rows(
        path,
        |[
            arrival,
            account,
            chunks,
            cpus,
            memory,
            gpus,
            duration,
            time_limit,
        ]| {
            let position = accounts
                .iter()
                .position(|known| known == account)
                .unwrap_or_else(|| {
                    accounts.push(account.to_owned());
                    accounts.len() - 1
                });

            let above_zero =
                |text| number(text).map(|number| Some(number).filter(|number| *number > 0.0));
            Ok(WorkloadJob {
                arrival: Duration::from_secs_f64(number(arrival)?),
                account: numbered_account(position),
                chunks: (number(chunks)? as u32).max(1),
                cpus_milli: ((number(cpus)? * 1e3).round() as u32).max(1),
                memory: above_zero(memory)?.map(|mib| (mib * MIB) as u64),
                gpus_milli: (number(gpus)? * 1e3).round() as u64,
                duration: Duration::from_secs_f64(number(duration)?),
                time_limit: above_zero(time_limit)?.map(Duration::from_secs_f64),
            })
        },
    )?;

    jobs.sort_by_key(|job| job.arrival);
    Ok(jobs)
}

/// Reads rows of the number of workers, and the CPUs, memory (MiB) and GPUs of each.
pub fn read_workers(path: &Path) -> Result<Vec<Hardware>, String> {
    let rows = read_rows(path, |[count, cpus, memory, gpus]| {
        let mut worker = Hardware::with_cpus(number(cpus)? as u32);
        worker.memory = (number(memory)? * MIB) as u64;
        worker.offer.gpus = number(gpus)? as u32;
        Ok(vec![worker; number(count)? as usize])
    })?;
    Ok(rows.concat())
}

fn number(text: &str) -> Result<f64, String> {
    let number = if text.is_empty() {
        Some(0.0)
    } else {
        text.parse().ok()
    };
    number
        .filter(|number: &f64| (0.0..1e15).contains(number))
        .ok_or_else(|| format!("'{text}' is not an amount"))
}

/// Reads a file with `N` columns. The first row may be a header.
fn read_rows<const N: usize, T>(
    path: &Path,
    mut read: impl FnMut([&str; N]) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let mut options = csv::ReaderBuilder::new();
    let reader = options
        .has_headers(false)
        .trim(csv::Trim::All)
        .comment(Some(b'#'))
        .from_path(path);
    let mut rows = Vec::new();
    for (row, record) in (1..).zip(
        reader
            .map_err(|error| format!("{}: {error}", path.display()))?
            .records(),
    ) {
        let wrong = |why: String| format!("{}, row {row}: {why}", path.display());
        let record = record.map_err(|error| wrong(error.to_string()))?;
        let fields: Result<[&str; N], _> = record.iter().collect::<Vec<_>>().try_into();
        let fields =
            fields.map_err(|_| wrong(format!("{} columns instead of {N}", record.len())))?;
        if row > 1 || number(fields[0]).is_ok() {
            rows.push(read(fields).map_err(wrong)?);
        }
    }
    Ok(rows)
}
