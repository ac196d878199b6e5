//! Enumerations of the protocol: roles, states and causes. Each value has a number and a name.

use crate::encoding::{Encoding, numbered};
use crate::{DecodeError, Reader, Writer};

numbered!(
    /// Role of a node or client, as stated in its certificate.
    Role: u8 { Master = 1 "master", LoadBalancer = 2 "loadbalancer", Worker = 3 "worker", Storage = 4 "storage",
        Gateway = 5 "gateway", Client = 6 "client" }
);

numbered!(
    /// Permissions of an access token: read only, also change the account's own resources, or all
    /// rights of the account.
    Scope: u8 { Read = 0 "read", Write = 1 "write", Admin = 2 "admin" }
);

numbered!(
    /// The purpose of an account's key.
    KeyKind: u8 { Connection = 0 "connection", Invitation = 1 "invitation", Token = 2 "token" }
);

numbered!(
    /// `worker_status.state`.
    StatusState: u8 { Idle = 0 "idle", Accepted = 1 "accepted", Fetching = 2 "fetching", Running = 3 "running",
        WritingBack = 4 "writing_back", Succeeded = 5 "succeeded", Failed = 6 "failed", Canceled = 7 "canceled",
        Killed = 8 "killed", Lost = 9 "lost" }
);

numbered!(
    /// The state of a chunk. `Stopping` = it was canceled or aborted, and its run is not yet known
    /// to have exited.
    ChunkState: u8 { Waiting = 0 "waiting", Running = 1 "running", Finished = 2 "finished", Failed = 3 "failed",
        Canceled = 4 "canceled", Aborted = 5 "aborted", Stopping = 6 "stopping" }
);

impl ChunkState {
    /// Returns true if a chunk never leaves this state.
    pub fn is_terminal(self) -> bool {
        match self {
            Self::Waiting | Self::Running | Self::Stopping => false,
            Self::Finished | Self::Failed | Self::Canceled | Self::Aborted => true,
        }
    }
}

numbered!(
    /// The state of a job: `waiting` while all its chunks wait, `running` while any waits or runs,
    /// `stopping` while any stops, then the first of canceled, aborted, failed and finished that
    /// applies to any chunk.
    JobState: u8 { Waiting = 0 "waiting", Running = 1 "running", Finished = 2 "finished", Failed = 3 "failed",
        Canceled = 4 "canceled", Aborted = 5 "aborted", Stopping = 6 "stopping" }
);

impl JobState {
    pub fn is_terminal(self) -> bool {
        match self {
            Self::Waiting | Self::Running | Self::Stopping => false,
            Self::Finished | Self::Failed | Self::Canceled | Self::Aborted => true,
        }
    }
}

numbered!(
    /// How a job must have ended before a dependent job starts. `Ok` = all its chunks finished.
    /// `Any` = it ended in any way. `Fail` = it failed or was aborted. `Each` = each dependent
    /// chunk waits only until the chunk with the same number has finished. `NotOk` = it
    /// failed, or was aborted or canceled.
    DependencyKind: u8 {
        Ok = 0 "ok", Any = 1 "any", Fail = 2 "fail", Each = 3 "each", NotOk = 4 "notok"
    }
);

numbered!(
    /// The processes of a run that get a signal. `Children` = all descendants of the program.
    /// `Steps` = the processes below a process named `srun`. `All` = the program and its children.
    SignalTarget: u8 { Program = 0 "program", Children = 1 "children", Steps = 2 "steps", All = 3 "all" }
);

numbered!(
    /// How the result directory of a chunk is named: after its number, the columns of its row, or
    /// the file that is its only cell.
    ResultNaming: u8 { Numbers = 0 "numbers", Columns = 1 "columns", File = 2 "file" }
);

#[expect(clippy::derivable_impls, reason = "`numbered!` defines the enum")]
impl Default for ResultNaming {
    fn default() -> Self {
        Self::Numbers
    }
}

numbered!(
    /// The outputs kept from unsuccessful runs: all, only standard output and error, or none.
    Keep: u8 { All = 0 "all", Streams = 1 "streams", None = 2 "none" }
);

#[expect(clippy::derivable_impls, reason = "`numbered!` defines the enum")]
impl Default for Keep {
    fn default() -> Self {
        Self::All
    }
}

numbered!(
    /// Why a chunk failed; `None` = it did not. `InputMissing` = an input could not be read, or may
    /// have been read wrongly, whatever the exit code of the program. `Canceled` = the program was
    /// killed because the chunk was canceled; its outputs are kept, but the chunk's state does not
    /// change. `WorkerLost` = the worker was lost; a result with this cause holds the outputs that
    /// the worker saved last. `Requeued` = the job's owner stopped the program to run it again;
    /// this does not count as a retry. `WorkerEnded` = the worker reached its configured end time;
    /// only the third such run fails its chunk. `NotUploaded` = the program needed a file that the
    /// user's computer has not uploaded; the chunk is held until the upload arrives, and fails
    /// after three days.
    Cause: u8 { None = 0 "none", Exit = 1 "exit", Signal = 2 "signal", Oom = 3 "oom", Timeout = 4 "timeout",
        WorkerLost = 5 "worker_lost", InputMissing = 6 "input_missing", Policy = 7 "policy",
        Canceled = 8 "canceled", Requeued = 9 "requeued", Interrupted = 10 "interrupted",
        WorkerEnded = 11 "worker_ended", NotUploaded = 12 "not_uploaded" }
);

numbered!(
    /// The executor of a chunk: the worker itself, or a container runtime. It takes two bits in a
    /// result.
    Executor: u8 { Process = 0 "process", Crun = 1 "crun", Docker = 2 "docker" }
);

numbered!(
    /// Isolation of a program that ran without a container: none, unprivileged user namespaces, or
    /// namespaces created by root.
    SandboxLevel: u8 { None = 0 "none", User = 1 "user", Full = 2 "full" }
);

numbered!(
    /// State of a node, as recorded by the masters. An unready worker is alive, but no primary load
    /// balancer can assign chunks to it.
    NodeState: u8 { Up = 0 "up", Draining = 1 "draining", Lost = 2 "lost", Unready = 3 "unready" }
);

numbered!(
    /// The type of a directory entry.
    EntryKind: u8 { File = 0 "file", Directory = 1 "directory", Symlink = 2 "symlink" }
);

numbered!(
    /// The class of a stored file. A tree describes a directory, and a segment holds records of the
    /// masters.
    FileClass: u8 { Input = 0 "input", Result = 1 "result", Temp = 2 "temp", Tree = 3 "tree", Segment = 4 "segment", Contents = 5 "contents" }
);

#[expect(clippy::derivable_impls, reason = "`numbered!` defines the enum")]
impl Default for FileClass {
    fn default() -> Self {
        Self::Input
    }
}

numbered!(
    /// `file_request.part`. `Damaged` = the content, even from a replica that was found damaged.
    FilePart: u32 { Content = 0 "content", Outline = 1 "outline", Damaged = 2 "damaged" }
);

numbered!(
    /// `read_output.stream`.
    OutputStream: u8 { Output = 1 "stdout", Error = 2 "stderr" }
);

/// The enumerations in dense encodings take one byte.
macro_rules! one_byte {
    ($($name:ident)*) => { $(
        impl Encoding<'_> for $name {
            fn put(&self, to: &mut Writer) {
                (*self as u8).put(to);
            }

            fn take(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                let what = concat!("unknown ", stringify!($name));
                Self::from_number(u8::take(from)?).ok_or(DecodeError::Body { what })
            }
        }
    )* };
}

one_byte!(Cause EntryKind FileClass);
