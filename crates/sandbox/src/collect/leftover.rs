//! Recognizes files that the program has left in the working directory but that are not results.
//!
//! An overlay copies an input as soon as it is opened for writing, as sqlite does even to read a
//! database. And Python writes its caches wherever it imports a module.

use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use wire::EntryKind;
use wire::limit::MIB;

use super::area::Area;
use super::check_time;
use super::manifest::components;
use crate::protocol::pack::{PackOrder, WorkspaceAreas};

pub(super) const PYTHON_CACHE: &str = "__pycache__";

/// An area in which a program has changed its inputs.
pub(super) struct WorkArea {
    pub(super) changes: Area,
    /// The inputs that the area started with, under the same names.
    pub(super) inputs: Option<Area>,
}

pub(super) struct Leftovers<'a> {
    /// The working directory, and the other parts of the workspace.
    pub(super) areas: Vec<&'a WorkArea>,
    /// True if `--output` names Python's caches.
    pub(super) keeps_caches: bool,
    pub(super) order: &'a PackOrder,
}

impl<'a> Leftovers<'a> {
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
        let workspace = self.order.workspace.as_ref()?;
        workspace.hidden_path(&area.origin_of(name)?)
    }

    /// True for a part of a workspace that is never kept. See `WorkspaceAreas::drops`.
    pub(super) fn is_dropped(&self, area: &Area, name: &[u8]) -> bool {
        let inputs = self.work_area(area).and_then(|work| work.inputs.as_ref());

        let workspace = self.order.workspace.as_ref().zip(area.origin_of(name));
        workspace.is_some_and(|(workspace, path)| workspace.drops(&path, name, inputs))
    }

    /// True if this name in an outer area is the working directory.
    pub(super) fn is_working_directory(&self, area: &Area, name: &[u8]) -> bool {
        let directory = self
            .order
            .workspace
            .as_ref()
            .and_then(WorkspaceAreas::directory);
        directory.is_some() && area.origin_of(name).as_deref() == directory
    }

    /// True for a directory that also exists in the inputs, or that was created for a mount.
    pub(super) fn is_input_directory(&self, area: &Area, name: &[u8]) -> bool {
        let Some(work) = self.work_area(area) else {
            return false;
        };

        let workspace = self.order.workspace.as_ref().zip(area.origin_of(name));
        let is_directory = |inputs: &Area| inputs.metadata(name).is_ok_and(|it| it.is_dir());
        workspace.is_some_and(|(workspace, path)| workspace.leads_to_place(&path))
            || work.inputs.as_ref().is_some_and(is_directory)
    }
}

/// True if the file has the content, mode and time of its input.
pub(super) fn is_same_file(work: &Area, inputs: &Area, name: &[u8]) -> io::Result<bool> {
    let describe = |area: &Area| {
        area.metadata(name)
            .map(|it| (it.mode(), it.len(), it.mtime(), it.mtime_nsec()))
    };
    if describe(inputs)? != describe(work)? {
        return Ok(false);
    }

    let open = |area: &Area| {
        area.open_file(name)
            .map(|file| BufReader::with_capacity(MIB, file))
    };
    let mut left = open(work)?;
    let mut input = open(inputs)?;
    loop {
        check_time()?;
        let one = left.fill_buf()?;
        let other = input.fill_buf()?;
        let length = one.len().min(other.len());
        if length == 0 || one[..length] != other[..length] {
            return Ok(one.is_empty() && other.is_empty());
        }
        left.consume(length);
        input.consume(length);
    }
}
