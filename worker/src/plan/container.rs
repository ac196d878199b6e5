//! The container of a run with an image: its user, and what it mounts.
//!
//! Each run sees its image through an overlay: its changes go to the slot's directory
//! (`slot/<n>/container/upper`), and the image itself stays unchanged.

use std::path::{Path, PathBuf};

use image::{Image, User};
use sandbox::{CLUSTER_USER_HOME, CONTAINER_GROUPS, Credentials, GROUPS, SLOT, USER_FILES};
use wire::job::WORK_DIRECTORY;
use wire::path::as_path;

use super::error::PlanError;
use super::mounts::Mounts;
use super::planner::Planner;
use crate::host::container_runtime::ContainerRuntime;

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
    pub(crate) user: User,
    pub(crate) mounts: Vec<ContainerMount>,
    /// The files of the machine that are written for the container, with their contents.
    pub(crate) files: Vec<(PathBuf, String)>,
    /// The directories of the machine that `user` must own.
    pub(crate) owned: Vec<PathBuf>,
}

/// A file or directory of the machine that a container sees at `path`.
#[derive(Debug)]
pub(crate) struct ContainerMount {
    pub(crate) source: PathBuf,
    pub(crate) path: PathBuf,
    pub(crate) is_writable: bool,
}

impl ContainerPlan {
    pub(super) fn new(
        planner: &Planner<'_>,
        runtime: &ContainerRuntime,
        root: &Path,
        image: &Image,
        ids: &Credentials,
        mounts: &Mounts,
    ) -> Result<Self, PlanError> {
        let Planner { chunk, slot, .. } = planner;
        let mut plan = Self {
            runtime: runtime.clone(),
            name: format!("{}.{}.{}", chunk.job.number, chunk.chunk, chunk.attempt),
            root: root.to_owned(),
            user: User {
                uid: ids.user,
                gid: ids.group,
                groups: ids.groups.clone(),
                home: image.user.home.clone(),
            },
            mounts: Vec::new(),
            files: Vec::new(),
            owned: OWN.iter().map(|name| slot.path.join(name)).collect(),
        };

        plan.add_slot(mounts, slot.path);
        plan.add_volumes(planner);
        if let Some(user) = &chunk.user {
            plan.add_user_files(image, ids, &user.name, slot.path);
        }

        let has_patterns = !planner.spec.outputs.patterns.is_empty();
        match runtime {
            // A Docker Engine mounts its own cgroup.
            ContainerRuntime::Crun(_) => {
                plan.mount_read_only(slot.path.join(CONTAINER).join(CONTAINER_GROUPS), GROUPS);
            }
            ContainerRuntime::Docker(_) if has_patterns && !planner.directory.starts_with(SLOT) => {
                let directory = planner.directory.display().to_string();
                return Err(PlanError::OutputsInEngine { directory });
            }
            ContainerRuntime::Docker(_) => {}
        }
        Ok(plan)
    }

    /// Mounts `/zg`, the directories in it, and `/tmp`.
    fn add_slot(&mut self, mounts: &Mounts, slot: &Path) {
        let overlay = mounts.machine_overlay.clone();
        let zg = overlay.unwrap_or_else(|| slot.join("zg"));
        self.mount_writable(zg.clone(), SLOT);
        if mounts.is_read_only {
            self.mount_read_only(zg.join("work"), WORK_DIRECTORY);
        }

        // An engine that cannot see the overlay would silently use its empty mount point. This path
        // is missing there, so the engine fails instead.
        self.mount_writable(zg.join("tmp"), "/tmp");

        if let Some(inputs) = &mounts.inputs {
            self.mount_read_only(inputs.join(&mounts.project_place), "/zg/in");
        }
        if let Some(directory) = &mounts.program_directory {
            self.mount_read_only(directory.clone(), "/zg/bin");
        }
    }

    /// Mounts the volumes of a reserved container.
    fn add_volumes(&mut self, planner: &Planner<'_>) {
        let services = planner.chunk.job.additions.service.iter();
        let volumes = services.flat_map(|service| &service.volumes);
        for (volume, source) in volumes.zip(&planner.staged.volumes) {
            self.mount_writable(source.clone(), as_path(&volume.path));
            self.owned.push(source.clone());
        }
    }

    /// Shows the image's user database with an entry for the run's user.
    fn add_user_files(&mut self, image: &Image, ids: &Credentials, name: &[u8], slot: &Path) {
        let contents = ids.added_to(
            image.user_files.each_ref().map(String::as_str),
            &String::from_utf8_lossy(name),
            CLUSTER_USER_HOME,
        );

        for (path, content) in USER_FILES.into_iter().zip(contents) {
            let source = slot.join(Path::new(path).file_name().expect("it has a name"));
            self.mount_read_only(source.clone(), path);
            self.files.push((source, content));
        }
    }

    fn mount_writable(&mut self, source: PathBuf, path: impl Into<PathBuf>) {
        self.mounts.push(ContainerMount {
            source,
            path: path.into(),
            is_writable: true,
        });
    }

    fn mount_read_only(&mut self, source: PathBuf, path: &str) {
        self.mounts.push(ContainerMount {
            source,
            path: path.into(),
            is_writable: false,
        });
    }
}

/// The user that an image specifies.
pub(super) fn credentials_of(image: &Image) -> Credentials {
    Credentials {
        user: image.user.uid,
        group: image.user.gid,
        groups: image.user.groups.clone(),
        is_of_cluster: false,
    }
}
