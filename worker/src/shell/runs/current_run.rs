//! The run in a slot, and how far it has got.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use image::Port;
use sandbox::relocation::Relocation;
use sandbox::{Credentials, UsedPlaceholder, ViewAreas};
use wire::record::RunTotals;

use super::chunk_run::ChunkRun;
use super::images::UnpackedImage;
use super::isolation::Isolation;
use crate::core::Take;

/// The run that occupies a slot.
#[derive(Debug)]
pub(crate) struct CurrentRun {
    pub(crate) run: ChunkRun,
    /// The user that its program was started as; `None` = the worker's user.
    pub(crate) ids: Option<Credentials>,
    /// Set once its program has ended, while its outputs are collected.
    pub(crate) take: Option<Take>,
    /// True once it was sent SIGTERM or SIGKILL.
    pub(crate) is_ending: bool,
    /// The container image that it runs in.
    pub(crate) image: Option<Arc<UnpackedImage>>,
    /// Working directory of the program, unless it is the slot's own; for a container, the path
    /// inside it.
    pub(crate) foreign_directory: Option<PathBuf>,
    /// The open port of a reserved container.
    pub(crate) port: Option<Port>,
    /// The reason why the program could not be started.
    pub(crate) not_started: Option<String>,
    /// A message to append to the program's standard error.
    pub(crate) note: Option<String>,
    /// True while a stager prepares its files.
    pub(crate) is_staging: bool,
    /// The reason for killing the run, if it filled the disk.
    pub(crate) overfull: Option<String>,
    /// True once its program has started: from then on the spool files contain its output.
    pub(crate) has_started: bool,
    /// `None` until it is first measured.
    pub(crate) totals: Option<RunTotals>,
    /// Which mount has its inputs; see `Mount::current`.
    pub(crate) mount: Option<u64>,
    pub(crate) isolation: Isolation,
    /// Set if its job has a view.
    pub(crate) view_areas: Option<ViewAreas>,
    /// Bytes that its copier has to write, until its program has started.
    pub(crate) bytes_being_copied: u64,
    /// The CPUs that it may use.
    pub(crate) cpus: Vec<u32>,
    /// See `StartProgram::lease_end`.
    pub(crate) lease_end: Option<u64>,
    /// Lengths of the standard output and error that were last saved, in bytes.
    pub(crate) saved: (u64, u64),
    /// The number of the save that is being uploaded, and the stream lengths that it covers.
    pub(crate) saving: Option<(u64, (u64, u64))>,
    /// True once the run is written to the slot's `RunRecord`.
    pub(crate) is_recorded: bool,
}

impl CurrentRun {
    pub(crate) fn new(run: ChunkRun, isolation: Isolation) -> Self {
        let view_areas = run.view_areas(isolation);
        Self {
            view_areas: view_areas.expect("the paths of a view were checked"),
            run,
            ids: None,
            take: None,
            is_ending: false,
            image: None,
            foreign_directory: None,
            port: None,
            not_started: None,
            note: None,
            is_staging: false,
            overfull: None,
            has_started: false,
            totals: None,
            mount: None,
            isolation,
            bytes_being_copied: 0,
            cpus: Vec::new(),
            lease_end: None,
            saved: (0, 0),
            saving: None,
            is_recorded: false,
        }
    }

    /// Names the hidden files that its job has looked for, since they may be why it has failed.
    pub(super) fn note_hidden_paths(&mut self) {
        let view = self.run.staged.mounted_view();
        let hidden = view.map(|view| view.hidden_paths()).unwrap_or_default();
        if hidden.is_empty() || self.note.is_some() {
            return;
        }

        let paths: Vec<_> = hidden.iter().map(|path| path.to_string_lossy()).collect();
        self.note = Some(format!(
            "the job has looked for hidden files: {}. See: zg allow --help",
            paths.join(", ")
        ));
    }

    /// Names the file that its program has used, but this worker has not copied.
    pub(super) fn note_missed(&mut self, used: &UsedPlaceholder) {
        let view = self.run.job.spec.project.view.as_ref();
        let copied = self.run.staged.copied_view().zip(view);
        self.note = copied.map(|(copied, view)| copied.explain(view, self.isolation, used));

        if let Some(areas) = &mut self.view_areas {
            areas.has_used_placeholder = true;
        }
    }

    /// Set if its folder is at another path, in the slot at `slot`.
    pub(crate) fn relocation(&self, slot: &Path) -> Option<Relocation> {
        self.run.relocation(&self.isolation.zg_directory(slot))
    }
}
