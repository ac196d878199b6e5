//! Prefetches the parts of an environment that other workers have read, and reports the parts that
//! were read here.
//!
//! A separate thread queries the masters, so that no job waits for a hint.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use node::channel::{self, Orders, Receiver, RecvTimeoutError};
use wire::query::ShareReads;
use wire::workspace::LayerReads;
use wire::{FileId, Hash, JobId};

use crate::core::{JOBS_MAX, JobDetails};
use crate::mount::{InputTree, Mount};
use crate::stage::masters::MasterQueries;

/// Interval at which new reads are reported while a job uses an environment.
const SHARE_INTERVAL: Duration = Duration::from_millis(200);
/// Number of leading arguments that identify a command, as in `python train.py`.
const COMMAND_WORDS: usize = 2;

pub(crate) struct ReadHints(Orders<EnvironmentUse>);

struct EnvironmentUse {
    job: JobId,
    command: Hash,
    /// The Unix user who owns the job's inputs.
    owner: u32,
    file: FileId,
    /// The environment's layer, which stays alive as long as the job is staged.
    layer: Weak<InputTree>,
}

/// The thread's state for one environment of one user.
#[derive(Default)]
struct SharedEnvironment {
    /// The latest job's use of the environment, while that job is staged.
    current: Option<EnvironmentUse>,
    /// The command whose hint was fetched last, and the number of evictions before that.
    fetched: Option<(Hash, u64)>,
    /// Number of blocks that were reported to the masters.
    reported_count: usize,
}

impl ReadHints {
    pub(crate) fn start(masters: MasterQueries, mount: &Arc<Mount>) -> io::Result<Self> {
        let (orders, uses) = channel::to_helper(JOBS_MAX);
        let mount = Arc::downgrade(mount);
        thread::Builder::new()
            .name("hints".into())
            .spawn(move || run(&masters, &mount, &uses))?;
        Ok(Self(orders))
    }

    /// Records that a job uses the environment in this layer.
    pub(super) fn note_use(&self, job: &JobDetails, owner: u32, layer: &Arc<InputTree>) {
        let words = job.spec.command.arguments.iter().take(COMMAND_WORDS);
        let words: Vec<&[u8]> = words.map(Vec::as_slice).collect();

        // If the queue is full, the job runs without a hint.
        let _ = self.0.try_send(EnvironmentUse {
            job: job.id,
            command: content::hash_bytes(&words.join(&0)),
            owner,
            file: layer.file(),
            layer: Arc::downgrade(layer),
        });
    }
}

fn run(masters: &MasterQueries, mount: &Weak<Mount>, uses: &Receiver<EnvironmentUse>) {
    let mut environments = BTreeMap::<(u32, FileId), SharedEnvironment>::new();
    loop {
        let next = if environments.values().any(|it| it.current.is_some()) {
            uses.recv_timeout(SHARE_INTERVAL)
        } else {
            uses.recv().map_err(|_| RecvTimeoutError::Disconnected)
        };
        let Some(mount) = mount.upgrade() else { return };

        match next {
            Ok(used) => {
                let environment = environments.entry((used.owner, used.file)).or_default();
                environment.fetch(&used, masters, &mount);
                environment.current = Some(used);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }

        for environment in environments.values_mut() {
            environment.tell(masters, &mount);
        }
    }
}

impl SharedEnvironment {
    fn fetch(&mut self, used: &EnvironmentUse, masters: &MasterQueries, mount: &Mount) {
        let state = (used.command, mount.evictions());
        if self.fetched.replace(state) == Some(state) {
            return;
        }

        let hint = used.share(LayerReads::default(), masters);
        if let Some(layer) = used.layer.upgrade() {
            mount.fetch_blocks(&layer, &hint);
        }
    }

    fn tell(&mut self, masters: &MasterQueries, mount: &Mount) {
        let Some(used) = &self.current else { return };
        let has_ended = used.layer.strong_count() == 0;

        let read = mount.reads(used.owner, used.file);
        if read.blocks.len() > self.reported_count {
            self.reported_count = read.blocks.len();
            used.share(read, masters);
        }
        if has_ended {
            self.current = None;
        }
    }
}

impl EnvironmentUse {
    /// Returns the hint from the masters, or an empty one if they do not respond.
    fn share(&self, read: LayerReads, masters: &MasterQueries) -> LayerReads {
        let query = ShareReads {
            job: self.job,
            layer: self.file,
            command: self.command,
            read,
        };
        masters.ask(query).unwrap_or_default()
    }
}
