//! The clusters known to a user, and the one that commands use by default.
//!
//! `~/.config/ziggurat/clusters/NAME` is a cluster directory, or a symlink to one. The symlink
//! `current` points to the selected cluster.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use super::dev_notes::running_dev;

/// The name that stands for the running `zg dev`.
pub const DEV: &str = "dev";

pub struct KnownClusters {
    home: PathBuf,
}

impl KnownClusters {
    /// Returns the current user's clusters, or `None` if `HOME` is not set.
    pub fn of_user() -> Option<Self> {
        std::env::var_os("HOME").map(|home| Self {
            home: PathBuf::from(home).join(".config/ziggurat"),
        })
    }

    /// The directory with all of the user's settings.
    pub fn directory(&self) -> &Path {
        &self.home
    }

    /// The path of the cluster with this name. It need not exist.
    pub fn path_of(&self, name: &str) -> PathBuf {
        self.home.join("clusters").join(name)
    }

    /// The directory of the cluster with this name.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        match name {
            DEV => running_dev(),
            _ => Some(self.path_of(name))
                .filter(|dir| !name.contains('/') && dir.join("cluster.toml").exists()),
        }
    }

    /// The names of the clusters, in order.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.home.join("clusters"))
            .into_iter()
            .flatten()
            .flatten();
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect();
        names.retain(|name| self.path_of(name).join("cluster.toml").exists());
        names.sort();
        names
    }

    /// Returns `wanted`, with a number appended if a cluster already has that name.
    pub fn free_name(&self, wanted: &str) -> String {
        let mut names = [wanted.to_owned()]
            .into_iter()
            .chain((2..).map(|number| format!("{wanted}-{number}")));
        names
            .find(|name| name != DEV && self.find(name).is_none())
            .expect("there are enough numbers")
    }

    /// The directory of the selected cluster, even if it is missing: commands must not fall back to
    /// another cluster.
    pub fn chosen(&self) -> Option<PathBuf> {
        fs::read_link(self.home.join("current"))
            .ok()
            .map(|target| self.home.join(target))
    }

    /// Chooses the cluster that commands use.
    pub fn choose(&self, name: &str) -> io::Result<()> {
        let current = self.home.join("current");
        if name == DEV {
            remove_symlink(&current)
        } else {
            replace_symlink(&current, &Path::new("clusters").join(name))
        }
    }

    /// Clears the selection if that cluster no longer exists, and removes the directories that
    /// become empty.
    pub fn tidy(&self) -> io::Result<()> {
        if self.chosen().is_some_and(|dir| !dir.exists()) {
            self.choose(DEV)?;
        }
        let _ = fs::remove_dir(self.home.join("clusters"));
        let _ = fs::remove_dir(&self.home);
        Ok(())
    }

    /// Adds a symlink to a cluster directory, unless the cluster is already known. Returns its
    /// name, which is `wanted` if that name is free.
    pub fn add(&self, wanted: &str, dir: &Path) -> io::Result<String> {
        let dir = dir.canonicalize()?;
        let is_same = |name: &String| {
            self.path_of(name)
                .canonicalize()
                .is_ok_and(|known| known == dir)
        };
        if let Some(name) = self.names().into_iter().find(is_same) {
            return Ok(name);
        }
        let name = self.free_name(wanted);
        replace_symlink(&self.path_of(&name), &dir).map(|()| name)
    }
}

fn remove_symlink(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| {
        if error.kind() == ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}

fn replace_symlink(path: &Path, target: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path.parent().expect("it is below the home directory"))?;
    let fresh = path.with_added_extension(format!("{}.new", std::process::id()));
    remove_symlink(&fresh)?;
    symlink(target, &fresh)?;
    fs::rename(fresh, path)
}
