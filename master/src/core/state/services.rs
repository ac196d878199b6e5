//! Reserved containers. Each runs as a job that is placed on its node and restarted whenever it
//! fails.
//!
//! The status messages in this file are stored in the ledger, so they are part of the replicated
//! state. Masters that phrase them differently cannot run in one group.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ledger::{
    ActiveWorkload, Category, Name, Rejection, ReservedContainer, ResultState, WorkloadId,
};
use wire::event::LogEvent;
use wire::job::{
    Input, InputRole, JobAdditions, JobBody, JobSpec, RetryOn, RetryPolicy, Service, Volume,
};
use wire::{
    AccountId, Cause, FileId, FixedPart, Hash, JobId, JobState, NodeId, Record, SubmitJob, WallTime,
};

use super::super::entry::{RequestError, submit_of};
use super::job::{FailedRun, JobPlacement};
use super::{AppliedEntry, State};

/// The lowest port for containers. The operating system picks ephemeral ports from a higher range.
const PORT_FIRST: u32 = 31_000;
/// Delay before a container is restarted. It doubles up to `SERVICE_WAIT_MS_MAX`.
const SERVICE_WAIT_MS: u64 = 1_000;
/// Time until a running container is certain to appear in its worker's heartbeats, in microseconds.
const REPORTED_AFTER_US: u64 = 3_000_000;
/// Time after its last failure for which a container that has failed twice counts as failing, in
/// microseconds. It is longer than the pause before the container's next start.
const FAILING_US: u64 = 15_000_000;
const GIB: u64 = 1 << 30;

/// The liveness information that the leader has from heartbeats at the start of a block.
pub(super) struct Liveness<'a> {
    /// The rented nodes that are up.
    pub nodes: &'a [NodeId],
    /// The jobs of the running containers.
    pub jobs: &'a BTreeSet<JobId>,
}

/// Why a container cannot start.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("{}", .0.message)]
    Ledger(Rejection),
    #[error("the cluster has no image '{name}': zg task add {name}")]
    NoImage { name: String },
    #[error("'{customer}' is no longer an account of the cluster, so it has no secrets")]
    NoSecrets { customer: Name },
    #[error(transparent)]
    Job(#[from] RequestError),
}

impl State {
    /// Starts and stops the containers of reservations, and reports the result of each workload.
    pub(super) fn serve_reservations(
        &mut self,
        liveness: Option<&Liveness<'_>>,
        applied: &mut AppliedEntry<'_>,
    ) {
        let Some(ledger) = &self.ledger else { return };
        for workload in ledger.active_workloads().collect::<Vec<ActiveWorkload>>() {
            let is_running = liveness.map(|liveness| liveness.jobs.contains(&JobId(workload.job)));
            let report = match (workload.category, workload.is_ending) {
                (Category::Container, true) => self.end_service(workload, is_running, applied),
                (Category::Container, false) => self.keep_service(workload, liveness, applied),
                (_, true) => Some((ResultState::Deleted, String::new(), String::new())),
                (Category::Kubernetes, false) => Some((
                    ResultState::Error,
                    "nodes cannot run Kubernetes".into(),
                    String::new(),
                )),
                (Category::Volume, false) => Some((
                    ResultState::Ok,
                    "created for its containers".into(),
                    String::new(),
                )),
                (Category::Network | Category::Zdb, false) => Some((
                    ResultState::Ok,
                    "recorded".into(),
                    r#"{"simulated":true}"#.into(),
                )),
            };
            let Some((state, message, data)) = report else {
                continue;
            };

            let stamp = self.stamp.0;
            let ledger = self.ledger.as_mut().expect("it was there above");
            let reported = ledger.report_workload(workload.id, state, &message, &data, stamp);
            applied.journal.extend(reported.record);
        }
    }

