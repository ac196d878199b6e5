//! Pinned tools, which are installed below the target directory at their first use.

use super::system::{Software, require, shown_by};
use crate::{Result, command, execute, output, read, shell, target, write};

/// The simulated machines of the tests hide all home directories, so a Python that is installed in
/// one would not run.
pub(crate) const PYTHON: Software = shown_by(
    "/usr/bin/python3 (3.10 or later) with venv",
    "/usr/bin/python3 -c 'import ensurepip, sys; assert sys.version_info >= (3, 10)'",
    "python3-venv",
);

pub(crate) const NEXTEST: CargoTool = CargoTool {
    name: "cargo-nextest",
    version: "0.9.143",
};
pub(crate) const CARGO_DENY: CargoTool = CargoTool {
    name: "cargo-deny",
    version: "0.19.0",
};

pub(crate) const PYTEST: Venv = Venv {
    name: "pytest",
    requirements: &["tests/requirements.txt"],
};
pub(crate) const PYTEST_FOR_CI: Venv = Venv {
    name: "pytest-ci",
    requirements: &["tests/requirements.txt", "tests/requirements-ci.txt"],
};
pub(crate) const MYPY: Venv = Venv {
    name: "mypy",
    requirements: &["crates/xtask/src/lint/requirements.txt"],
};

pub(crate) const JAVASCRIPT_TOOLS: NpmProject = NpmProject {
    name: "javascript",
    source: "crates/xtask/src/lint/javascript",
};

/// A program that `cargo install` can build.
pub(crate) struct CargoTool {
    name: &'static str,
    version: &'static str,
}

impl CargoTool {
    /// Returns the program. It is installed unless `PATH` has this version.
    pub(crate) fn program(&self) -> Result<String> {
        let Self { name, version } = *self;
        let prefix = format!("{}/{name}-{version}", target()?.display());
        let installed = format!("{prefix}/bin/{name}");

        for program in [&installed, name] {
            let printed = output(program, &["--version"]).unwrap_or_default();
            if printed.split_whitespace().nth(1) == Some(version) {
                return Ok(program.to_owned());
            }
        }

        // conda-forge has it prebuilt, which saves minutes.
        eprintln!("installing {name} {version}");
        let package = format!("{name}={version}");
        let create = ["create", "-y", "-c", "conda-forge", "-p", &prefix, &package];
        if output("micromamba", &create).is_err() {
            let install = ["install", "--locked", "--debug", "--root", &prefix];
            let mut install = command("cargo", &install);
            install.env("CARGO_PROFILE_DEV_DEBUG", "false");
            execute(install.arg(format!("{name}@{version}")))?;
        }
        Ok(installed)
    }
}

/// A virtual environment of Python.
pub(crate) struct Venv {
    /// Its directory in the target directory.
    pub name: &'static str,
    /// The files that pin its packages, with all their dependencies.
    pub requirements: &'static [&'static str],
}

impl Venv {
    /// Returns the path of its Python. The environment is created unless it is current.
    pub(crate) fn python(&self) -> Result<String> {
        let directory = target()?.join(self.name);
        let python = directory.join("bin/python").to_string_lossy().into_owned();

        let wanted: String = self.requirements.iter().map(read).collect::<Result<_>>()?;
        let installed = directory.join("requirements.txt");
        if read(&installed).is_ok_and(|text| text == wanted) {
            return Ok(python);
        }

        require(&[PYTHON])?;
        execute(command("/usr/bin/python3", &["-m", "venv", "--clear"]).arg(&directory))?;
        let mut pip = command(&python, &["-m", "pip", "install", "--quiet", "--no-deps"]);
        pip.arg("--disable-pip-version-check");
        for file in self.requirements {
            pip.args(["--requirement", file]);
        }
        execute(&mut pip)?;

        write(installed, wanted)?;
        Ok(python)
    }
}

/// A directory with a `package-lock.json`, and the settings of its packages.
pub(crate) struct NpmProject {
    /// Its directory in the target directory.
    name: &'static str,
    /// Its directory in the repository.
    source: &'static str,
}

impl NpmProject {
    /// Returns the path of a copy that has its `node_modules`. They are installed unless they are
    /// current.
    pub(crate) fn directory(&self) -> Result<String> {
        // Debian's Node.js is too old, so it is not installed from there.
        output("npm", &["--version"]).map_err(|_| "install Node.js 26 or later, with npm")?;

        let directory = format!("{}/{}", target()?.display(), self.name);
        let install = r#"mkdir -p "$2"; cp "$1"/* "$2"; cd "$2"
            cmp -s package-lock.json node_modules/installed.json && exit
            npm ci --engine-strict --ignore-scripts --no-audit --no-fund
            cp package-lock.json node_modules/installed.json"#;
        shell(install, &[self.source, &directory])?;
        Ok(directory)
    }
}
