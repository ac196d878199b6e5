//! The run in a slot, and its progress.

use std::sync::Arc;

use image::{Engine, Port};
use sandbox::outcome::SlotContents;
use sandbox::{Collected, Credentials, Outputs, RunInputs};
use wire::record::RunTotals;

use super::last_save::LastSave;
use crate::core::Take;
use crate::host::container_runtime::ContainerRuntime;
use crate::host::directory::Directory;
use crate::host::lookup::first_directory;
use crate::plan::staged::StagedInputs;
use crate::plan::staged::UnpackedImage;
use crate::stage::chunk_run::ChunkRun;

/// The part of a run's plan that applies after its end. See the same fields of `PackOrder`.
#[derive(Debug, Default)]
pub(crate) struct Packing {
    pub(crate) user: Option<Credentials>,
    pub(crate) inputs: RunInputs,
    pub(crate) outputs: Outputs,
    /// See `RunPlan::may_pack_in_slot`.
    pub(crate) may_be_in_slot: bool,
}

/// The run that occupies a slot.
#[derive(Debug)]
pub(crate) struct CurrentRun {
    pub(crate) run: ChunkRun,
    /// Set when the program is started.
    pub(crate) packing: Packing,
    /// Which outputs are collected. Set once the program has ended.
    pub(crate) take: Option<Take>,
    /// What the program has left in its slot. Set once it has ended.
    pub(crate) contents: SlotContents,
    /// The outputs, if the slot process has collected them by itself.
    pub(crate) collected: Option<Collected>,
    /// True if the slot process has received SIGCONT during the run.
    pub(crate) is_continued: bool,
    /// True once the run was sent SIGTERM or SIGKILL.
    pub(crate) is_ending: bool,
    /// The container image that the program runs in.
    pub(crate) image: Option<Arc<UnpackedImage>>,
    /// The open port of a reserved container.
    pub(crate) port: Option<Port>,
    /// The reason why the program could not be started.
    pub(crate) not_started: Option<String>,
    /// A message to append to the program's standard error.
    pub(crate) note: Option<String>,
    /// True while a stager prepares the run's files.
    pub(crate) is_staging: bool,
    /// The reason for killing the run, if it filled the disk.
    pub(crate) overfull: Option<String>,
    /// True once the program has started: from then on the spool files contain its output.
    pub(crate) has_started: bool,
    /// The signals that have arrived before the program has started, oldest first.
    pub(crate) pending_signals: Vec<(u8, wire::SignalTarget)>,
    /// The run's accumulated resource usage; `None` until it is first measured.
    pub(crate) totals: Option<RunTotals>,
    /// The number of the mount that has the run's inputs; see `Mount::current`.
    pub(crate) mount: Option<u64>,
    /// Number of bytes that the run's copier has to write. Applies only until the program has
    /// started.
    pub(crate) bytes_being_copied: u64,
    /// The CPUs that the run may use.
    pub(crate) cpus: Vec<u32>,
    /// See `StartProgram::lease_end`.
    pub(crate) lease_end: Option<u64>,
    /// Lengths of the standard output and error that were last saved, in bytes.
    pub(crate) saved: (u64, u64),
    /// The number of the save that is being uploaded, and the stream lengths that it covers.
    pub(crate) saving: Option<(u64, (u64, u64))>,
    /// The run's last stored checkpoint. It is empty if there is none.
    pub(crate) last_save: Arc<LastSave>,
    /// True once the run is written to the slot's `RunRecord`.
    pub(crate) is_recorded: bool,
}

impl CurrentRun {
    pub(crate) fn new(run: ChunkRun) -> Self {
        Self {
            run,
            packing: Packing::default(),
            take: None,
            contents: SlotContents::default(),
            collected: None,
            is_continued: false,
            is_ending: false,
            image: None,
            port: None,
            not_started: None,
            note: None,
            is_staging: false,
            overfull: None,
            has_started: false,
            pending_signals: Vec::new(),
            totals: None,
            mount: None,
            bytes_being_copied: 0,
            cpus: Vec::new(),
            lease_end: None,
            saved: (0, 0),
            saving: None,
            last_save: Arc::default(),
            is_recorded: false,
        }
    }

    /// Adds a note if the job has looked for a path that its workspace lacks, and that this machine
    /// has. The program may succeed without it.
    pub(crate) fn note_covered_path(&mut self, worker: &str) {
        let workspace = self.run.staged.mounted_workspace();
        let absent = workspace.map_or_default(|workspace| workspace.take_absent_paths());
        if absent.is_empty() || self.note.is_some() {
            return;
        }

        let user = self.run.user.as_ref().map(|user| user.ids.clone());
        self.note = first_directory(absent, user).map(|path| {
            let path = path.display();
            format!(
                "the job has looked for {path}, which your computer lacks and {worker} has. To \
                 read it there, add --input worker:{worker}{path}"
            )
        });
    }

    /// Adds a note that lists the hidden files that the job has looked for, because they may
    /// explain its failure.
    pub(crate) fn note_hidden_paths(&mut self) {
        let workspace = self.run.staged.mounted_workspace();
        let mut hidden = workspace
            .map(|workspace| workspace.hidden_paths())
            .unwrap_or_default();

        // The sandbox covers this directory with a mount, and programs such as `df` and Open MPI
        // look up every mount point.
        hidden.retain(|path| !path.ends_with(".local/state/ziggurat"));
        if hidden.is_empty() || self.note.is_some() {
            return;
        }

        let paths: Vec<_> = hidden.iter().map(|path| path.to_string_lossy()).collect();
        self.note = Some(format!(
            "the job has looked for hidden files: {}. See: zg allow --help",
            paths.join(", ")
        ));
    }

    pub(super) fn staged_inputs(&self, directory: &Directory) -> StagedInputs<'_> {
        self.run.staged_inputs(self.image.as_deref(), directory)
    }

    /// The Docker Engine that runs the program, if any.
    pub(crate) fn engine(&self) -> Option<&Engine> {
        match &self.image.as_ref()?.runtime {
            Ok(ContainerRuntime::Docker(engine)) => Some(engine),
            Ok(ContainerRuntime::Crun(_)) | Err(_) => None,
        }
    }
}
