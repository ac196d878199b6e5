//! Recognizes files that the program has left in the working directory but that are not results.
//!
//! An overlay copies an input as soon as it is opened for writing, as sqlite does even to read a
//! database. And Python writes its caches wherever it imports a module.

use std::path::Path;

use wire::EntryKind;

use super::manifest::components;
use crate::area::{Area, WorkArea, is_same_file};
use crate::backend::Changes;
use crate::protocol::outputs::WorkspaceAreas;
use crate::protocol::pack::PackOrder;

pub(super) const PYTHON_CACHE: &str = "__pycache__";

pub(super) struct Leftovers<'a> {
    /// The working directory, and the other parts of the workspace.
    pub(super) areas: Vec<&'a WorkArea>,
    /// True if `--output` names Python's caches.
    pub(super) keeps_caches: bool,
    pub(super) order: &'a PackOrder,
    pub(super) changes: &'a dyn Changes,
}

impl<'a> Leftovers<'a> {
    fn workspace(&self) -> Option<&'a WorkspaceAreas> {
        self.order.outputs.workspace.as_ref()
    }

    pub(super) fn work_area(&self, area: &Area) -> Option<&'a WorkArea> {
        let mut areas = self.areas.iter().copied();
        areas.find(|work| std::ptr::eq(&work.changes, area))
    }

    /// True for a Python cache, an unchanged object, or a file with the same content, mode and time
    /// as its input.
    pub(super) fn contains(&self, area: &Area, name: &[u8], kind: EntryKind) -> bool {
        let Some(work) = self.work_area(area) else {
            return false;
        };

        let is_cache =
            !self.keeps_caches && components(name).any(|name| name == PYTHON_CACHE.as_bytes());
        let is_unchanged =
            |inputs| kind == EntryKind::File && is_same_file(area, inputs, name).unwrap_or(false);
        is_cache || work.inputs.as_ref().is_some_and(is_unchanged)
    }

    /// Returns the hidden path that contains this name, if there is one.
    pub(super) fn hidden_path(&self, area: &Area, name: &[u8]) -> Option<&'a Path> {
        self.workspace()?.hidden_path(&area.origin_of(name)?)
    }

    /// True for a part of a workspace that is never kept. See `WorkspaceAreas::drops`.
    pub(super) fn is_dropped(&self, area: &Area, name: &[u8]) -> bool {
        let inputs = self.work_area(area).and_then(|work| work.inputs.as_ref());

        let workspace = self.workspace().zip(area.origin_of(name));
        workspace.is_some_and(|(workspace, path)| workspace.drops(&path, name, inputs))
    }

    /// True if this name in an outer area is the working directory.
    pub(super) fn is_working_directory(&self, area: &Area, name: &[u8]) -> bool {
        let directory = self.order.outputs.origin();
        directory.is_some() && area.origin_of(name).as_deref() == directory
    }

    /// True for a directory that also exists in the inputs, or that was created for a mount.
    pub(super) fn is_input_directory(&self, area: &Area, name: &[u8]) -> bool {
        let Some(work) = self.work_area(area) else {
            return false;
        };

        let workspace = self.workspace().zip(area.origin_of(name));
        let is_directory = |inputs: &Area| inputs.metadata(name).is_ok_and(|it| it.is_dir());
        workspace.is_some_and(|(workspace, path)| workspace.leads_to_place(&path))
            || work.inputs.as_ref().is_some_and(is_directory)
    }
}
