//! How fast does a program read its inputs, warm and cold?
//!
//! A job keeps its inputs available while this process reads them at the job's own path.
//!
//! Warm means that the file is in the worker's cache and in the page cache. The mount is compared
//! with the cache file itself, with inputs written as files, and with bindfs, another FUSE file
//! system.
//!
//! Cold means that the worker's cache is empty. The storage node is on the same machine, and its
//! files are either read in place or fetched. The mount is compared with one TCP stream into a
//! file, and with inputs written as files.
//!
//! Run it as root, because otherwise the kernel reads all data through the worker. It needs 6 GiB
//! in the temporary directory, which should be on a disk. The arguments `warm`, `cold` and
//! `partial` select single parts.

#![allow(clippy::disallowed_methods)]

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use bench::{BenchCluster, Rounds, in_turns, time, wait_for};
use content::Store;
use memmap2::Mmap;
use wire::FileId;

const MIB: usize = 1 << 20;
const PAGE: usize = 4096;
const BIG: u64 = 1 << 30;
const HUGE: u64 = 10 << 30;
/// Number of one-page files in the directory that is stored as a tree, and number of those passed
/// as separate inputs.
const TREE_FILES: usize = 1_000;
const PLAIN_FILES: usize = 200;
const RANDOM_READS_WARM: u64 = 100_000;
const RANDOM_READS_COLD: u64 = 500;
const COLD_ROUNDS: usize = 5;
/// Magic number of FUSE file systems.
const FUSE: u64 = 0x6573_5546;

/// A way to read a file or a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Sequential,
    Random(u64),
    Mapped,
    /// Opens, reads and closes every file of a directory.
    Small,
}

impl Way {
    fn read(self, path: &Path) {
        match self {
            Way::Sequential => {
                let mut buffer = vec![0; MIB];
                let mut file = open(path);
                while file.read(&mut buffer).expect("it is read") > 0 {}
            }
            Way::Random(reads) => {
                let file = open(path);
                let pages = file.metadata().expect("it has a length").len() / PAGE as u64;
                let mut page = [0; PAGE];
                let mut numbers = Numbers::new(1);
                for _ in 0..reads {
                    file.read_exact_at(&mut page, numbers.next() % pages * PAGE as u64)
                        .expect("it is read");
                }
                black_box(page);
            }
            Way::Mapped => {
                black_box(sum_of_map(&open(path)));
            }
            Way::Small => {
                let mut page = [0; PAGE];
                for entry in fs::read_dir(path).expect("a directory") {
                    open(&entry.expect("an entry").path())
                        .read_exact(&mut page)
                        .expect("it is read");
                }
                black_box(page);
            }
        }
    }
}

/// Reads one word of each cache line.
fn sum_of_map(file: &File) -> u64 {
    // SAFETY: the file does not change while it is mapped.
    let map = unsafe { Mmap::map(file) }.expect("it can be mapped");
    let first = |line: &[u8; 64]| u64::from_ne_bytes(line[..8].try_into().expect("eight bytes"));
    map.as_chunks()
        .0
        .iter()
        .map(first)
        .fold(0, u64::wrapping_add)
}

