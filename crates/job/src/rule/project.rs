//! The rules for the mounts, the workspace and the interpreters of a job.

use wire::bytes_text;
use wire::job::{JobMount, JobSpec, MountKind, Project, SystemPython, WORK_DIRECTORY};
use wire::limit::MOUNTS_MAX;
use wire::path::{UserPath, check_path, is_plain_absolute, is_workspace_path};
use wire::workspace::{HIDDEN_MAX, JobWorkspace};

use super::error::ProjectError;
use crate::path::{can_be_covered, is_system_software};

/// Checks the project of a job, by itself and against the job's other options.
pub(super) fn check_project(spec: &JobSpec) -> Result<(), ProjectError> {
    let project = &spec.project;
    check_mounts(project)?;
    project.workspace.iter().try_for_each(check_workspace)?;
    project
        .interpreters
        .iter()
        .try_for_each(check_interpreter)?;

    if !project.mounts.is_empty() && spec.inputs.image.is_some() {
        return Err(ProjectError::MountsInImage);
    }
    if project.project_dir.is_some() && spec.host.cwd.is_some() {
        return Err(ProjectError::TwoDirectories);
    }
    if project.workspace.is_some() && (spec.payment.is_some() || spec.redundancy.is_some()) {
        return Err(ProjectError::ForbiddenWorkspace);
    }
    Ok(())
}

fn check_mounts(project: &Project) -> Result<(), ProjectError> {
    if project.mounts.len() > MOUNTS_MAX {
        return Err(ProjectError::TooManyMounts(project.mounts.len()));
    }

    let outer = project.mounts.iter().filter(|mount| !is_in_work(mount));
    check_mount_points(outer.map(|mount| &mount.path).chain(&project.project_dir))
}

fn is_in_work(mount: &JobMount) -> bool {
    let inner = mount
        .path
        .as_bytes()
        .strip_prefix(WORK_DIRECTORY.as_bytes());
    inner.is_some_and(is_plain_absolute) && mount.kind != MountKind::ProjectDir
}

fn check_mount_points<'a>(
    mut paths: impl Iterator<Item = &'a UserPath>,
) -> Result<(), ProjectError> {
    match paths.find(|path| !can_be_covered(path)) {
        Some(path) => Err(ProjectError::MountPoint(path.to_string())),
        None => Ok(()),
    }
}

fn check_workspace(workspace: &JobWorkspace) -> Result<(), ProjectError> {
    let count = workspace.roots.len()
        + workspace.shared.len()
        + workspace.in_place.len()
        + workspace.inputs.len()
        + workspace.temporary.len();
    if count > MOUNTS_MAX {
        return Err(ProjectError::TooManyRoots(count));
    }
    if workspace.hidden.len() > HIDDEN_MAX {
        return Err(ProjectError::TooManyHidden(workspace.hidden.len()));
    }
    workspace.origin.file_systems.check()?;

    let shown = workspace.roots.iter().map(|root| &root.path);
    check_mount_points(
        shown
            .chain(&workspace.shared)
            .chain(&workspace.in_place)
            .chain(&workspace.home),
    )?;

    let real = workspace.roots.iter().map(|root| &root.real);
    let is_plain = real
        .chain(&workspace.project_dir)
        .chain(&workspace.hidden)
        .chain(&workspace.environments)
        .chain(&workspace.inputs)
        .all(|path| is_workspace_path(path.as_bytes()))
        && (workspace.subdirectory.is_empty()
            || check_path(workspace.subdirectory.as_bytes()).is_ok());
    if is_plain {
        Ok(())
    } else {
        Err(ProjectError::WorkspacePath)
    }
}

/// Validates an interpreter. A worker looks for the interpreter outside any sandbox, and reports
/// what it finds.
fn check_interpreter(python: &SystemPython) -> Result<(), ProjectError> {
    if !is_system_software(&python.path) {
        return Err(ProjectError::Interpreter(bytes_text(
            python.path.as_bytes(),
        )));
    }
    if python.version.contains('/') {
        return Err(ProjectError::PythonVersion(python.version.clone()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interpreter_cannot_name_other_files_of_the_worker() {
        let is_accepted = |path: &str, version: &str| {
            let python = SystemPython {
                path: path.into(),
                version: version.into(),
            };
            let project = Project {
                interpreters: vec![python],
                ..Project::default()
            };
            check_project(&JobSpec {
                project,
                ..JobSpec::default()
            })
            .is_ok()
        };

        assert!(is_accepted("/usr/bin/python3", "3.11"));
        assert!(is_accepted("/etc/alternatives/python3", "3.13t"));
        for path in [
            "/proc/1/root/home/bob",
            "/dev/fd/3",
            "/etc/ssl/private/k",
            "/usr/../root",
        ] {
            assert!(!is_accepted(path, "3.11"), "{path}");
        }
        assert!(!is_accepted("/usr/bin/env", "3/../../../home/bob"));
    }
}
