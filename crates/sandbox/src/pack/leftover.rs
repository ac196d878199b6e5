//! Recognizes the files of the working directory that are no results, although the program has left
//! them there.
//!
//! An overlay copies an input as soon as it is opened for writing, as sqlite does to read a
//! database. And Python writes its caches wherever it imports a module.

use std::ffi::CString;
use std::fs::Metadata;
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::MetadataExt;

use wire::EntryKind;
use wire::limit::MIB;

use super::area::Area;
use super::check_time;
use super::manifest::components;

pub(super) const PYTHON_CACHE: &str = "__pycache__";

pub(super) struct Leftovers<'a> {
    pub(super) work: Option<&'a Area>,
    /// The inputs that the working directory began with.
    pub(super) inputs: Option<&'a Area>,
    /// True if `--output` names Python's caches.
    pub(super) keeps_caches: bool,
    /// See `PackOrder::objects`.
    pub(super) objects: Vec<CString>,
    pub(super) objects_time_ns: u64,
}

impl Leftovers<'_> {
    /// True for a cache of Python, an unchanged object, or a file with the content, mode and time
    /// of its input.
    pub(super) fn contains(&self, area: &Area, name: &[u8], kind: EntryKind) -> bool {
        if !self.is_work(area) {
            return false;
        }
        let is_cache =
            !self.keeps_caches && components(name).any(|name| name == PYTHON_CACHE.as_bytes());
        let is_unchanged =
            |inputs| kind == EntryKind::File && is_same_file(area, inputs, name).unwrap_or(false);
        let time_ns = |file: Metadata| {
            i128::from(file.mtime()) * 1_000_000_000 + i128::from(file.mtime_nsec())
        };
        let is_object = self.objects.iter().any(|object| object.as_bytes() == name)
            && area
                .metadata(name)
                .is_ok_and(|file| time_ns(file) == self.objects_time_ns.into());
        is_cache || is_object || self.inputs.is_some_and(is_unchanged)
    }

    /// True for a directory that the inputs have too, or that was made for an object.
    pub(super) fn is_input_directory(&self, area: &Area, name: &[u8]) -> bool {
        let is_above = |object: &CString| {
            object
                .as_bytes()
                .strip_prefix(name)
                .is_some_and(|it| it.starts_with(b"/"))
        };
        let is_of_inputs = || {
            self.inputs
                .is_some_and(|inputs| inputs.metadata(name).is_ok_and(|it| it.is_dir()))
        };
        self.is_work(area) && (self.objects.iter().any(is_above) || is_of_inputs())
    }

    fn is_work(&self, area: &Area) -> bool {
        self.work.is_some_and(|work| std::ptr::eq(work, area))
    }
}

/// True if the file has the content, mode and time of its input.
pub(super) fn is_same_file(work: &Area, inputs: &Area, name: &[u8]) -> io::Result<bool> {
    let describe = |area: &Area| {
        area.metadata(name)
            .map(|it| (it.mode(), it.len(), it.mtime(), it.mtime_nsec()))
    };
    if describe(work)? != describe(inputs)? {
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
