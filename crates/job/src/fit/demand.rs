//! Decides whether a job may run on a worker, and if not, why. Every role uses
//! `JobDemand::misfits`.

use std::collections::BTreeSet;

use wire::job::Requirements;
use wire::resources::{NamedAmounts, ResourceName, exact_size_text, thousandths_text};
use wire::{AccountId, Duration, Resources, bytes_text};

use super::shape::{JobShape, WorkerFacts, WorkerKind};
use super::shared_directories::{difference, has_user_on};
use crate::template::shell_word;

/// Appended to `JobDemand::refusal` when a new job is refused.
pub const WAIT_HINT: &str = "; to wait for one, use --wait-for-workers";

/// The requirements of one job.
#[derive(Clone, Copy, Debug)]
pub struct JobDemand<'a> {
    pub shape: &'a JobShape,
    pub owner: AccountId,
    pub time_limit: Option<Duration>,
    /// The sizes of the cluster's pools.
    pub pools: &'a NamedAmounts,
}

/// A reason why a job may not run on a worker.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Misfit {
    /// The worker serves another account, or the job was placed elsewhere.
    Account,
    /// `--node` or `--exclude-node` rules out the worker.
    Name,
    /// See `Requirements::computer`.
    Computer,
    /// The worker does not satisfy this rule of `--require`.
    Label(String),
    Containers,
    /// The worker cannot mount files at the user's paths, and the job is not in copy mode.
    Mount,
    /// This path is not the same directory on the worker as on the user's computer.
    Unshared(Vec<u8>),
    /// The job uses detected shared directories, and would run as another Unix user.
    User,
    /// See `JobShape::needs_personal_worker`.
    NotPersonal,
    /// The worker has too little of this resource, even when it is idle.
    Size(ResourceName),
    /// The worker ends before the time limit.
    End,
}

