//! What a worker has found out about its machine.
//!
//! A worker tries each ability when it starts. It runs jobs without those that it lacks, more slowly
//! or at another path. None of this is in the log: it is true of one boot only.

/// The results of a worker's trials.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct Abilities {
    /// At most one for each ability.
    #[bilrost(1)]
    pub lacks: Vec<Lack>,
    /// The path at which the worker's user finds the mount on its machine; `None` = it has none.
    #[bilrost(2)]
    pub mount: Option<String>,
    /// The directory of its cache and its slots.
    #[bilrost(3)]
    pub scratch: String,
}

/// An ability whose trial has failed.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Lack {
    #[bilrost(1)]
    pub ability: Ability,
    /// The error of the trial, in one line.
    #[bilrost(2)]
    pub why: String,
    /// What to do on the worker's machine, in one line.
    #[bilrost(3)]
    pub cure: String,
}

/// Something that a machine may allow or deny.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bilrost::Enumeration)]
pub enum Ability {
    Sandbox = 0,
    Mount = 1,
    Overlay = 2,
    ControlGroups = 3,
    LocalDisk = 4,
}

impl Ability {
    /// Its name, which fits after "has no".
    pub fn name(self) -> &'static str {
        match self {
            Self::Sandbox => "sandbox",
            Self::Mount => "FUSE mount",
            Self::Overlay => "overlay",
            Self::ControlGroups => "control groups",
            Self::LocalDisk => "local disk",
        }
    }

    /// What happens on a worker that lacks it.
    pub fn consequence(self) -> &'static str {
        match self {
            Self::Sandbox => {
                "programs run at another path than their folder, and see the machine and each other"
            }
            Self::Mount => "all inputs are fetched before a job starts",
            Self::Overlay => "the folder of a job is copied for each slot",
            Self::ControlGroups => "limits of CPUs and memory are weaker",
            Self::LocalDisk => "its cache and slots are in memory or on a network file system",
        }
    }
}

impl Abilities {
    pub fn lack_of(&self, ability: Ability) -> Option<&Lack> {
        self.lacks.iter().find(|lack| lack.ability == ability)
    }
}