fn open(path: &Path) -> File {
    File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Random numbers, the same in each run.
struct Numbers(u64);

impl Numbers {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn fill(&mut self, bytes: &mut [u8]) {
        for word in bytes.as_chunks_mut().0 {
            *word = self.next().to_ne_bytes();
        }
    }
}

/// Creates the inputs: the file `big`, and the directories `tree` and `plain`.
fn make_inputs(dir: &Path) {
    let mut numbers = Numbers::new(2);
    let mut block = vec![0; MIB];
    let mut big = File::create(dir.join("big")).expect("made");
    for _ in 0..BIG / MIB as u64 {
        numbers.fill(&mut block);
        big.write_all(&block).expect("written");
    }
    for (name, files) in [("tree", TREE_FILES), ("plain", PLAIN_FILES)] {
        fs::create_dir(dir.join(name)).expect("made");
        for number in 0..files {
            numbers.fill(&mut block[..PAGE]);
            fs::write(dir.join(name).join(format!("f{number}")), &block[..PAGE]).expect("written");
        }
    }
}

/// A cluster with one worker. Its files remain when it stops.
struct Site {
    dir: PathBuf,
    mounts: bool,
    /// Files are read directly from the storage node's directory. Otherwise they are fetched as
    /// from another machine.
    in_place: bool,
    running: Option<BenchCluster>,
}

impl Site {
    fn start(dir: PathBuf, mounts: bool) -> Self {
        let mut site = Self {
            dir,
            mounts,
            in_place: false,
            running: None,
        };
        site.resume();
        site
    }

    fn resume(&mut self) {
        let dir = self.dir.to_str().expect("a name in UTF-8");
        let mut options = vec!["--phase", "1", "--workers", "1", "--dir", dir];
        if !self.mounts {
            options.push("--no-fuse");
        }
        if !self.in_place {
            options.push("--no-borrow");
        }
        self.running = Some(BenchCluster::start(&options));
    }

    fn stop(&mut self) {
        self.running = None;
    }

    fn cluster(&self) -> &BenchCluster {
        self.running.as_ref().expect("it runs")
    }

    fn cache(&self) -> PathBuf {
        self.dir.join("worker1/cache")
    }

    /// Stops the cluster, deletes the worker's cache, and syncs all disks.
    fn make_cold(&mut self) {
        self.stop();
        if self.cache().exists() {
            fs::remove_dir_all(self.cache()).expect("the cache can be deleted");
        }
        rustix::fs::sync();
    }

    /// Stores a file or a directory, and returns its id.
    fn put(&self, path: &Path) -> String {
        let mut zg = self.cluster().zg();
        let put = zg
            .args(["file", "put"])
            .arg(path)
            .stdout(Stdio::piped())
            .output()
            .expect("zg starts");
        assert!(
            put.status.success(),
            "zg file put {} failed",
            path.display()
        );
        String::from_utf8(put.stdout)
            .expect("an id")
            .trim()
            .to_owned()
    }

    /// Path of a complete file in a store.
    fn stored(store: &Path, id: &str) -> PathBuf {
        store
            .join("files")
            .join(&id[..2])
            .join(&id[2..4])
            .join(format!("{id}.dat"))
    }
}

/// A job that runs, and holds its inputs, until this is dropped.
struct Holding {
    submit: Child,
    /// Directory shared with the job. The job writes its input path to `printed`, and runs as long
    /// as `held` exists.
    talk: tempfile::TempDir,
    /// The job's input directory.
    inputs: PathBuf,
}

const HOLD: &str = "echo \"$ZG_INPUT_DIR\" > $1/new; mv $1/new $1/printed; while [ -e $1/held ]; do sleep 0.2; done";

impl Holding {
    /// Submits the job and waits until its program runs. Each input has the form `SOURCE:NAME`.
    fn start(cluster: &BenchCluster, inputs: &[String]) -> Self {
        let talk = tempfile::tempdir().expect("a directory");
        fs::write(talk.path().join("held"), "").expect("written");
        let mut zg = cluster.zg();
        // The benchmark itself reads the inputs where the program finds them.
        zg.args(["submit", "--wait", "--no-sandbox", "--no-input"]);
        for input in inputs {
            zg.args(["--input", input]);
        }
        zg.args(["--", "sh", "-c", HOLD, "sh"]).arg(talk.path());
        let mut submit = zg.spawn().expect("zg submit starts");
        let printed = talk.path().join("printed");
        wait_for("the job to start", || {
            assert!(
                submit.try_wait().expect("it is ours").is_none(),
                "the job has ended"
            );
            printed.exists()
        });
        let inputs = fs::read_to_string(printed).expect("it is read");
        Self {
            submit,
            talk,
            inputs: inputs.trim_end().into(),
        }
    }

    fn input(&self, name: &str) -> PathBuf {
        self.inputs.join(name)
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.talk.path().join("held"));
        let _ = self.submit.wait();
    }
}

/// A bindfs mount, which shows a directory through another FUSE file system.
struct Bindfs {
    process: Child,
    of: PathBuf,
    at: tempfile::TempDir,
}

impl Bindfs {
    /// Returns `None` if bindfs is not installed. All kernel caching is enabled.
    fn start(of: &Path) -> Option<Self> {
        let at = tempfile::tempdir().expect("a directory");
        let mut bindfs = Command::new("bindfs");
        bindfs.args([
            "-f",
            "-r",
            "--multithreaded",
            "-o",
            "kernel_cache,attr_timeout=3600,entry_timeout=3600",
        ]);
        let process = bindfs.arg(of).arg(at.path()).spawn().ok()?;
        let bindfs = Self {
            process,
            of: of.to_owned(),
            at,
        };
        wait_for("bindfs to mount", || is_fuse(bindfs.at.path()));
        Some(bindfs)
    }

    fn path(&self, path: &Path) -> PathBuf {
        self.at.path().join(
            path.strip_prefix(&self.of)
                .expect("the path is below the mounted directory"),
        )
    }
}