impl<'a> JobDemand<'a> {
    /// Returns all reasons why the job may not run on this worker. If there are none, a chunk can
    /// start once enough resources are free.
    pub fn misfits(&self, worker: WorkerFacts<'a>) -> impl Iterator<Item = Misfit> + use<'a> {
        let Requirements {
            nodes,
            excluded_nodes,
            computer,
            ..
        } = &self.shape.requirements;
        let is_other_computer = computer
            .as_ref()
            .is_some_and(|computer| *computer != worker.machine.name());
        let is_elsewhere = self
            .shape
            .placement
            .as_ref()
            .is_some_and(|nodes| !nodes.contains(&worker.node));
        // A plain name excludes the workers of all owners, because excluding too few workers is
        // worse than excluding too many.
        let name = worker.node_name();
        let is_excluded =
            excluded_nodes.contains(worker.name) || name.is_among(excluded_nodes, self.owner);
        let is_unwanted = is_excluded || !nodes.is_empty() && !name.is_among(nodes, self.owner);
        let ends_early = worker
            .time_left
            .is_some_and(|left| left <= self.time_limit.unwrap_or_default());

        let evidence = self.shape.file_systems.as_deref();
        let is_other_user = evidence.is_some_and(|it| !has_user_on(it, worker.machine));
        let unshared = evidence.and_then(|it| difference(it, worker.machine));
        let is_not_personal = self.shape.needs_personal_worker && !worker.is_personal(self.owner);

        let own = [
            (Misfit::Account, is_elsewhere),
            (Misfit::Name, is_unwanted),
            (Misfit::Computer, is_other_computer),
            (Misfit::User, is_other_user),
            (Misfit::NotPersonal, is_not_personal),
            (Misfit::End, ends_early),
        ];
        own.into_iter()
            .filter(|(_, applies)| *applies)
            .map(|(misfit, _)| misfit)
            .chain(unshared.map(|path| Misfit::Unshared(path.to_vec())))
            .chain(self.misfits_of(worker.kind))
    }

    pub fn fits(&self, worker: WorkerFacts<'a>) -> bool {
        self.misfits(worker).next().is_none()
    }

    /// Returns the subset of `misfits` that applies to all workers of a kind.
    pub fn misfits_of(&self, kind: &'a WorkerKind) -> impl Iterator<Item = Misfit> + use<'a> {
        let Self {
            shape,
            owner,
            pools,
            ..
        } = *self;
        let Requirements {
            gpus_milli,
            named,
            labels,
            ..
        } = &shape.requirements;
        let total = &kind.total;

        let fixed = [
            (
                Misfit::Account,
                shape.placement.is_none() && kind.account.is_some_and(|only| only != owner),
            ),
            (Misfit::Containers, shape.has_image && !kind.runs_containers),
            (Misfit::Mount, shape.needs_mount && kind.copies_workspaces),
            (
                Misfit::Size(ResourceName::Cpus),
                total.cpus_milli < shape.cpus_milli,
            ),
            (
                Misfit::Size(ResourceName::Memory),
                total.memory < shape.memory.unwrap_or(0),
            ),
            (
                Misfit::Size(ResourceName::Gpus),
                total.gpus_milli < *gpus_milli,
            ),
        ];

        let is_short = move |(name, amount): &(&String, &u64)| {
            let for_each = pools.get(*name).map(|size| size / shape.width());
            let sizes = [total.named.get(*name), for_each.as_ref()];
            sizes
                .into_iter()
                .flatten()
                .min()
                .is_none_or(|size| size < amount)
        };

        let fixed = fixed
            .into_iter()
            .filter(|(_, applies)| *applies)
            .map(|(misfit, _)| misfit);
        let named = named
            .iter()
            .filter(is_short)
            .map(|(name, _)| Misfit::Size(ResourceName::Named(name.clone())));
        let labels = labels
            .iter()
            .filter(|rule| !kind.satisfies(rule))
            .map(|rule| Misfit::Label(rule.clone()));
        fixed.chain(named).chain(labels)
    }

    /// Explains why the job may run on none of `workers`. `None` if it may run on one, or if none
    /// serves its owner.
    pub fn refusal(&self, workers: impl IntoIterator<Item = WorkerFacts<'a>>) -> Option<String> {
        let mut judged = Vec::new();
        let mut lacks_owner = false;
        for worker in workers {
            lacks_owner |= self.shape.requirements.nodes.contains(worker.name)
                && !worker.node_name().is_local_to(self.owner);

            let misfits: BTreeSet<Misfit> = self.misfits(worker).collect();
            if misfits.is_empty() {
                return None;
            }
            if !misfits.contains(&Misfit::Account) {
                judged.push((worker, misfits));
            }
        }

        // If the job requests workers by name, consider only those workers.
        let is_named =
            |(_, misfits): &(WorkerFacts<'_>, BTreeSet<Misfit>)| !misfits.contains(&Misfit::Name);
        let is_narrowed = judged.iter().any(is_named) && !judged.iter().all(is_named);
        judged.retain(|judged| !is_narrowed || is_named(judged));
        let nobody = if is_narrowed {
            "no worker that the job allows"
        } else {
            "no worker"
        };

        let (_, first) = judged.first()?;
        let Some(common) = first
            .iter()
            .find(|misfit| judged.iter().all(|(_, misfits)| misfits.contains(misfit)))
        else {
            let all: BTreeSet<&Misfit> = judged.iter().flat_map(|(_, misfits)| misfits).collect();
            let needs: Vec<String> = all
                .into_iter()
                .map(|misfit| self.need_text(misfit))
                .collect();
            let both = if needs.len() == 2 { "both" } else { "all of" };
            return Some(format!("{nobody} has {both} {}", needs.join(" and ")));
        };

        let remark = if *common == Misfit::Name && lacks_owner {
            " (the worker of another account is OWNER/NAME)".into()
        } else {
            self.remark(common, judged.iter().map(|(worker, _)| *worker))
        };
        Some(format!("{nobody} has {}{remark}", self.need_text(common)))
    }

    /// Explains why `fitting` suitable workers are too few for a chunk. `None` if they are enough.
    /// If no worker fits at all, see `refusal`.
    pub fn missing_workers(&self, fitting: usize) -> Option<String> {
        let width = self.shape.width();
        (1..width).contains(&(fitting as u64)).then(|| {
            format!("a chunk needs {width} workers at once, but only {fitting} can run it")
        })
    }

    /// Describes the unmet requirement, worded to follow "has".
    fn need_text(&self, misfit: &Misfit) -> String {
        let Requirements {
            gpus_milli,
            named,
            nodes,
            excluded_nodes,
            ..
        } = &self.shape.requirements;
        let list = |names: &BTreeSet<String>| {
            names
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join(", ")
        };

        match misfit {
            Misfit::Account => format!("the right to run jobs of {}", self.owner),
            Misfit::Name if nodes.is_empty() => {
                format!("a name other than {}", list(excluded_nodes))
            }
            Misfit::Name if nodes.len() == 1 && excluded_nodes.is_empty() => {
                format!("the name {}", list(nodes))
            }
            Misfit::Name => format!("one of the names {} that is not excluded", list(nodes)),
            Misfit::Computer => "your consent to get the variables that look secret".into(),
            Misfit::Label(rule) => format!("the label {rule}"),
            Misfit::Containers => "a container runtime".into(),
            Misfit::Mount => "the ability to mount your files".into(),
            Misfit::Unshared(path) => format!("the same {} as your computer", bytes_text(path)),
            Misfit::User => "your Unix user, which shared directories need".into(),
            Misfit::NotPersonal => "a Unix user for --cwd or a shared path".into(),
            Misfit::Size(ResourceName::Cpus) => {
                format!("{} cpus", thousandths_text(self.shape.cpus_milli))
            }
            Misfit::Size(ResourceName::Memory) => {
                format!(
                    "{} of memory",
                    exact_size_text(self.shape.memory.unwrap_or(0))
                )
            }
            Misfit::Size(ResourceName::Gpus) => format!("{} gpus", thousandths_text(*gpus_milli)),
            Misfit::Size(ResourceName::Named(name)) => {
                format!("{} of the resource '{name}'", named[name])
            }
            Misfit::End => match self.time_limit {
                Some(limit) => format!(
                    "{} s left before its end",
                    thousandths_text(limit.as_millis() as u64)
                ),
                None => "time left before its end".into(),
            },
        }
    }

    /// Names the worker that comes closest, or explains how to fix the problem.
    fn remark(
        &self,
        misfit: &Misfit,
        workers: impl DoubleEndedIterator<Item = WorkerFacts<'a>>,
    ) -> String {
        let name = match misfit {
            Misfit::Size(name) => name,
            Misfit::Containers => return " (install crun, or set docker_socket)".into(),
            Misfit::Mount => return " (to run in a copy of the project, add --copy)".into(),
            Misfit::Unshared(path) => {
                let path = bytes_text(&shell_word(path));
                return format!(
                    " (mount it there and restart the worker, or submit again after: zg allow {path})"
                );
            }
            Misfit::Computer => return " (to give it: zg allow --env NAME)".into(),
            Misfit::User => return " (start a worker as yourself, or submit again)".into(),
            Misfit::NotPersonal => {
                return format!(
                    " (start a worker of your own, or ask an operator for: zg user set-unix-user {} USER:ID)",
                    self.owner
                );
            }
            Misfit::End => {
                let longest = workers
                    .filter_map(|worker| worker.time_left)
                    .max()
                    .unwrap_or_default();
                return format!(" (longest: {} s)", longest.as_secs());
            }
            Misfit::Account | Misfit::Name | Misfit::Label(_) => return String::new(),
        };

        let amount = |Resources {
                          cpus_milli,
                          memory,
                          gpus_milli,
                          named,
                      }: &Resources| match name {
            ResourceName::Cpus => *cpus_milli,
            ResourceName::Memory => *memory,
            ResourceName::Gpus => *gpus_milli,
            ResourceName::Named(name) => named.get(name).copied().unwrap_or(0),
        };

        // Ties go to the first worker, so that the text is deterministic.
        let largest = workers
            .rev()
            .max_by_key(|worker| amount(&worker.kind.total))
            .expect("there is a worker");
        let has = amount(&largest.kind.total);

        let text = match name {
            ResourceName::Named(name) if let Some(size) = self.pools.get(name) => {
                return format!(" (the pool of the cluster has {size})");
            }
            _ if has == 0 => return String::new(),
            ResourceName::Cpus | ResourceName::Gpus => thousandths_text(has),
            ResourceName::Memory => exact_size_text(has),
            ResourceName::Named(_) => has.to_string(),
        };
        format!(" (largest: {}, {text})", largest.node_name())
    }
}

#[cfg(test)]
mod tests {
    use wire::file_systems::FileSystems;
    use wire::job::JobSpec;
    use wire::owner::JobOwner;
    use wire::record::{NodeRecord, WorkerOffer};
    use wire::{NodeId, Role, WallTime};

    use super::*;

    fn a_worker(name: &str, cpus: u32, memory: u64, gpus: u32) -> NodeRecord {
        let labels = [("size".to_owned(), format!("c{cpus}"))].into();
        let offer = WorkerOffer {
            gpus,
            labels,
            ..WorkerOffer::default()
        };
        let record = NodeRecord::new(NodeId([1; 16]), Role::Worker);
        NodeRecord {
            cpus_milli: cpus * 1_000,
            memory,
            name: name.into(),
            offer,
            ..record
        }
    }

    fn is_fitting(demand: &JobDemand<'_>, worker: &NodeRecord) -> bool {
        let kind = WorkerKind::of_node(worker);
        demand.fits(WorkerFacts::of_node(worker, &kind, WallTime(0)))
    }

    fn refusal(change: impl FnOnce(&mut JobShape)) -> String {
        let workers = [
            a_worker("w1", 2, 4 << 30, 2),
            a_worker("w2", 8, 1 << 30, 0),
            a_worker("w3", 8, 1 << 30, 0),
        ];
        let kinds = workers.each_ref().map(WorkerKind::of_node);
        let mut shape = JobShape::of(&JobSpec::default());
        change(&mut shape);
        let pools = [("licence".to_owned(), 2)].into();
        let demand = JobDemand {
            shape: &shape,
            owner: AccountId::First,
            time_limit: None,
            pools: &pools,
        };
        assert_eq!(demand.refusal([]), None);
        let facts = workers
            .iter()
            .zip(&kinds)
            .map(|(worker, kind)| WorkerFacts::of_node(worker, kind, WallTime(0)));
        demand.refusal(facts).unwrap_or_default()
    }

    #[test]
    fn the_refusal_names_the_largest_worker() {
        assert_eq!(refusal(|shape| shape.cpus_milli = 8_000), "");
        assert_eq!(
            refusal(|shape| shape.cpus_milli = 64_000),
            "no worker has 64 cpus (largest: w2, 8)"
        );
        assert_eq!(
            refusal(|shape| shape.memory = Some(1 << 40)),
            "no worker has 1 TiB of memory (largest: w1, 4 GiB)"
        );
        assert_eq!(
            refusal(|shape| shape.requirements.gpus_milli = 4_000),
            "no worker has 4 gpus (largest: w1, 2)"
        );
        let both = |shape: &mut JobShape| {
            shape.cpus_milli = 8_000;
            shape.memory = Some(2 << 30);
        };
        assert_eq!(
            refusal(both),
            "no worker has both 8 cpus and 2 GiB of memory"
        );
    }

    #[test]
    fn labels_match_by_pair_key_or_value() {
        let require =
            |rule: &str| refusal(|shape| shape.requirements.labels = [rule.to_owned()].into());
        assert_eq!(
            ["size=c8", "size", "c2", "size=c4|size=c2"].map(require),
            ["", "", "", ""]
        );
        assert_eq!(require("size=c4"), "no worker has the label size=c4");
    }

    #[test]
    fn a_named_worker_must_be_large_enough_itself() {
        let on_w1 = |shape: &mut JobShape| {
            shape.cpus_milli = 8_000;
            shape.requirements.nodes = ["w1".to_owned()].into();
        };
        assert_eq!(
            refusal(on_w1),
            "no worker that the job allows has 8 cpus (largest: w1, 2)"
        );
        assert_eq!(
            refusal(|shape| shape.requirements.nodes = ["w9".to_owned()].into()),
            "no worker has the name w9"
        );
    }

    #[test]
    fn the_refusal_names_a_directory_that_is_not_shared() {
        let evidence = FileSystems {
            directories: vec![b"/data".to_vec()],
            is_user_mapped: true,
            ..FileSystems::default()
        };

        assert_eq!(
            refusal(|shape| shape.file_systems = Some(evidence.into())),
            "no worker has the same /data as your computer (mount it there and restart the worker, \
             or submit again after: zg allow /data)"
        );
    }

    #[test]
    fn host_options_without_a_unix_user_run_only_on_personal_workers() {
        let ann = "ann".parse().expect("a valid name");
        let mut shape = JobShape::of(&JobSpec::default());
        shape.set_owner(&JobOwner::allocated(ann, 70_001), true);
        let demand = JobDemand {
            shape: &shape,
            owner: ann,
            time_limit: None,
            pools: &NamedAmounts::new(),
        };

        for (account, user, fits) in [
            (Some(ann), Some(1000), true),
            (Some(ann), None, false),
            (None, Some(1000), false),
            (None, None, false),
        ] {
            let mut worker = a_worker("w1", 1, 1 << 30, 0);
            worker.account = account;
            worker.offer.machine.user = user;
            assert_eq!(is_fitting(&demand, &worker), fits);
        }
    }

    /// Returns which of the workers named `w1` (owned by the cluster, ann and bob) may run a job of
    /// ann. The job's project has admitted bob's worker.
    fn allowed(nodes: &[&str], excluded: &[&str]) -> Vec<String> {
        let mut shape = JobShape::of(&JobSpec::default());
        shape.placement = Some([NodeId([1; 16])].into());
        shape.requirements.nodes = nodes.iter().map(ToString::to_string).collect();
        shape.requirements.excluded_nodes = excluded.iter().map(ToString::to_string).collect();
        let demand = JobDemand {
            shape: &shape,
            owner: "ann".parse().expect("a valid name"),
            time_limit: None,
            pools: &NamedAmounts::new(),
        };

        let workers = ["", "ann", "bob"].map(|owner| NodeRecord {
            account: owner.parse().ok(),
            ..a_worker("w1", 1, 1 << 30, 0)
        });
        workers
            .iter()
            .filter(|worker| is_fitting(&demand, worker))
            .map(NodeRecord::full_name)
            .collect()
    }

    #[test]
    fn a_job_asks_for_the_worker_of_another_account_with_its_owner() {
        assert_eq!(allowed(&["w1"], &[]), ["w1", "ann/w1"]);
        assert_eq!(allowed(&["bob/w1"], &[]), ["bob/w1"]);
        assert_eq!(allowed(&["operator/w1"], &[]), ["w1"]);
    }

    #[test]
    fn a_plain_name_excludes_the_workers_of_all_owners() {
        assert_eq!(allowed(&[], &["bob/w1"]), ["w1", "ann/w1"]);
        assert_eq!(allowed(&[], &["w1"]), [""; 0]);
    }

    #[test]
    fn a_resource_comes_from_the_cluster_or_from_the_worker() {
        let take = |name: &str, amount| {
            refusal(|shape| shape.requirements.named = [(name.to_owned(), amount)].into())
        };
        assert_eq!(take("licence", 2), "");
        assert_eq!(
            take("licence", 3),
            "no worker has 3 of the resource 'licence' (the pool of the cluster has 2)"
        );
        assert_eq!(take("other", 1), "no worker has 1 of the resource 'other'");
    }
}
