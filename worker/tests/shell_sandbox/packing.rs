//! A slot process packs the files of a run, and deletes them for the next run.

use std::fs::{self, File, Permissions};
use std::io::Cursor;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use sandbox::{
    PackManifest, PackOrder, PackScope, PackedPlace, RunInputs, SLOT_DIRECTORIES, SlotReport,
    slot_directory_mode,
};
use wire::SandboxLevel;

use super::Sandboxed;
use crate::site::slot_dir::report;

/// Lists `/zg`, and shows when the overlay has copied the input directory `sub`.
const LOOK: &str = "find /zg/work /zg/out /zg/tmp | sort; stat -c '%w %y' sub";

/// The answer to a `PackOrder`.
struct Packed {
    manifest: PackManifest,
    is_in_report: bool,
    is_reset: bool,
}

impl Sandboxed {
    /// Gives the slot's directories the modes that a worker gives them.
    pub(super) fn set_modes(&self) {
        for name in [""].iter().chain(SLOT_DIRECTORIES) {
            let mode = Permissions::from_mode(slot_directory_mode(name));
            fs::set_permissions(self.dir.path("zg").join(name), mode).expect("set");
        }
    }

    fn run_with_inputs(&mut self, script: &str) -> String {
        let start = self.script_with_inputs(script);
        self.run(start)
    }

    pub(super) fn pack_order(&self, number: u64, inputs: RunInputs) -> PackOrder {
        PackOrder {
            number,
            user: None,
            pack: self.path(&format!("{number}.pack")),
            links: self.path(&format!("{number}.links")),
            scope: PackScope::Results,
            inputs,
            outputs: Default::default(),
            size_max: u64::MAX,
            free_bytes_min: 0,
            may_send: true,
        }
    }

    /// Packs the results of the last run.
    fn pack(&mut self) -> Packed {
        let number = self.dir.runs;
        let inputs = self.script_with_inputs("").files.inputs;
        let order = self.pack_order(number, inputs);
        self.slot.pack(order).expect("short enough");

        let SlotReport::Packed { pack, is_reset, .. } = report(&mut self.slot) else {
            panic!("the run was to be packed");
        };
        let is_in_report = pack.is_some();
        let file = self.dir.path(&format!("{number}.pack"));
        let bytes = pack.unwrap_or_else(|| fs::read(file).expect("the packer has written it"));
        Packed {
            manifest: PackManifest::read(Cursor::new(bytes), u64::MAX).expect("it is valid"),
            is_in_report,
            is_reset,
        }
    }
}

impl Packed {
    fn linked_names(&self) -> Vec<&[u8]> {
        let files = self.manifest.files.iter();
        let linked = files.filter(|file| matches!(file.place, PackedPlace::Linked { .. }));
        linked.map(|file| &file.entry.name[..]).collect()
    }
}

test_at_both_levels!(the_overlay_stays_whatever_a_run_adds);
fn the_overlay_stays_whatever_a_run_adds(mut sandboxed: Sandboxed) {
    sandboxed.set_modes();
    sandboxed.run_with_inputs("touch sub/first");
    assert!(sandboxed.pack().is_reset);
    let clean = sandboxed.run_with_inputs(LOOK);

    for (script, is_in_report) in [
        ("head -c 1000000 /dev/zero > sub/new", true),
        (
            "mkdir -p a/b; for n in $(seq 500); do echo > a/b/$n; done",
            true,
        ),
        ("head -c 3000000 /dev/zero > sub/new", false),
        (
            "ln -s a.txt link; mkfifo /tmp/pipe; echo > ../out/closed; chmod 0 ../out/*",
            false,
        ),
    ] {
        sandboxed.run_with_inputs(script);
        let packed = sandboxed.pack();
        assert!(!packed.manifest.files.is_empty(), "{script}");
        assert!(
            packed.is_reset && !packed.manifest.is_incomplete,
            "{script}"
        );
        assert_eq!(packed.is_in_report, is_in_report, "{script}");
        assert_eq!(sandboxed.run_with_inputs(LOOK), clean, "{script}");
    }

    sandboxed.run_with_inputs("echo more >> a.txt");
    assert!(!sandboxed.pack().is_reset);
}

test_at_both_levels!(a_large_file_is_linked_unless_it_could_still_change);
fn a_large_file_is_linked_unless_it_could_still_change(mut sandboxed: Sandboxed) {
    sandboxed.set_modes();
    sandboxed.run_with_inputs(
        "for name in alone open twice; do head -c 2000000 /dev/zero > $name; done
         ln twice /tmp/twice; echo > small",
    );

    let work = sandboxed.dir.path("zg/work");
    let inode = fs::metadata(work.join("alone")).expect("it exists").ino();
    let _writer = File::options()
        .write(true)
        .open(work.join("open"))
        .expect("opened");
    let packed = sandboxed.pack();

    assert_eq!(packed.linked_names(), [b"alone"]);
    let entry = &packed.manifest.files[0].entry;
    assert_eq!(entry.hash, content::hash_bytes(&vec![0; 2_000_000]));
    assert_eq!(entry.mode & 0o700, 0o600);

    let link = fs::metadata(sandboxed.dir.path("1.links/0")).expect("it exists");
    assert_eq!((link.ino(), link.nlink()), (inode, 1));
    assert_eq!(link.mode() & 0o777, 0o400);

    let pack = fs::metadata(sandboxed.dir.path("1.pack")).expect("it exists");
    assert_eq!(pack.len() / 1_000_000, 4);
}