impl Drop for Bindfs {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("-l")
            .arg(self.at.path())
            .status();
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn is_fuse(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|about| about.f_type as u64 == FUSE)
}

/// Disk space of a directory, in bytes.
fn taken(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => taken(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}

/// Copies a file over one TCP stream on the loopback interface.
fn stream(from: &Path, to: &Path) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it has one");
    thread::scope(|scope| {
        scope.spawn(move || {
            // SAFETY: the file does not change while it is mapped.
            let map = unsafe { Mmap::map(&open(from)) }.expect("it can be mapped");
            let mut stream = TcpStream::connect(address).expect("it connects");
            for block in map.chunks(MIB) {
                stream.write_all(block).expect("the block is sent");
            }
        });
        let (mut stream, _) = listener.accept().expect("the sender connects");
        let mut file = File::create(to).expect("made");
        let mut buffer = vec![0; MIB];
        loop {
            let count = stream.read(&mut buffer).expect("the stream is readable");
            if count == 0 {
                return;
            }
            file.write_all(&buffer[..count]).expect("written");
        }
    });
}

fn gib_per_second(taken: Duration) -> String {
    format!(
        "{:.2} GiB/s",
        BIG as f64 / taken.as_secs_f64() / (1u64 << 30) as f64
    )
}

fn milliseconds(taken: Duration) -> String {
    format!("{:.1} ms", taken.as_secs_f64() * 1e3)
}

fn ratio(base: Rounds, other: Rounds) -> String {
    format!(
        "{:.2}",
        base.median.as_secs_f64() / other.median.as_secs_f64()
    )
}

/// The path of one input in each of the setups that are compared.
struct Places {
    own: PathBuf,
    mounted: PathBuf,
    written: PathBuf,
    bindfs: Option<PathBuf>,
}

fn warm_table(rows: &[(&str, Way, &Places, &str)]) {
    println!(
        "| warm | page cache | mount | spread | links | bindfs | target for the mount |\n|---|---|---|---|---|---|---|"
    );
    for (what, way, places, target) in rows {
        let mut paths = vec![&places.own, &places.mounted, &places.written];
        paths.extend(&places.bindfs);
        let sides = in_turns(paths.len(), |side| way.read(paths[side]));

        let own = match way {
            Way::Sequential | Way::Mapped => gib_per_second(sides[0].median),
            Way::Random(reads) => format!(
                "{:.2} us",
                sides[0].median.as_secs_f64() * 1e6 / *reads as f64
            ),
            Way::Small => {
                let files = fs::read_dir(&places.own).expect("a directory").count();
                format!(
                    "{:.2} us",
                    sides[0].median.as_secs_f64() * 1e6 / files as f64
                )
            }
        };

        let others: Vec<String> = sides[1..]
            .iter()
            .map(|side| ratio(sides[0], *side))
            .collect();
        let bindfs = others.get(2).map_or("not installed", String::as_str);
        println!(
            "| {what} | {own} | {} | {:.2} | {} | {bindfs} | {target} |",
            others[0], sides[1].spread, others[1]
        );
    }
}

fn warm(dir: &Path, mounting: &Site, writing: &Site, ids: &[String; 2]) {
    let mut inputs = vec![format!("{}:big", ids[0]), format!("{}:tree", ids[1])];
    for number in 0..PLAIN_FILES {
        inputs.push(format!(
            "{}:plain/f{number}",
            dir.join(format!("plain/f{number}")).display()
        ));
    }

    let [mounted, written] =
        [mounting, writing].map(|site| Holding::start(site.cluster(), &inputs));
    let cached = Site::stored(&mounting.cache(), &ids[0]);
    Way::Sequential.read(&mounted.input("big"));
    wait_for("the whole file to be cached", || cached.exists());

    let bindfs = Bindfs::start(dir);
    let places = |own: PathBuf, name: &str| Places {
        bindfs: bindfs.as_ref().map(|bindfs| bindfs.path(&own)),
        own,
        mounted: mounted.input(name),
        written: written.input(name),
    };
    let [big, tree, plain] = [
        places(cached, "big"),
        places(dir.join("tree"), "tree"),
        places(dir.join("plain"), "plain"),
    ];

    warm_table(&[
        (
            "1 GiB in order, 1 MiB at a time",
            Way::Sequential,
            &big,
            ">= 0.9",
        ),
        (
            "random 4 KiB",
            Way::Random(RANDOM_READS_WARM),
            &big,
            ">= 0.8",
        ),
        ("1 GiB mapped into memory", Way::Mapped, &big, ">= 0.9"),
        (
            "open, read, close 4 KiB: files of a directory",
            Way::Small,
            &tree,
            "",
        ),
        (
            "open, read, close 4 KiB: single inputs",
            Way::Small,
            &plain,
            "",
        ),
    ]);
}

