//! The reasons for which a worker stops a run before its program has ended.

/// Why a run was stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StopReason {
    /// The run was not stopped.
    No,
    TimedOut,
    /// The disk was almost full, and this run used the most space.
    Overfull,
    /// The chunk was requeued or preempted, or the worker returns it because it stops.
    Requeued,
    /// The worker has reached its end time.
    WorkerEnded,
    /// The shared memory has run out, and this run used the most.
    OutOfMemory,
    /// The run needed a workspace file that was unavailable.
    Abandoned,
    /// The run is member 0, and another member has ended.
    MemberEnded,
    /// The run is a member other than member 0, and its gang is in the phase `Stopping`.
    GangStopped,
    /// Like `GangStopped`, for the phase `Finished`.
    GangFinished,
    Canceled,
}

impl StopReason {
    /// See `Action::Terminate`.
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::No | Self::Abandoned | Self::Canceled => "",
            Self::MemberEnded | Self::GangStopped | Self::GangFinished => {
                " WITH ANOTHER OF ITS NODES (see zg logs)"
            }
            Self::TimedOut => " DUE TO TIME LIMIT",
            Self::Overfull => " DUE TO A FULL DISK",
            Self::Requeued | Self::WorkerEnded => " DUE TO JOB REQUEUE",
            Self::OutOfMemory => " DUE TO OUT OF MEMORY",
        }
    }
}
