//! A site whose worker mounts its inputs, and helpers for its tests.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use wire::job::{Input, JobInputs, JobSpec};
use wire::{Cause, FileId, JobId};

use super::{Site, words};

pub const MIB: usize = 1 << 20;

/// A site whose mount is removed at the end, even if the test fails.
pub struct Mounted {
    pub site: Site,
}

impl Mounted {
    pub fn new() -> Self {
        Self { site: Site::new() }
    }

    pub fn dir(&self) -> PathBuf {
        PathBuf::from("/run/ziggurat").join(self.site.node())
    }

    /// Returns the lines of the kernel's mount table for this worker.
    pub fn listed(&self) -> Vec<String> {
        let node = self.site.node();
        let mounts = fs::read_to_string("/proc/self/mountinfo").expect("it is text");
        mounts
            .lines()
            .filter(|line| line.contains(&node))
            .map(str::to_owned)
            .collect()
    }

    pub fn input(&mut self, bytes: &[u8], path: &[u8]) -> (FileId, Input) {
        let (file, hash) = self.site.store(bytes);
        (
            file,
            Input {
                hash,
                file_length: bytes.len() as u64,
                path: path.into(),
                ..Input::default()
            },
        )
    }

    /// Runs a shell script with these inputs. Returns the cause of its end, standard output and
    /// standard error.
    pub fn run(&mut self, inputs: &[(FileId, Input)], script: &str) -> (Cause, String, String) {
        let spec = script_over(inputs, script);
        let files: Vec<FileId> = inputs.iter().map(|(file, _)| *file).collect();
        let job = self.site.run(b"", &files, &spec);
        let result = self.site.results[&(job, 0)];
        let streams = self.site.streams(result.bundle);
        (
            result.cause,
            streams.stdout().to_owned(),
            streams.stderr().to_owned(),
        )
    }

    /// Starts a job that keeps running, and waits for its first line in `file`.
    pub fn begin(&mut self, inputs: &[(FileId, Input)], script: &str, file: &str) -> JobId {
        let path = self.site.path(file);
        let script = format!("exec >'{}'; {script}", path.display());
        let spec = script_over(inputs, &script);
        let files: Vec<FileId> = inputs.iter().map(|(file, _)| *file).collect();
        let job = JobId::now();
        self.site.assign(job, 0, 1, b"", &files, &spec);
        self.site.until("the program runs", |_| {
            fs::read(&path).is_ok_and(|output| output.contains(&b'\n'))
        });
        job
    }
}

/// A job that runs a shell script.
pub fn script_over(inputs: &[(FileId, Input)], script: &str) -> JobSpec {
    JobSpec {
        inputs: JobInputs {
            files: inputs.iter().map(|(_, input)| input.clone()).collect(),
            ..JobInputs::default()
        },
        ..JobSpec::of_command(words(&["sh", "-c", script]))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        for line in self.listed() {
            let path = line.split(' ').nth(4).expect("a place");
            let _ = Command::new("umount").args(["-f", "-l", path]).status();
        }
        // A worker that is killed while mounting leaves these directories behind until its next
        // start.
        for name in ["fs", "quiet", ""] {
            let _ = fs::remove_dir(self.dir().join(name));
        }
    }
}

/// Returns pseudo-random bytes without repetition.
pub fn bytes(length: usize) -> Vec<u8> {
    (0..length.div_ceil(8))
        .flat_map(|at| {
            (at as u64)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .to_le_bytes()
        })
        .take(length)
        .collect()
}

pub fn signal(process: u32, signal: Signal) {
    kill_process(Pid::from_raw(process as i32).expect("it is not 0"), signal)
        .expect("it has not been reaped");
}

/// Returns the path of an input in the worker's cache.
pub fn stored(mounted: &Mounted, (file, _): &(FileId, Input)) -> PathBuf {
    let id = file.to_string();
    mounted
        .site
        .path("data/cache/files")
        .join(&id[..2])
        .join(&id[2..4])
        .join(format!("{id}.dat"))
}

/// Flips one bit of a cached file, as root can.
pub fn flip(path: &Path, at: u64) {
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("root may write");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("it exists");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
}
