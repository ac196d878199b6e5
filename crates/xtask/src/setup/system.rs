//! Operating system packages. They are installed automatically if the user is root and apt is
//! available.

use std::fmt;

use crate::{Result, command, is_root, output, output_of};

#[derive(Clone, Copy)]
pub(crate) struct Software {
    name: &'static str,
    /// A shell command that succeeds if it is installed; `None` = `name` is a program.
    probe: Option<&'static str>,
    debian_package: &'static str,
}

/// A program in `PATH`, or in the administrators' directories.
pub(crate) const fn program(name: &'static str, debian_package: &'static str) -> Software {
    Software {
        name,
        probe: None,
        debian_package,
    }
}

/// Software that is installed if the shell command `probe` succeeds.
pub(crate) const fn shown_by(
    name: &'static str,
    probe: &'static str,
    debian_package: &'static str,
) -> Software {
    Software {
        name,
        probe: Some(probe),
        debian_package,
    }
}

impl Software {
    pub(crate) fn is_present(&self) -> bool {
        let find = format!("PATH=$PATH:/usr/sbin:/sbin; command -v {}", self.name);
        output("sh", &["-c", self.probe.unwrap_or(&find)]).is_ok()
    }
}

impl fmt::Display for Software {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}, which Debian and Ubuntu have in {}",
            self.name, self.debian_package
        )
    }
}

/// Installs what is missing, or fails and names it.
pub(crate) fn require(software: &[Software]) -> Result {
    install_if_possible(software);

    let lines: String = missing(software).map(|it| format!("\n  {it}")).collect();
    if lines.is_empty() {
        Ok(())
    } else {
        Err(format!("install this software, and try again:{lines}"))
    }
}

/// Installs what is missing, if this user can.
pub(crate) fn install_if_possible(software: &[Software]) {
    let packages: Vec<&str> = missing(software).map(|it| it.debian_package).collect();
    if packages.is_empty() || is_root() != Ok(true) || !program("apt-get", "apt").is_present() {
        return;
    }

    eprintln!("installing {}", packages.join(" "));
    let install = ["install", "--yes", "--no-install-recommends"];
    for arguments in [vec!["update"], [&install, &packages[..]].concat()] {
        let mut apt_get = command("apt-get", &arguments);
        if let Err(error) = output_of(apt_get.env("DEBIAN_FRONTEND", "noninteractive")) {
            eprintln!("warning: {error}");
        }
    }
}

fn missing(software: &[Software]) -> impl Iterator<Item = &Software> {
    software.iter().filter(|it| !it.is_present())
}
