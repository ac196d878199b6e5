//! The nodes of a job, and the sharing of their CPUs and GPUs among its steps.
//!
//! Each CPU and GPU is one byte of a file in the scratch directory, and a step reserves it by
//! locking that byte. It is therefore released however `srun` ends, and no process has to track the
//! reservations.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use client::report::Failure;
use gang::{OwnMember, Roster};
use job::gang::parse_counts;

use crate::environment::variable;

/// How long a step pauses before it tries again.
const PAUSE: Duration = Duration::from_millis(100);

pub struct JobAllocation {
    directory: PathBuf,
    /// The nodes, ordered by rank.
    pub nodes: Vec<JobNode>,
    /// `None` for a job on one node.
    roster: Option<Roster>,
}

pub struct JobNode {
    pub host: String,
    pub cpus: u32,
    /// The names of the node's GPUs in `CUDA_VISIBLE_DEVICES`, and their indexes on the machine.
    pub gpus: Vec<String>,
    pub gpu_indexes: Vec<String>,
}

/// CPUs and GPUs of one node.
#[derive(Clone, Copy)]
pub struct Amounts {
    pub cpus: u32,
    pub gpus: u32,
}

/// The part of a step on one node.
pub struct NodeShare {
    /// A position in `JobAllocation::nodes`.
    pub node: usize,
    pub tasks: u32,
    pub amounts: Amounts,
    /// Positions in `JobNode::gpus`. They are set by `hold`.
    pub gpus: Vec<usize>,
}

/// The resources of a step, which stay reserved until this is dropped.
pub struct StepHold {
    /// The step's number within its job, starting at 0.
    pub number: u64,
    pub shares: Vec<NodeShare>,
    _locks: File,
}

impl JobNode {
    /// Describes a node of the job. `variable` looks up the node's environment variables.
    fn new(host: String, cpus: u32, variable: impl Fn(&str) -> Option<String>) -> Self {
        let [gpus, gpu_indexes] = ["CUDA_VISIBLE_DEVICES", "SLURM_JOB_GPUS"].map(|name| {
            let list = variable(name).unwrap_or_default();
            list.split_terminator(',').map(str::to_owned).collect()
        });
        Self {
            host,
            cpus,
            gpus,
            gpu_indexes,
        }
    }

    pub fn amounts(&self) -> Amounts {
        Amounts {
            cpus: self.cpus,
            gpus: self.gpus.len() as u32,
        }
    }
}