/// Reads an input with a cold cache. Returns the time until the read completes, measured from the
/// open and from the submit. The first is `None` if everything was fetched before the program
/// started.
fn read_cold(site: &mut Site, id: &str, way: Way, length: u64) -> (Option<Duration>, Duration) {
    site.make_cold();
    site.resume();
    let inputs = [format!("{id}:it")];
    let start = Instant::now();
    let job = Holding::start(site.cluster(), &inputs);
    let submitted = start.elapsed();
    // This check is included in the measured time, but takes less than a millisecond.
    let is_here = taken(&site.cache()) >= length;
    way.read(&job.input("it"));
    let read = start.elapsed();
    ((!is_here).then(|| read - submitted), read)
}

fn cold(dir: &Path, mounting: &mut Site, writing: &mut Site, ids: &[String; 2]) {
    let columns = [
        "one TCP stream",
        "written as files, from submit",
        "mount, from submit",
        "mount, from open",
    ];
    println!(
        "\n| cold | {} |\n|---|---|---|---|---|",
        columns.join(" | ")
    );

    let rows = [
        (
            "1 GiB in order, in place (target: >= 0.5 from open)",
            Way::Sequential,
            &ids[0],
            BIG,
            true,
        ),
        (
            "1 GiB in order, fetched",
            Way::Sequential,
            &ids[0],
            BIG,
            false,
        ),
        ("1 GiB mapped, in place", Way::Mapped, &ids[0], BIG, true),
        ("1 GiB mapped, fetched", Way::Mapped, &ids[0], BIG, false),
        (
            "500 random reads of 4 KiB in 1 GiB, fetched",
            Way::Random(RANDOM_READS_COLD),
            &ids[0],
            BIG,
            false,
        ),
        (
            "open, read, close 1,000 files of 4 KiB of a directory",
            Way::Small,
            &ids[1],
            (TREE_FILES * PAGE) as u64,
            false,
        ),
    ];

    let mut variation = Vec::new();
    for (what, way, id, length, in_place) in rows {
        mounting.in_place = in_place;
        let ColdTimes {
            tcp,
            written,
            submitted,
            opened,
        } = measure_cold(dir, mounting, writing, id, way, length);

        let [written, submitted] = [written, submitted].map(Rounds::of);
        let opened = (opened.len() == COLD_ROUNDS).then(|| Rounds::of(opened));
        let base = if tcp.is_empty() {
            written
        } else {
            Rounds::of(tcp.clone())
        };

        let cell = |side: Rounds| format!("{} ({})", milliseconds(side.median), ratio(base, side));
        let stream = if tcp.is_empty() {
            "-".to_owned()
        } else {
            cell(base)
        };
        let from_open = opened.map_or(
            "everything was fetched before the program started".to_owned(),
            cell,
        );
        println!(
            "| {what} | {stream} | {} | {} | {from_open} |",
            cell(written),
            cell(submitted)
        );

        let text = |side: Rounds| {
            format!(
                "{} (slowest/fastest {:.2})",
                milliseconds(side.fastest),
                side.spread
            )
        };
        variation.push(format!(
            "{what}: {}, {}",
            text(base),
            text(opened.unwrap_or(submitted))
        ));
    }

    println!(
        "\nFastest rounds of the first column and of the mount:\n{}",
        variation.join("\n")
    );
}

/// The time of each round, for the columns of one row of the cold table.
#[derive(Default)]
struct ColdTimes {
    tcp: Vec<Duration>,
    written: Vec<Duration>,
    submitted: Vec<Duration>,
    opened: Vec<Duration>,
}

fn measure_cold(
    dir: &Path,
    mounting: &mut Site,
    writing: &mut Site,
    id: &str,
    way: Way,
    length: u64,
) -> ColdTimes {
    let streamed = dir.join("streamed");
    let mut times = ColdTimes::default();
    for _ in 0..COLD_ROUNDS {
        if length == BIG {
            rustix::fs::sync();
            times.tcp.push(time(|| stream(&dir.join("big"), &streamed)));
            fs::remove_file(&streamed).expect("the copy can be deleted");
        }

        times.written.push(read_cold(writing, id, way, length).1);
        writing.make_cold();

        let (open, submit) = read_cold(mounting, id, way, length);
        times.opened.extend(open);
        times.submitted.push(submit);
    }
    times
}