    /// Starts a container if it has no job yet, and returns its status.
    fn keep_service(
        &mut self,
        workload: ActiveWorkload,
        liveness: Option<&Liveness<'_>>,
        applied: &mut AppliedEntry<'_>,
    ) -> Option<(ResultState, String, String)> {
        let failed = |why: String| Some((ResultState::Error, why, String::new()));
        let id = JobId(workload.job);
        if self.is_forgotten(id) {
            return Some((
                ResultState::Ok,
                "its program has ended".into(),
                String::new(),
            ));
        }
        if self.graphs.contains_key(&id) {
            return failed(format!("the uuid {id} belongs to a graph"));
        }

        let Some(job) = self.jobs.get(&id) else {
            return match self.start_service(workload, applied) {
                Ok(()) => None,
                Err(why) => failed(why.to_string()),
            };
        };

        if !job.is_live() {
            let is_success = job.counts().job_state() == JobState::Finished;
            let state = if is_success {
                ResultState::Ok
            } else {
                ResultState::Error
            };
            return Some((
                state,
                format!("its program has ended: see zg job info {}", job.number),
                String::new(),
            ));
        }

        let number = job.number;
        let port = job.settings.port?;
        let liveness = liveness?;
        let node = *job.placement.as_ref()?.nodes.first()?;
        let host = self.host_of(node);
        let data = format!(r#"{{"endpoint":"{host}:{port}","job":{number}}}"#);

        let failure = job.last_failure.filter(|last| {
            self.stamp.0 < last.recorded_at.0 + FAILING_US && job.tries.of(0).failures() > 1
        });
        let (state, message) = match failure {
            _ if !liveness.nodes.contains(&node) => (ResultState::Error, "its node is down".into()),
            Some(FailedRun { result, .. }) => {
                let how = match (result.cause, result.exit_code) {
                    (Cause::Exit, Some(code)) => format!("exit code {code}"),
                    (cause, _) => format!("the cause '{cause}'"),
                };
                (
                    ResultState::Error,
                    format!("it keeps failing with {how}: see zg job logs {number}"),
                )
            }
            None if liveness.jobs.contains(&id) => {
                (ResultState::Ok, format!("reachable at {host}:{port}"))
            }
            None => return None,
        };
        Some((state, message, data))
    }

    fn start_service(
        &mut self,
        workload: ActiveWorkload,
        applied: &mut AppliedEntry<'_>,
    ) -> Result<(), StartError> {
        let ledger = self.ledger.as_ref().expect("the workload is in it");
        let container = ledger
            .reserved_container(workload.id)
            .map_err(StartError::Ledger)?;
        let stored = container
            .image
            .strip_prefix("file:")
            .and_then(|id| id.parse::<FileId>().ok());
        let stored = stored
            .and_then(|id| self.files.get(id))
            .map(|file| (file.hash, file.length));
        let image = stored.or_else(|| {
            ledger
                .stored_image(&container.image)
                .map(|(hash, size)| (Hash(hash), size))
        });
        let image = image.filter(|(hash, _)| self.files.get(FileId::of(*hash)).is_some());
        let name = &container.image;
        let (hash, length) = image.ok_or_else(|| StartError::NoImage { name: name.clone() })?;

        let node = NodeId(container.node);
        let owner = self
            .directory
            .of_ledger(container.customer)
            .unwrap_or(AccountId::First);
        let is_owners = self.owner_of_secrets(container.customer) == Some(owner);
        if !container.secrets.is_empty() && !is_owners {
            return Err(StartError::NoSecrets {
                customer: container.customer,
            });
        }

        let frame = frame_of(workload, &container, hash, length, self.free_port(node));
        let submit = submit_of(&frame)?;
        let number = self.add_job(&submit, owner);
        let job = self.jobs.get_mut(&submit.job).expect("it was just added");
        job.placement = Some(JobPlacement::on(node));
        if !is_owners {
            self.keep_unmapped(submit.job);
        }

        let owner = self.owner_of(&self.jobs[&submit.job]);
        let accepted = Cow::Owned(frame.clone());
        applied.events.push(LogEvent::JobAccepted {
            number,
            owner,
            frame: accepted,
        });
        self.report_placement(submit.job, applied);
        Ok(())
    }

    /// A port that no other container uses on the node's host.
    fn free_port(&self, node: NodeId) -> u32 {
        let host = self.host_of(node);
        let is_there = |job: &&super::AcceptedJob| {
            job.placement
                .iter()
                .flat_map(|placement| &placement.nodes)
                .any(|other| self.host_of(*other) == host)
        };
        let taken: BTreeSet<u32> = self
            .services()
            .filter(is_there)
            .filter_map(|job| job.settings.port)
            .collect();
        (PORT_FIRST..)
            .find(|port| !taken.contains(port))
            .expect("there are more ports than containers")
    }

    /// The address of a node's machine, or the node's name if it has announced none.
    fn host_of(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |node| {
            if node.offer.host.is_empty() {
                &node.name
            } else {
                &node.offer.host
            }
        })
    }

