//! Plans what a worker gets that cannot mount the view, and finds what it would lack.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use client::escape::quoted;
use wire::job::{MountKind, without_dots};

use super::WorkspacePlanner;
use crate::project::{listed, mount, walked_paths};
use crate::workspace::places::lift;
use crate::workspace::scan::EntryId;

/// Maximum number of the paths outside the folder that a worker copies one by one.
const COPIED_MAX: usize = 64;

impl WorkspacePlanner<'_> {
    /// Notes that a worker which cannot mount needs this entry, also at the typed path.
    pub(super) fn copy(&mut self, id: EntryId, typed: &Path) {
        for path in [self.scan[id].path.clone(), without_dots(typed)] {
            let is_environment =
                path == self.scan[id].path && self.scan.policy.is_environment(&path);
            let is_in_project_dir =
                path.starts_with(self.project_dir) && self.can_cover(self.project_dir);
            if (!is_in_project_dir || is_environment)
                && self.can_cover(&path)
                && !self.wanted.is_above_user(&path)
            {
                self.copied.insert(path);
            }
        }
    }

    pub(super) fn left_names(&self) -> String {
        listed(
            self.left
                .iter()
                .map(|id| self.files.here.shown(&self.scan[*id].path)),
        )
    }

    /// `left_names`, with the cure for a path that no `.zgignore` of the project reaches.
    pub(super) fn left_text(&self) -> String {
        let mut paths = self.left.iter().map(|id| &self.scan[*id].path);
        let is_outside =
            |path: &&PathBuf| self.wanted.project.iter().all(|it| !path.starts_with(it));

        let mut text = self.left_names();
        if let Some(path) = paths.find(is_outside) {
            text += &format!(
                ". The command or its scripts name this path; to run without it: zg allow --hide {}",
                quoted(path)
            );
        }
        text
    }

    /// Keeps the job from workers that cannot mount if they might miss files without noticing:
    /// those that `find` or `du` is pointed at, and any in an image.
    pub(super) fn leave_unwatched(&mut self) {
        if self.request.image.is_some() {
            self.left.extend(&self.left_objects);
        }
        if self.request.no_sandbox {
            return;
        }

        // `cd ~` or `echo $HOME` must not need all of the home.
        let files = self.files;
        let named = files.command.named.iter();
        let named = named.filter(|it| it.is_dir() && !self.wanted.is_above_user(it));
        let mut paths = walked_paths(self.request, &files.command, files.here);
        paths.extend(named.cloned());

        for path in paths {
            let Some(id) = self.follow(&path) else {
                continue;
            };

            let mut copied = self.copied.iter().chain(&self.wanted.project);
            let is_copied = copied.any(|it| self.scan[id].path.starts_with(it));
            if !is_copied && !self.scan.is_complete(id) {
                self.left.push(id);
            }
        }
    }

    /// True for a link that would dangle on a worker that cannot mount.
    pub(super) fn leads_to_uncopied(&self, symlink: EntryId) -> bool {
        let Ok(target) = self.scan[symlink].path.canonicalize() else {
            return false;
        };
        let mounts = self.plan.project.mounts.iter().map(|mount| mount.path());
        let mut copied = self
            .copied
            .iter()
            .map(PathBuf::as_path)
            .chain(mounts)
            .chain([self.project_dir]);
        self.can_cover(&target)
            && self.has_roots()
            && !self.files.options.rules.is_shared(&target)
            && !copied.any(|path| target.starts_with(path))
    }

    /// Sets what a worker that cannot mount the view shows at absolute paths.
    pub(super) fn add_mounts(&mut self) {
        let project_dir = self
            .roots
            .project_dir
            .as_deref()
            .filter(|it| self.can_cover(it));
        self.plan.project.project_dir = project_dir.map(|it| it.as_os_str().as_bytes().to_vec());
        if !self.has_roots() {
            return;
        }

        let alias =
            project_dir.and_then(|project_dir| self.files.here.typed_project_dir(project_dir));
        let mounts = &mut self.plan.project.mounts;
        mounts.extend(
            alias
                .iter()
                .map(|alias| mount(alias, MountKind::ProjectDir)),
        );

        let is_in_alias = |path: &Path| alias.iter().any(|alias| path.starts_with(alias));
        let built = &self.files.options.built;
        self.copied
            .retain(|path| !is_in_alias(path) && built.iter().all(|it| it.path() != path));
        lift(&mut self.copied, COPIED_MAX);
        for path in &self.copied {
            let mut above = path.ancestors().skip(1);
            if !above.any(|above| self.copied.contains(above))
                && !self.project_dir.starts_with(path)
            {
                mounts.push(mount(path, MountKind::Software));
            }
        }
    }
}