/// Returns the bytes fetched for ten reads of a large input, or `None` if everything was fetched
/// before the program started.
fn ten_reads(site: &mut Site, id: &str) -> Option<u64> {
    const BLOCKS: [u64; 10] = [3, 117, 240, 377, 512, 600, 701, 777, 850, 999];
    site.make_cold();
    site.resume();
    let job = Holding::start(site.cluster(), &[format!("{id}:it")]);
    if taken(&site.cache()) >= BIG {
        return None;
    }
    let file = open(&job.input("it"));
    let mut block = vec![0; MIB];
    for at in BLOCKS.iter() {
        file.read_exact_at(&mut block, at * MIB as u64)
            .expect("it is read")
    }
    // Read-ahead, if any, arrives meanwhile.
    thread::sleep(Duration::from_secs(1));
    Some(taken(&site.cache()))
}

/// Time from opening an input to its first byte. The file is sparse, and moved into the storage
/// node's store, so the disk need not have space for it.
fn first_byte(dir: &Path) -> Rounds {
    let huge = dir.join("huge");
    File::create(&huge)
        .and_then(|file| file.set_len(HUGE))
        .expect("made");
    let mut site = Site::start(dir.join("h"), true);
    site.stop();

    let storage = site.dir.join("storage1");
    let (hash, _) = File::open(&huge)
        .and_then(content::hash_file)
        .expect("it is read");
    let id = FileId::of(hash).to_string();
    let place = storage.join("files").join(&id[..2]).join(&id[2..4]);
    fs::create_dir_all(&place)
        .and_then(|()| fs::rename(&huge, place.join(format!("{id}.dat"))))
        .expect("moved");

    let node = fs::read_to_string(storage.join("NODE")).expect("a node's id");
    let store = Store::open(&storage, node.trim().parse().expect("a node's id"))
        .expect("the store is not in use");
    store.check(FileId::of(hash)).expect("the file is intact");
    drop(store);

    site.resume();
    assert_eq!(site.put(&Site::stored(&storage, &id)), id);
    let rounds = (0..COLD_ROUNDS).map(|_| {
        site.make_cold();
        site.resume();
        let job = Holding::start(site.cluster(), &[format!("{id}:it")]);
        time(|| {
            open(&job.input("it"))
                .read_exact(&mut [0])
                .expect("it is read")
        })
    });
    Rounds::of(rounds.collect())
}

fn main() {
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    make_inputs(dir);
    let mut mounting = Site::start(dir.join("m"), true);
    let mut writing = Site::start(dir.join("w"), false);

    let ids = ["big", "tree"].map(|name| {
        let id = writing.put(&dir.join(name));
        assert_eq!(mounting.put(&dir.join(name)), id);
        id
    });
    {
        let job = Holding::start(mounting.cluster(), &[format!("{}:tree", ids[1])]);
        assert!(
            is_fuse(&job.inputs),
            "the worker cannot mount inputs on this machine"
        );
    }

    // SAFETY: `sched_getscheduler` takes no pointers and only reads the scheduling policy.
    let is_first = unsafe { libc::sched_getscheduler(0) } == libc::SCHED_FIFO;
    println!(
        "scheduled {}; ratios are speeds, the first column = 1\n",
        if is_first {
            "with real-time priority"
        } else {
            "as usual"
        }
    );

    let named: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| !word.starts_with('-'))
        .collect();
    let is_wanted = |part: &str| named.is_empty() || named.iter().any(|name| name == part);
    if is_wanted("warm") {
        warm(dir, &mounting, &writing, &ids);
    }
    mounting.make_cold();
    writing.make_cold();
    if is_wanted("cold") {
        cold(dir, &mut mounting, &mut writing, &ids);
    }
    drop(writing);
    if is_wanted("partial") {
        partial(dir, mounting, &ids[0]);
    }
}

fn partial(dir: &Path, mut mounting: Site, id: &str) {
    println!("\n| | result | target |\n|---|---|---|");
    let moved = ten_reads(&mut mounting, id);
    drop(mounting);
    let printed = moved.map_or(
        "everything, before the program started".to_owned(),
        |moved| format!("{:.1} MiB", moved as f64 / MIB as f64),
    );
    println!(
        "| data fetched for ten reads of 1 MiB from a file of 1 GiB | {printed} | <= 20 MiB |"
    );
    let printed = match moved {
        Some(_) => milliseconds(first_byte(dir).median),
        // Fetching the whole sparse file would need 10 GiB of real disk space.
        None => "not measured: the whole file would be fetched".to_owned(),
    };
    println!("| time until the first byte of a file of 10 GiB | {printed} | <= 100 ms |");
}