    /// Stops a container. Its resources are free once its node no longer runs it.
    fn end_service(
        &mut self,
        workload: ActiveWorkload,
        is_running: Option<bool>,
        applied: &mut AppliedEntry<'_>,
    ) -> Option<(ResultState, String, String)> {
        let id = JobId(workload.job);
        if self.jobs_live.contains(&id) {
            self.cancel_whole(id, applied);
            return None;
        }

        // A container that has just started does not appear in heartbeats yet.
        let ended_at = self
            .jobs
            .get(&id)
            .and_then(|job| job.finished_at)
            .unwrap_or_default()
            .0;
        let is_known = self.stamp.0 >= ended_at.saturating_add(REPORTED_AFTER_US);
        (is_running == Some(false) && is_known)
            .then(|| (ResultState::Deleted, String::new(), String::new()))
    }

    /// The jobs of reserved containers that have not ended.
    pub fn services(&self) -> impl Iterator<Item = &super::AcceptedJob> {
        self.jobs_live
            .iter()
            .map(|job| &self.jobs[job])
            .filter(|job| job.settings.port.is_some())
    }
}

/// The `submit_job` message of a container.
fn frame_of(
    workload: ActiveWorkload,
    container: &ReservedContainer,
    hash: Hash,
    length: u64,
    port: u32,
) -> Vec<u8> {
    let service = service_of(workload.id, container, port);
    let spec = spec_of(&service, container, hash, length);

    let additions = JobAdditions {
        redundant_run: None,
        service: Some(service),
    }
    .to_record();
    let body = JobBody {
        program: b"",
        inputs: &[FileId::of(hash)],
        spec: &spec.to_record(),
        additions: &additions,
    }
    .to_bytes();

    let fixed = SubmitJob {
        job_uuid: JobId(workload.job),
        num_input_files: 1,
        chunk_count: 1,
        ..SubmitJob::DEFAULT
    };
    fixed.frame(NodeId::NIL, &body)
}

fn service_of(id: WorkloadId, container: &ReservedContainer, port: u32) -> Service {
    let volumes = container.volumes.iter().map(|volume| Volume {
        workload: volume.id.number,
        size: volume.size.saturating_mul(GIB),
        path: volume.path.clone().into_bytes(),
    });
    Service {
        reservation: id.reservation,
        workload: id.number,
        port,
        until: WallTime(container.until_us),
        volumes: volumes.collect(),
        secrets: container.secrets.iter().cloned().collect(),
    }
}

/// The spec of a container whose image has this hash and length.
fn spec_of(service: &Service, container: &ReservedContainer, hash: Hash, length: u64) -> JobSpec {
    let mut spec = JobSpec::of_command(container.command.iter().map(job::escape_placeholders));
    spec.name = format!("reservation {}-{}", service.reservation, service.workload).into_bytes();
    spec.command.environment = container
        .environment
        .iter()
        .cloned()
        .map(|(name, value)| (name.into_bytes(), value.into_bytes()))
        .collect();
    spec.command.secrets = service.secrets.keys().cloned().collect();

    spec.inputs.files.push(Input {
        hash,
        file_length: length,
        path: InputRole::Image.path(),
        ..Input::default()
    });
    spec.inputs.image = Some(0);

    spec.limits.cpus_milli = container.cpus.saturating_mul(1_000);
    spec.limits.memory = Some(container.memory << 20).filter(|bytes| *bytes > 0);
    spec.start.priority = i32::MAX;
    spec.retry = RetryPolicy {
        count: u32::MAX,
        on: RetryOn {
            causes: Cause::ALL.iter().copied().collect(),
            exit_codes: None,
        },
        wait_ms: SERVICE_WAIT_MS,
        crash_limit: u32::MAX,
        max_fails: None,
    };
    spec
}
