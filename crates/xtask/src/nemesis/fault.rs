//! The faults that nemesis injects: what happens, and to which processes.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Kill,
    Pause,
    /// No traffic in either direction.
    Partition,
    /// No traffic in one direction.
    OneWay,
    DiskFull,
    /// An upgrade or a downgrade. It needs a second build.
    Switch,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum FaultTarget {
    Leader,
    Follower,
    Masters,
    Primary,
    /// The primary load balancer, but only its traffic with workers.
    PrimaryToWorkers,
    Storage,
    Worker,
    /// The leader, the primary load balancer, a storage node and a worker at the same time.
    OneOfEach,
}

use FaultTarget::{
    Follower, Leader, Masters, OneOfEach, Primary, PrimaryToWorkers, Storage, Worker,
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) target: FaultTarget,
}

impl Kind {
    pub(super) const ALL: [Kind; 6] = [
        Kind::Kill,
        Kind::Pause,
        Kind::Partition,
        Kind::OneWay,
        Kind::DiskFull,
        Kind::Switch,
    ];

    fn targets(self) -> &'static [FaultTarget] {
        match self {
            Kind::Kill => &[
                Leader, Follower, Masters, Primary, Storage, Worker, OneOfEach,
            ],
            Kind::Pause => &[Leader, Follower, Primary, Storage, Worker],
            Kind::Partition => &[Leader, Follower, Primary, PrimaryToWorkers, Storage, Worker],
            Kind::OneWay => &[Leader, Follower, Primary, Storage, Worker],
            // Load balancers write nothing.
            Kind::DiskFull => &[Leader, Follower, Storage, Worker],
            Kind::Switch => &[Masters],
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::Pause => "pause",
            Kind::Partition => "partition",
            Kind::OneWay => "oneway",
            Kind::DiskFull => "diskfull",
            Kind::Switch => "switch",
        }
    }
}

impl FaultTarget {
    fn name(self) -> &'static str {
        match self {
            Leader => "leader",
            Follower => "follower",
            Masters => "masters",
            Primary => "primary",
            PrimaryToWorkers => "primary-to-workers",
            Storage => "storage",
            Worker => "worker",
            OneOfEach => "one-of-each",
        }
    }
}

impl Fault {
    pub(super) fn all() -> impl Iterator<Item = Fault> {
        let of = |kind: Kind| {
            kind.targets().iter().map(move |target| Fault {
                kind,
                target: *target,
            })
        };
        Kind::ALL.into_iter().flat_map(of)
    }

    /// Parses a kind, such as `kill`, which stands for all its targets, or a single fault, such as
    /// `kill-leader`.
    pub(super) fn parse(name: &str) -> Result<Vec<Fault>, String> {
        let found: Vec<Fault> = Fault::all()
            .filter(|fault| fault.name() == name || fault.kind.name() == name)
            .collect();
        if found.is_empty() {
            let (kinds, all) = (
                Kind::ALL.map(Kind::name),
                Fault::all().map(Fault::name).collect::<Vec<_>>(),
            );
            return Err(format!(
                "unknown fault `{name}`; use {}, {}",
                kinds.join(", "),
                all.join(", ")
            ));
        }
        Ok(found)
    }

    /// The name, such as `kill-leader`.
    pub(super) fn name(self) -> String {
        format!("{}-{}", self.kind.name(), self.target.name())
    }

    pub(super) fn kills_leader(self) -> bool {
        self.kind == Kind::Kill && matches!(self.target, Leader | Masters | OneOfEach)
    }

    /// True if there is a limit on how long clients may have to wait after this fault.
    pub(super) fn is_bounded(self) -> bool {
        self.kind == Kind::Kill && matches!(self.target, Leader | Primary | OneOfEach)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_stands_for_all_its_targets() {
        assert_eq!(Fault::parse("kill").unwrap().len(), 7);
        assert_eq!(
            Fault::parse("oneway-worker").unwrap(),
            [Fault {
                kind: Kind::OneWay,
                target: Worker
            }]
        );
        let error = Fault::parse("flood").unwrap_err();
        assert!(
            error.contains("`flood`") && error.contains("partition-primary-to-workers"),
            "{error}"
        );
    }
}
