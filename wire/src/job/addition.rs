//! The masters' additions to a job. They form a second record beside the spec, which stays as its
//! owner sent it.

use std::collections::BTreeMap;

use super::{Dependency, JobSpec};
use crate::{AccountId, JobId, WallTime};

/// The masters' additions to a job. Empty for a job that a client has submitted.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct JobAdditions {
    #[bilrost(1)]
    pub redundant_run: Option<RedundantRun>,
    #[bilrost(2)]
    pub service: Option<Service>,
}

impl JobAdditions {
    /// Applies the values that override the owner's.
    pub(super) fn apply(&self, spec: &mut JobSpec) {
        let Some(redundant_run) = &self.redundant_run else {
            return;
        };
        let name = match redundant_run.seller {
            _ if redundant_run.is_check => return,
            Some(seller) => format!("copy of job {} for {seller}", redundant_run.original_number),
            None => format!(
                "copy {} of job {}",
                redundant_run.number, redundant_run.original_number
            ),
        };
        spec.name = name.into_bytes();
        spec.start.after = redundant_run.after.clone();
        spec.start.is_held = false;
        spec.retry.max_fails = None;
        spec.redundancy = None;
        spec.cache = None;
    }
}

/// Marks a job as a redundant run: it runs the chunks of another job, so that the outputs can be
/// compared.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RedundantRun {
    #[bilrost(1)]
    pub original: JobId,
    #[bilrost(2)]
    pub original_number: u64,
    /// Position among the redundant runs, from 1.
    #[bilrost(3)]
    pub number: u32,
    /// The account whose node executes the redundant run under an agreement.
    #[bilrost(4)]
    pub seller: Option<AccountId>,
    /// The dependencies that were still open when the redundant run was created. The jobs of the
    /// other dependencies may have been deleted.
    #[bilrost(5)]
    pub after: Vec<Dependency>,
    /// True for a check of an agreement. It has no original, and the ledger compares the outputs.
    #[bilrost(6)]
    pub is_check: bool,
}

/// A container that is reserved in the ledger. It is restarted whenever it fails, and its resources
/// stay reserved on the node in between.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Service {
    /// The reservation in the ledger, and its workload.
    #[bilrost(1)]
    pub reservation: u32,
    #[bilrost(2)]
    pub workload: u32,
    /// The port of the node on which the container may listen.
    #[bilrost(3)]
    pub port: u32,
    /// The end of the reservation.
    #[bilrost(4)]
    pub until: WallTime,
    #[bilrost(5)]
    pub volumes: Vec<Volume>,
    /// For each of `Invocation::secrets`, the name of the secret that provides the value of this
    /// environment variable.
    #[bilrost(6)]
    pub secrets: BTreeMap<String, String>,
}

/// A directory of limited size that the containers of a reservation share on a node. It persists
/// when they exit.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct Volume {
    /// The volume's workload number in the reservation.
    #[bilrost(1)]
    pub workload: u32,
    /// Size in bytes.
    #[bilrost(2)]
    pub size: u64,
    /// Absolute path in the container.
    #[bilrost(tag(3), encoding(plainbytes))]
    pub path: Vec<u8>,
}