impl JobAllocation {
    /// The allocation of the job that this process belongs to.
    pub fn of_this_job() -> io::Result<Self> {
        let member = OwnMember::find()?;
        let mut nodes = match &member {
            Some(member) => nodes_of(member)?,
            None => {
                let cpus = variable("ZG_CPUS").and_then(|cpus| cpus.parse::<f64>().ok());
                let host = variable("SLURMD_NODENAME").unwrap_or_default();
                vec![JobNode::new(
                    host,
                    cpus.map_or(1, |it| it.ceil() as u32),
                    variable,
                )]
            }
        };

        // A member may hold more CPUs than the job has asked for.
        let asked = variable("SLURM_JOB_CPUS_PER_NODE").and_then(|text| parse_counts(&text));
        for (node, cpus) in nodes.iter_mut().zip(asked.unwrap_or_default()) {
            node.cpus = node.cpus.min(cpus);
        }

        let scratch = variable("ZG_SCRATCH_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
        Ok(Self {
            directory: scratch.join(".srun"),
            nodes,
            roster: member.map(|member| member.roster),
        })
    }

    /// The position of the node that this process runs on.
    pub fn own_node(&self) -> usize {
        self.roster.as_ref().map_or(0, |roster| roster.rank)
    }

    /// The index of the node with this name. If the job has only one node, any name matches.
    pub fn find(&self, host: &str) -> Result<usize, Failure> {
        let found = self.roster.as_ref().map_or(Ok(0), |it| it.find(host));
        found.map_err(|error| Failure::usage(error.to_string()).exit(1))
    }

    /// Waits until `plan` finds shares in the nodes' free resources. A step that `overlaps` sees
    /// everything as free, and reserves nothing.
    pub fn hold(
        &self,
        overlaps: bool,
        plan: impl Fn(&[Amounts]) -> Option<Vec<NodeShare>>,
    ) -> io::Result<StepHold> {
        std::fs::create_dir_all(&self.directory)?;
        let locks = Locks {
            file: self.open("held")?,
            overlaps,
        };

        loop {
            // Steps reserve resources one at a time, and all or nothing, so two steps never
            // deadlock.
            let mut steps = self.open("steps")?;
            steps.lock()?;

            if let Some(shares) = self.take(&locks, &plan)? {
                let number = steps.metadata()?.len();
                steps.write_all(b".")?;
                return Ok(StepHold {
                    number,
                    shares,
                    _locks: locks.file,
                });
            }

            drop(steps);
            std::thread::sleep(PAUSE);
        }
    }

    fn take(
        &self,
        locks: &Locks,
        plan: impl Fn(&[Amounts]) -> Option<Vec<NodeShare>>,
    ) -> io::Result<Option<Vec<NodeShare>>> {
        let mut free = Vec::new();
        for node in 0..self.nodes.len() {
            let [cpus, gpus] = self.bytes_of(node);
            free.push(Amounts {
                cpus: locks.free(cpus)?.len() as u32,
                gpus: locks.free(gpus)?.len() as u32,
            });
        }

        let mut shares = plan(&free);
        for share in shares.iter_mut().flatten() {
            let [cpus, gpus] = self.bytes_of(share.node);
            locks.take(cpus, share.amounts.cpus)?;
            share.gpus = locks.take(gpus, share.amounts.gpus)?;
        }
        Ok(shares)
    }

    /// The byte ranges that represent a node's CPUs and its GPUs.
    fn bytes_of(&self, node: usize) -> [Range<usize>; 2] {
        const RANGE_SIZE_MAX: usize = 1 << 16;

        let Amounts { cpus, gpus } = self.nodes[node].amounts();
        let first_cpu = 2 * node * RANGE_SIZE_MAX;
        let first_gpu = first_cpu + RANGE_SIZE_MAX;
        [
            first_cpu..first_cpu + cpus as usize,
            first_gpu..first_gpu + gpus as usize,
        ]
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::options()
            .append(true)
            .create(true)
            .open(self.directory.join(name))
    }
}

fn nodes_of(member: &OwnMember) -> io::Result<Vec<JobNode>> {
    let has_gpus = variable("SLURM_JOB_GPUS").is_some();

    let mut nodes = Vec::new();
    for (rank, peer) in member.roster.peers.iter().enumerate() {
        let host = peer.host.clone();
        if rank == member.roster.rank || !has_gpus {
            nodes.push(JobNode::new(host, peer.cpus, variable));
        } else {
            let variables = member.variables_of(rank)?;
            nodes.push(JobNode::new(host, peer.cpus, |name| {
                variables.get(name).cloned()
            }));
        }
    }
    Ok(nodes)
}

/// One step's locks on single bytes of a file.
struct Locks {
    file: File,
    overlaps: bool,
}

impl Locks {
    /// The bytes that no other step holds.
    fn free(&self, bytes: Range<usize>) -> io::Result<Vec<usize>> {
        let mut free = Vec::new();
        for byte in bytes {
            if self.overlaps || self.control(libc::F_OFD_GETLK, byte)? == libc::F_UNLCK {
                free.push(byte);
            }
        }
        Ok(free)
    }

    /// Locks `count` free bytes, and returns their positions in `bytes`.
    fn take(&self, bytes: Range<usize>, count: u32) -> io::Result<Vec<usize>> {
        let mut taken = Vec::new();
        for byte in self.free(bytes.clone())?.into_iter().take(count as usize) {
            if !self.overlaps {
                self.control(libc::F_OFD_SETLK, byte)?;
            }
            taken.push(byte - bytes.start);
        }
        Ok(taken)
    }

    /// Tests or sets the lock on a byte, and returns its type.
    fn control(&self, command: i32, byte: usize) -> io::Result<i32> {
        let mut lock = libc::flock {
            l_type: libc::F_WRLCK as i16,
            l_whence: libc::SEEK_SET as i16,
            l_start: byte as i64,
            l_len: 1,
            l_pid: 0,
        };

        // SAFETY: both commands take a pointer to a `flock`.
        match unsafe { libc::fcntl(self.file.as_raw_fd(), command, &raw mut lock) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(lock.l_type.into()),
        }
    }
}
