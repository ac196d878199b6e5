//! The container of a run with an image: its user, and what it mounts.
//!
//! Each run sees its image through an overlay: its changes go to the slot's directory
//! (`slot/<n>/container/upper`), and the image itself stays unchanged.

use std::path::{Path, PathBuf};

use image::{Image, User};
use sandbox::{
    CLUSTER_USER_HOME, CONTAINER_GROUPS, Credentials, GROUPS, Mount, SLOT, Source, StartProgram,
    USER_FILES,
};
use wire::job::WORK_DIRECTORY;
use wire::path::as_path;

use super::error::PlanError;
use super::job::LiveFiles;
use super::planner::Planner;
use crate::host::container_runtime::ContainerRuntime;
use crate::host::user::UnixUser;

/// Directory of a slot that holds the container of its run.
pub(crate) const CONTAINER: &str = "container";

/// Directories of a slot that belong to the user of its container.
const OWN: [&str; 4] = ["zg", "zg/out", "zg/work", "zg/tmp"];

#[derive(Debug)]
pub(crate) struct ContainerPlan {
    pub(crate) runtime: ContainerRuntime,
    /// The host name. The client displays it as `container_id` in a chunk's details.
    pub(crate) name: String,
    /// The directory of the unpacked image.
    pub(crate) root: PathBuf,
    /// The directory of the machine that the container sees as `/zg`.
    zg: PathBuf,
    pub(crate) user: User,
    /// The files of the machine that are written for the container, with their contents.
    pub(crate) files: Vec<(PathBuf, String)>,
    /// The directories of the machine that `user` must own.
    pub(crate) owned: Vec<PathBuf>,
}

impl ContainerPlan {
    /// Also adds the container's user and mounts to `start`.
    pub(super) fn new(
        planner: &Planner<'_>,
        runtime: &ContainerRuntime,
        root: &Path,
        image: &Image,
        start: &mut StartProgram,
    ) -> Result<Self, PlanError> {
        let Planner { chunk, slot, .. } = planner;
        // The container runs as the user of the job's account. Only operators' containers run as the
        // user that the image specifies.
        let ids = start.user.get_or_insert_with(|| credentials_of(image));
        let overlay = planner.job_plan.machine_overlay(slot.path);
        let mut plan = Self {
            runtime: runtime.clone(),
            name: format!("{}.{}.{}", chunk.job.number, chunk.chunk, chunk.attempt),
            root: root.to_owned(),
            zg: overlay.unwrap_or_else(|| slot.path.join("zg")),
            user: User {
                uid: ids.user,
                gid: ids.group,
                groups: ids.groups.clone(),
                home: image.user.home.clone(),
            },
            files: Vec::new(),
            owned: OWN.iter().map(|name| slot.path.join(name)).collect(),
        };

        let mounts = &mut start.files.mounts;
        mounts.splice(..0, slot_mounts(planner));
        plan.add_volumes(planner, mounts);
        if let Some(user) = &chunk.user {
            plan.add_user_files(image, user, slot.path, mounts);
        }

        let has_patterns = !planner.spec.outputs.patterns.is_empty();
        match runtime {
            // A Docker Engine mounts its own cgroup.
            ContainerRuntime::Crun(_) => {
                let groups = slot.path.join(CONTAINER).join(CONTAINER_GROUPS);
                mounts.push(Mount::new(GROUPS, Source::Worker, groups).read_only());
            }
            ContainerRuntime::Docker(_) if has_patterns && !planner.directory.starts_with(SLOT) => {
                let directory = planner.directory.display().to_string();
                return Err(PlanError::OutputsInEngine { directory });
            }
            ContainerRuntime::Docker(_) => {}
        }
        Ok(plan)
    }

    /// The path on the machine that a runtime mounts.
    pub(crate) fn source_of(&self, mount: &Mount) -> PathBuf {
        let top = match &mount.source {
            Source::Slot => &self.zg,
            Source::Inputs(directory) => directory,
            Source::Worker => return mount.path.clone(),
            Source::Host | Source::OptionalHost | Source::HostInput => {
                unreachable!("only the table of a sandbox has paths that a job has named")
            }
        };
        top.iter().chain(&mount.path).collect()
    }

    /// Mounts the volumes of a reserved container.
    fn add_volumes(&mut self, planner: &Planner<'_>, mounts: &mut Vec<Mount>) {
        let services = planner.chunk.job.additions.service.iter();
        let volumes = services.flat_map(|service| &service.volumes);
        for (volume, source) in volumes.zip(&planner.staged.volumes) {
            mounts.push(Mount::new(as_path(&volume.path), Source::Worker, source));
            self.owned.push(source.clone());
        }
    }

    /// Shows the image's user database with an entry for the run's user.
    fn add_user_files(
        &mut self,
        image: &Image,
        user: &UnixUser,
        slot: &Path,
        mounts: &mut Vec<Mount>,
    ) {
        let contents = user.ids.added_to(
            image.user_files.each_ref().map(String::as_str),
            &String::from_utf8_lossy(&user.name),
            CLUSTER_USER_HOME,
        );

        for (path, content) in USER_FILES.into_iter().zip(contents) {
            let source = slot.join(Path::new(path).file_name().expect("it has a name"));
            mounts.push(Mount::new(path, Source::Worker, &source).read_only());
            self.files.push((source, content));
        }
    }
}

/// The mounts that a sandbox has from its start.
fn slot_mounts(planner: &Planner<'_>) -> Vec<Mount> {
    let mut mounts = vec![Mount::new(SLOT, Source::Slot, "")];
    if planner.job_plan.live_files == LiveFiles::ReadOnlyCopy {
        mounts.push(Mount::new(WORK_DIRECTORY, Source::Slot, "work").read_only());
    }
    // An engine that cannot see the overlay would silently use its empty mount point. This path is
    // missing there, so the engine fails instead.
    mounts.push(Mount::new("/tmp", Source::Slot, "tmp"));
    mounts
}

/// The user that an image specifies.
fn credentials_of(image: &Image) -> Credentials {
    Credentials {
        user: image.user.uid,
        group: image.user.gid,
        groups: image.user.groups.clone(),
        is_of_cluster: false,
    }
}
