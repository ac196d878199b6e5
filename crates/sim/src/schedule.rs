//! The future events of a simulation, including faults.

use wire::{Duration, PeerId};

use crate::context::DiskPace;
use crate::network::{Envelope, Host, LinkQuality};

/// The start or the end of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultStep {
    Crash {
        host: Host,
    },
    /// A worker ends as if an operator stopped it.
    Stop {
        host: Host,
    },
    CrashOnWrite {
        host: Host,
    },
    Restart {
        host: Host,
    },
    Pause {
        host: Host,
    },
    Resume {
        host: Host,
    },
    CutOneWay {
        from: Host,
        to: Host,
    },
    FixOneWay {
        from: Host,
        to: Host,
    },
    LinkQuality(LinkQuality),
    DiskPace {
        host: Host,
        pace: DiskPace,
    },
    DiskFull {
        host: Host,
        is_full: bool,
    },
    Depose {
        pause: Duration,
        cut: Duration,
    },
    PowerCut,
    DamageFile {
        host: Host,
    },
    Drain {
        host: Host,
        is_drained: bool,
    },
    WallJump {
        host: Host,
        by_us: i64,
    },
    /// Installs a build on a master, and restarts it if it runs.
    Install {
        host: Host,
        build: u8,
    },
    /// An operator asks for a switch to a build.
    Switch {
        build: u8,
    },
}

/// A future event. An event for a process is dropped if the process has crashed or restarted since.
#[derive(Clone, Debug)]
pub(crate) enum Scheduled {
    Arrival(Box<Envelope>),
    Timer {
        host: Host,
        boots: u32,
        number: u64,
    },
    Reconnected {
        host: Host,
        boots: u32,
        server: Host,
    },
    PeerGone {
        host: Host,
        boots: u32,
        peer: PeerId,
    },
    Change(FaultStep),
    Mark,
}
