//! The Unix users of programs.
//!
//! A worker that runs as root with a sandbox starts each program as the user that the masters have
//! specified, or refuses the job. Any other worker starts programs as itself, and so serves one
//! account.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::sync::LazyLock;
use std::{fs, io};

use node::users;
use rustix::process::geteuid;
use sandbox::{CLUSTER_USER_HOME, CLUSTER_USER_NAME, Credentials};
use wire::bytes_text;
use wire::owner::{JobOwner, USER_ID_COUNT, USER_ID_FIRST, UserRefusal};
use wire::path::as_path;

use crate::config::Config;
use crate::core::{JobDetails, JobUser};

/// The home directory of the worker's own user, according to the user database.
static OWN_HOME: LazyLock<Option<Vec<u8>>> = LazyLock::new(|| {
    let user = users::by_name(&users::own_name()?).ok()??;
    Some(user.home.into_bytes())
});

/// Why this worker has no user for the programs of a job.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UserError {
    #[error(
        "this worker runs the jobs of other accounts only in a sandbox, under an id of their own"
    )]
    Foreign,
    #[error("the id {id} is not one that the cluster allocates")]
    NotAllocated { id: u32 },
    #[error("this worker {}", job::user_refusal(*refusal, owner))]
    Refused {
        refusal: UserRefusal,
        owner: JobOwner,
    },
    #[error("cannot read the user database: {0}")]
    Lookup(#[from] io::Error),
}

/// The user that a program runs as.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UnixUser {
    pub(crate) ids: Credentials,
    pub(crate) name: Vec<u8>,
    pub(crate) home: Vec<u8>,
}

impl UnixUser {
    /// The home in the user database. `None` for a user that exists only in the cluster, whose
    /// entry the sandbox writes itself.
    pub(crate) fn listed_home(&self) -> Option<&Path> {
        (!self.ids.is_of_cluster).then(|| as_path(&self.home))
    }
}

/// The home of a run's user in the user database. `user` is `None` for the worker's own user.
pub(crate) fn listed_home(user: Option<&UnixUser>) -> Option<&Path> {
    match user {
        Some(user) => user.listed_home(),
        None => OWN_HOME.as_deref().map(as_path),
    }
}

/// The settings that determine which users this worker can switch to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UserRules {
    pub(crate) is_root: bool,
    has_sandbox: bool,
    allows_root: bool,
    id_first: u32,
}

impl UserRules {
    pub(crate) fn new(config: &Config, id_first: u32, has_sandbox: bool) -> Self {
        Self {
            is_root: geteuid().is_root(),
            has_sandbox,
            // Without a sandbox, the worker serves only the account that has invited it.
            allows_root: config.allow_root || !has_sandbox,
            id_first,
        }
    }

    /// The user that runs this job's programs. `None` means the worker's own user or, if the worker
    /// is root, the user that a container image specifies.
    pub(crate) fn user_of(&self, job: &JobDetails) -> Result<Option<UnixUser>, UserError> {
        let Some(id) = self.id_of(job)? else {
            return Ok(None);
        };

        match &job.user {
            JobUser::Named { name, .. } => named_user(job, name, id).map(Some),
            JobUser::Allocated(_) | JobUser::Root => allocated_user(job, id).map(Some),
        }
    }

    /// The id of the user that owns the inputs of a job.
    pub(crate) fn owner_of_inputs(&self, job: &JobDetails) -> u32 {
        let id = self.id_of(job).ok().flatten();
        id.unwrap_or_else(|| geteuid().as_raw())
    }

    /// The id of the user that `user_of` returns, determined without reading the user database.
    fn id_of(&self, job: &JobDetails) -> Result<Option<u32>, UserError> {
        let has_image = job.spec.inputs.image.is_some();
        let is_confined = has_image || self.has_sandbox && !job.spec.host.no_sandbox;
        let is_allocated = matches!(job.user, JobUser::Allocated(_));
        if job.is_foreign && (job::has_host_options(&job.spec) || !is_confined || !is_allocated) {
            return Err(UserError::Foreign);
        }
        if !self.is_root {
            return Ok(None);
        }

        match job.user {
            JobUser::Root if self.allows_root => Ok(None),
            JobUser::Root => Err(refused(job, UserRefusal::Root)),
            // Other users cannot enter the worker's directory.
            _ if !is_confined && self.has_sandbox => Err(refused(job, UserRefusal::NoSandbox)),
            _ if !is_confined => Ok(None),
            JobUser::Named { id, .. } => Ok(Some(id)),
            JobUser::Allocated(id) => match id.checked_sub(USER_ID_FIRST) {
                Some(number @ ..USER_ID_COUNT) => Ok(Some(self.id_first + number)),
                Some(_) | None => Err(UserError::NotAllocated { id }),
            },
        }
    }
}

/// A user that exists only in the cluster. Its id serves as its group too.
fn allocated_user(job: &JobDetails, id: u32) -> Result<UnixUser, UserError> {
    if users::is_in_use(id)? {
        return Err(refused(job, UserRefusal::IdInUse { id }));
    }

    let ids = Credentials {
        user: id,
        group: id,
        groups: Vec::new(),
        is_of_cluster: true,
    };
    Ok(UnixUser {
        ids,
        name: CLUSTER_USER_NAME.into(),
        home: CLUSTER_USER_HOME.into(),
    })
}

/// The user of this machine that has both the name and the id.
fn named_user(job: &JobDetails, name: &[u8], id: u32) -> Result<UnixUser, UserError> {
    let Some(user) = users::by_name(name)? else {
        return Err(refused(job, UserRefusal::Unknown));
    };
    if user.id != id {
        return Err(refused(job, UserRefusal::OtherId { found: user.id }));
    }

    let ids = Credentials {
        user: user.id,
        group: user.group,
        groups: user.groups(),
        is_of_cluster: false,
    };
    Ok(UnixUser {
        ids,
        name: user.name.into_bytes(),
        home: user.home.into_bytes(),
    })
}

fn refused(job: &JobDetails, refusal: UserRefusal) -> UserError {
    let mut owner = JobOwner::allocated(job.account, job.user.id());
    if let JobUser::Named { name, .. } = &job.user {
        owner.user_name = Some(bytes_text(name));
    }
    UserError::Refused { refusal, owner }
}

/// Changes the owner of a file, or of a directory and its contents. Does nothing if the user
/// already owns it.
///
/// The tree must be one that no program can reach yet, because its names are resolved again for
/// each file.
pub(crate) fn give(path: &Path, user: u32) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    // A file with several hard links is shared with other runs, and has its owner already.
    if metadata.uid() != user && (metadata.is_dir() || metadata.nlink() == 1) {
        lchown(path, Some(user), Some(user))?;
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            give(&entry?.path(), user)?;
        }
    }
    Ok(())
}
