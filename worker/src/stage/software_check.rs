//! Checks that this machine can run the software that a job brings along. Otherwise a program might
//! start, and silently use other software.

use std::path::Path;

use job::is_system_software;
use wire::job::{JobSpec, SystemPython};

use crate::plan::job::JobPlan;

/// Why this machine cannot run the software of a job.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Unfit {
    #[error("its software is built for {needed}, but this worker has {own} processors")]
    Architecture { needed: String, own: &'static str },
    #[error(
        "its venv needs Python {needed}, but {found}. Use an environment with its own Python, such as conda's"
    )]
    Python { needed: String, found: String },
    #[error("this worker cannot mount your files. To run in a copy of the project, add --copy")]
    NoMount,
}

/// Checks that this machine can run the job. The error gives the reason if it cannot.
pub(super) fn check(spec: &JobSpec, plan: &JobPlan) -> Result<(), Unfit> {
    let project = &spec.project;
    if plan.lacks_mount {
        return Err(Unfit::NoMount);
    }

    let own = std::env::consts::ARCH;
    if let Some(other) = project
        .architecture
        .as_ref()
        .filter(|architecture| *architecture != own)
    {
        return Err(Unfit::Architecture {
            needed: other.clone(),
            own,
        });
    }
    project.interpreters.iter().try_for_each(check_python)
}

fn check_python(python: &SystemPython) -> Result<(), Unfit> {
    let path = &python.path;
    let needed = &python.version;
    let found = match path.canonicalize() {
        Ok(real) if has_version(&real, needed) => return Ok(()),
        Ok(real) if is_system_software(&real) => {
            format!("{} is {} on this worker", path.display(), real.display())
        }
        // A symlink may point to files that must not be revealed to the job.
        Ok(_) | Err(_) => format!("this worker has no {} of that version", path.display()),
    };
    Err(Unfit::Python {
        needed: needed.clone(),
        found,
    })
}

/// True if the interpreter's name contains this version or, if the name has no version, its
/// library's name does.
fn has_version(real: &Path, version: &str) -> bool {
    let name = real.file_name().unwrap_or_default().to_string_lossy();
    let versioned = format!("python{version}");
    if name.contains('.') {
        return name
            .strip_prefix(&versioned)
            .is_some_and(|rest| !rest.starts_with(|it: char| it.is_ascii_digit()));
    }
    let prefix = real.ancestors().nth(2).unwrap_or(real);
    ["lib", "lib64"]
        .iter()
        .any(|library| prefix.join(library).join(&versioned).is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_minor_version_of_python_does_not_fit() {
        let has = |name: &str| has_version(&Path::new("/nowhere/bin").join(name), "3.1");
        assert!(
            has("python3.1")
                && has("python3.1t")
                && !has("python3.11")
                && !has("python3.2")
                && !has("python3")
        );
    }

    #[test]
    fn another_processor_does_not_fit() {
        let mut spec = JobSpec::default();
        spec.project.architecture = Some("m68k".into());
        let checked = check(&spec, &JobPlan::default());
        assert!(checked.is_err_and(|why| why.to_string().contains("built for m68k")));
    }
}
