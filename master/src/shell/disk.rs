//! The disk of a master: a thread for the log and a thread for snapshots.
//!
//! The log is stored by raft-engine. All writes that are queued when the log thread is free share
//! one fsync. If an fsync fails, it is unknown which data is durable, so the process aborts and
//! recovers at the next start.
//!
//! A full disk is handled in two steps. If less than `free_bytes_min` is free, the core receives
//! `DiskLow` and refuses new jobs and files, but still accepts requests that end or delete
//! something. If less than a quarter of that is free, nothing is written: the core receives
//! `DiskFull`, and the log thread waits for space. Snapshots wait for space too, but the core is
//! not notified of that.

use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use node::channel::{Inbox, Orders, Outbox, RecvTimeoutError, to_helper, to_owner};
use node::disk::free_bytes;
use node::metrics::Histogram;
use node::{Bell, Clock};
use raft::eraftpb::{Entry, HardState};
use raft_engine::{Command, Engine, LogBatch, MessageExt, ReadableSize};
use rustix::io::Errno;

use crate::core::{Persist, Recovered, Ticket};

use super::data_dir::LOG;
use super::load_error::LoadError;
use super::mark::SyncMark;
use super::{panics, snapshot};

/// The id of this master's only log. raft-engine can store several logs.
const GROUP: u64 = 1;
const HARD_STATE: &[u8] = b"hard_state";
/// Key under which the sequence number of the last write is stored, little-endian. See `mark`.
const WRITE: &[u8] = b"write";
/// Key under which the index of the last deleted entry is stored, little-endian. The snapshot must
/// cover all entries up to it.
const COMPACTED: &[u8] = b"compacted";

/// Start of each log file of raft-engine: magic bytes and version. The alignment follows, in 8
/// bytes.
const FILE_HEAD: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5\0\0\0\0\0\0\0\x02";

/// Maximum number of commands in the channel to the log thread. Further commands wait in
/// `DiskThreads::waiting`.
const COMMANDS_MAX: usize = 1_024;
/// Maximum size in bytes of the entries in one write.
const WRITE_SIZE_MAX: usize = 16 * wire::limit::MIB;
/// How often the free space of a full disk is checked.
const FULL_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// 1/`UNTOUCHED_PART` of `free_bytes_min` is never used, because a write that fails halfway would
/// abort the master.
const UNTOUCHED_PART: u64 = 4;

/// An event from the disk threads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum DiskEvent {
    /// All data up to this ticket is durable.
    Persisted(Ticket),
    SnapshotSaved(Ticket),
    /// There is no space for the log. The write is retried, so a `Persisted` follows once space is
    /// available.
    Full,
    /// The free space fell below `free_bytes_min`, or rose above it.
    Low(bool),
}

enum LogCommand {
    Persist(Persist),
    Compact { index: u64 },
}

/// A snapshot to make durable.
struct SnapshotCommand {
    ticket: Ticket,
    index: u64,
    bytes: Vec<u8>,
}

/// Queues commands for the disk threads and returns their events.
pub(super) struct DiskThreads {
    commands: Orders<LogCommand>,
    /// Commands that do not fit into the channel. Their number is limited, because the core limits
    /// its backlog.
    waiting: VecDeque<LogCommand>,
    saves: Orders<SnapshotCommand>,
    /// Snapshots that wait to be saved. There are at most two: this master's own snapshot, and one
    /// from the leader.
    waiting_saves: VecDeque<SnapshotCommand>,
    done: Inbox<DiskEvent>,
    /// Duration of writes to the log, including fsync.
    pub(super) log_writes: Arc<Histogram>,
    threads: [JoinHandle<()>; 2],
}

struct LogEntries;

impl MessageExt for LogEntries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

impl DiskThreads {
    /// Reads the log and the newest snapshot, and starts the threads.
    pub(super) fn open(
        dir: &Path,
        free_bytes_min: u64,
        bell: &Bell,
    ) -> Result<(Self, Recovered), LoadError> {
        let OpenedDisk {
            engine,
            last_write,
            mark,
            recovered,
        } = OpenedDisk::read(dir, engine_config())?;
        let (outbox, done) = to_owner(COMMANDS_MAX, bell);
        let (commands, command_rx) = to_helper(COMMANDS_MAX);
        let (saves, save_rx) = to_helper(1);
        let log_writes = Arc::<Histogram>::default();

        let mut log = LogThread {
            engine,
            last_write,
            mark,
            dir: dir.to_owned(),
            free_bytes_min,
            is_low: false,
            done: outbox.clone(),
            writes: log_writes.clone(),
        };
        let log_thread = spawn("master-log", move || log.run(&command_rx))?;

        let saver = SnapshotThread {
            dir: dir.to_owned(),
            free_bytes_min,
            done: outbox,
        };
        let snapshot_thread = spawn("master-snapshot", move || saver.run(&save_rx))?;

        let threads = [log_thread, snapshot_thread];
        let disk = Self {
            commands,
            waiting: VecDeque::new(),
            saves,
            waiting_saves: VecDeque::new(),
            done,
            log_writes,
            threads,
        };
        Ok((disk, recovered))
    }

    pub(super) fn persist(&mut self, persist: Persist) {
        self.waiting.push_back(LogCommand::Persist(persist));
    }

    pub(super) fn compact(&mut self, index: u64) {
        self.waiting.push_back(LogCommand::Compact { index });
    }

    pub(super) fn save_snapshot(&mut self, ticket: Ticket, index: u64, bytes: Vec<u8>) {
        self.waiting_saves.push_back(SnapshotCommand {
            ticket,
            index,
            bytes,
        });
    }

    /// Moves queued commands to the threads.
    pub(super) fn forward(&mut self) {
        forward(&mut self.waiting, &self.commands);
        forward(&mut self.waiting_saves, &self.saves);
    }

    pub(super) fn next_event(&self) -> Option<DiskEvent> {
        self.done.try_recv().ok()
    }

    /// Waits for the threads to exit. Commands that were not forwarded to them are dropped, which
    /// is safe because they were never acknowledged.
    pub(super) fn close(self) {
        let Self {
            commands,
            saves,
            done,
            threads,
            ..
        } = self;
        drop((commands, saves, done));
        for thread in threads {
            // A panic in the thread has aborted the process already.
            let _ = thread.join();
        }
    }
}

/// Moves items to a thread until its channel is full.
fn forward<T>(waiting: &mut VecDeque<T>, to: &Orders<T>) {
    use node::channel::TrySendError::{Disconnected, Full};
    while let Some(item) = waiting.pop_front() {
        match to.try_send(item) {
            Ok(()) => {}
            Err(Full(item)) => return waiting.push_front(item),
            Err(Disconnected(_)) => panic!("the disk threads run until the process ends"),
        }
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, LoadError> {
    let guarded = move || {
        // After a panic it is unknown which data is durable. raft-engine panics if an fsync fails.
        let _guard = node::AbortOnPanic;
        work();
    };
    thread::Builder::new()
        .name(name.into())
        .spawn(guarded)
        .map_err(LoadError::Thread)
}

/// The settings of raft-engine, except the directory.
fn engine_config() -> raft_engine::Config {
    raft_engine::Config {
        // Above this total size, raft-engine rewrites and deletes old log files.
        purge_threshold: ReadableSize::mb(32),
        target_file_size: ReadableSize::mb(8),
        enable_log_recycle: true,
        ..raft_engine::Config::default()
    }
}

/// The content of an undamaged directory.
struct OpenedDisk {
    engine: Engine,
    last_write: u64,
    mark: SyncMark,
    recovered: Recovered,
}

impl OpenedDisk {
    fn read(dir: &Path, config: raft_engine::Config) -> Result<Self, LoadError> {
        let path = dir.join(LOG);
        check_heads(&path)?;

        // raft-engine panics on some damaged files.
        let (engine, entries, hard_state) = panics::caught(|| {
            let engine = Engine::open(raft_engine::Config {
                dir: path.to_string_lossy().into_owned(),
                ..config
            })?;
            let (entries, hard_state) = read_log(&engine)?;
            Ok((engine, entries, hard_state))
        })
        .unwrap_or_else(|panic| Err(error_of_panic(panic.message)))
        .map_err(|source| {
            if is_damage(&source) {
                damaged(&path, &source)
            } else {
                LoadError::Log {
                    path: path.clone(),
                    source,
                }
            }
        })?;

        let last_write = number(&engine, WRITE);
        let compacted = number(&engine, COMPACTED);
        let mark = SyncMark::open(dir, last_write == 0)?;
        if last_write < mark.synced {
            let what = format!(
                "it ends at write {last_write}, but write {} was acknowledged",
                mark.synced
            );
            return Err(damaged(&path, &what));
        }

        let snapshot = snapshot::load(dir, compacted)?;
        Ok(Self {
            engine,
            last_write,
            mark,
            recovered: Recovered {
                snapshot,
                entries,
                hard_state,
            },
        })
    }
}

/// Converts a panic of raft-engine to an error. A panic means damage, unless its message shows a
/// failed system call that ran out of descriptors, memory or threads.
fn error_of_panic(message: String) -> raft_engine::Error {
    let shortage = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN]
        .into_iter()
        .map(io::Error::from)
        .find(|error| {
            message.contains(&format!("{error:?}")) || message.contains(&error.to_string())
        });
    match shortage {
        Some(error) => error.into(),
        None => raft_engine::Error::Corruption(message),
    }
}

fn damaged(log: &Path, what: &dyn Display) -> LoadError {
    LoadError::Damaged(format!("log {} is damaged: {what}", log.display()))
}

/// Refuses log files whose header has a nonzero alignment. This program never writes one, so the
/// header is damaged, and raft-engine would allocate a buffer of that size.
fn check_heads(log: &Path) -> Result<(), LoadError> {
    let failed = |source: io::Error| LoadError::Log {
        path: log.to_owned(),
        source: source.into(),
    };
    let files = match fs::read_dir(log) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
    };
    for file in files {
        let path = file.map_err(failed)?.path();
        let mut head = [0; FILE_HEAD.len() + 8];
        let is_read = path.is_file()
            && File::open(&path)
                .map_err(failed)?
                .read_exact(&mut head)
                .is_ok();
        if is_read && head.starts_with(FILE_HEAD) && head[FILE_HEAD.len()..] != [0; 8] {
            return Err(damaged(&path, &"the file header is invalid"));
        }
    }
    Ok(())
}

/// Reads the log and the newest snapshot of a master that is not running.
pub(super) fn read(dir: &Path) -> Result<Recovered, LoadError> {
    OpenedDisk::read(dir, engine_config()).map(|opened| opened.recovered)
}

/// True if the content of the log is damaged, rather than inaccessible.
fn is_damage(error: &raft_engine::Error) -> bool {
    use io::ErrorKind as K;
    use raft_engine::Error as E;
    match error {
        E::Corruption(_) | E::Codec(_) | E::Protobuf(_) | E::EntryCompacted | E::EntryNotFound => {
            true
        }
        E::Io(error) => {
            matches!(
                error.kind(),
                K::UnexpectedEof | K::InvalidData | K::InvalidInput
            ) || error.raw_os_error() == Some(libc::EIO)
        }
        // Any other error of this kind means that another process uses the directory.
        E::Other(error) => error.to_string().contains("Decompression failed"),
        E::InvalidArgument(_) | E::TryAgain(_) | E::Full => false,
    }
}

fn read_log(engine: &Engine) -> raft_engine::Result<(Vec<Entry>, HardState)> {
    let mut entries = Vec::new();
    if let (Some(first), Some(last)) = (engine.first_index(GROUP), engine.last_index(GROUP)) {
        engine.fetch_entries_to::<LogEntries>(GROUP, first, last + 1, None, &mut entries)?;
    }
    Ok((
        entries,
        engine.get_message(GROUP, HARD_STATE)?.unwrap_or_default(),
    ))
}

/// Reads the number stored under `name`. Returns 0 if it does not exist.
fn number(engine: &Engine, name: &[u8]) -> u64 {
    let number = engine
        .get(GROUP, name)
        .and_then(|bytes| bytes.try_into().ok());
    number.map_or(0, u64::from_le_bytes)
}

struct LogThread {
    engine: Engine,
    last_write: u64,
    mark: SyncMark,
    dir: PathBuf,
    free_bytes_min: u64,
    /// The last value that was sent to the core.
    is_low: bool,
    done: Outbox<DiskEvent>,
    writes: Arc<Histogram>,
}

impl LogThread {
    fn run(&mut self, commands: &node::channel::Receiver<LogCommand>) {
        while let Some(first) = self.next_command(commands) {
            let mut compact = None;
            let mut persists: Vec<Persist> = Vec::new();
            let mut size = 0;
            // Queued commands share the write.
            for command in std::iter::once(first).chain(commands.try_iter()) {
                match command {
                    LogCommand::Persist(persist) => {
                        size += persist
                            .entries
                            .iter()
                            .map(|entry| entry.data.len())
                            .sum::<usize>();
                        persists.push(persist);
                    }
                    LogCommand::Compact { index } => compact = Some(index),
                }
                if size >= WRITE_SIZE_MAX {
                    break;
                }
            }

            if let Some(last) = persists.last().map(|persist| persist.ticket) {
                if !self.wait_for_space(size as u64) {
                    return;
                }
                self.write(&persists);
                if self.done.send(DiskEvent::Persisted(last)).is_err() {
                    return;
                }
            }

            if let Some(index) = compact {
                self.compact(index);
            }
        }
    }

    /// Waits for a command. While space is low, it also polls the free space: new jobs are refused
    /// then, so no command may arrive to trigger a check.
    fn next_command(
        &mut self,
        commands: &node::channel::Receiver<LogCommand>,
    ) -> Option<LogCommand> {
        loop {
            if !self.is_low {
                return commands.recv().ok();
            }
            match commands.recv_timeout(FULL_RETRY_INTERVAL) {
                Ok(command) => return Some(command),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => {
                    self.look()?;
                }
            }
        }
    }

    /// Returns the free space, and notifies the core when it crosses `free_bytes_min`. `None` if
    /// the shell has shut down.
    fn look(&mut self) -> Option<u64> {
        let free = free_bytes(&self.dir);
        let is_low = free < self.free_bytes_min;
        if is_low != self.is_low {
            let dir = self.dir.display();
            let free_bytes_min = self.free_bytes_min;
            if is_low {
                tracing::error!(%dir, free, free_bytes_min, "the disk is almost full: refusing new jobs and files");
            } else {
                tracing::info!(%dir, free, free_bytes_min, "the disk has free space again");
            }
            self.is_low = is_low;
            self.done.send(DiskEvent::Low(is_low)).ok()?;
        }
        Some(free)
    }

    /// Waits until there is space for a write of `size` bytes, and meanwhile reports a full disk to
    /// the core. Returns false if the shell has shut down.
    fn wait_for_space(&mut self, size: u64) -> bool {
        let needed = (self.free_bytes_min / UNTOUCHED_PART).saturating_add(size);
        let mut is_reported = false;
        loop {
            let Some(free) = self.look() else {
                return false;
            };
            if free >= needed {
                return true;
            }
            if !is_reported {
                tracing::error!(dir = %self.dir.display(), free, needed, "the disk is full: refusing all requests");
                is_reported = true;
            }
            if self.done.send(DiskEvent::Full).is_err() {
                return false;
            }
            thread::park_timeout(FULL_RETRY_INTERVAL);
        }
    }

    fn write(&mut self, persists: &[Persist]) {
        let mut batch = LogBatch::default();
        for persist in persists {
            if let Some((index, _)) = persist.snapshot {
                // `Clean` also deletes the hard state and the numbers, which are written again
                // below.
                batch.add_command(GROUP, Command::Clean);
                batch
                    .put(GROUP, COMPACTED.to_vec(), index.to_le_bytes().to_vec())
                    .expect("the key is valid");
            }
            batch
                .add_entries::<LogEntries>(GROUP, &persist.entries)
                .expect("the entries are consecutive");
        }

        let hard_state = &persists
            .last()
            .expect("a write has at least one `Persist`")
            .hard_state;
        batch
            .put_message(GROUP, HARD_STATE.to_vec(), hard_state)
            .expect("a hard state can be encoded");

        let clock = Clock::new();
        let began_at = Clock::new().now();
        self.last_write += 1;
        batch
            .put(
                GROUP,
                WRITE.to_vec(),
                self.last_write.to_le_bytes().to_vec(),
            )
            .expect("the key is valid");
        self.engine
            .write(&mut batch, true)
            .expect("a failed write aborts the process");
        self.mark.set(self.last_write);
        self.writes.observe(clock.now().since(began_at));
    }

    /// Deletes entries up to `index`, and log files without entries.
    fn compact(&self, index: u64) {
        let mut batch = LogBatch::default();
        batch.add_command(GROUP, Command::Compact { index: index + 1 });
        batch
            .put(GROUP, COMPACTED.to_vec(), index.to_le_bytes().to_vec())
            .expect("the key is valid");
        let written = self.engine.write(&mut batch, false).map(drop);
        if let Err(error) = written.and_then(|()| self.engine.purge_expired_files().map(drop)) {
            // The log is intact. It only takes more space than necessary.
            tracing::warn!(%error, "cannot delete old log files");
        }
    }
}

struct SnapshotThread {
    dir: PathBuf,
    free_bytes_min: u64,
    done: Outbox<DiskEvent>,
}

impl SnapshotThread {
    fn run(self, commands: &node::channel::Receiver<SnapshotCommand>) {
        let mut waiting = VecDeque::new();
        while let Some(SnapshotCommand {
            ticket,
            index,
            bytes,
        }) = waiting.pop_front().or_else(|| commands.recv().ok())
        {
            if !self.wait_for_space(bytes.len() as u64, commands, &mut waiting) {
                return;
            }
            snapshot::save(&self.dir, index, bytes).expect("a failed write aborts the process");
            if self.done.send(DiskEvent::SnapshotSaved(ticket)).is_err() {
                return;
            }
        }
    }

    /// Waits until there is space for a snapshot of `size` bytes. The core is not notified, because
    /// the log can still grow. Returns false if the shell has shut down.
    fn wait_for_space(
        &self,
        size: u64,
        commands: &node::channel::Receiver<SnapshotCommand>,
        waiting: &mut VecDeque<SnapshotCommand>,
    ) -> bool {
        let free_bytes_min = self.free_bytes_min.saturating_add(size);
        let mut is_reported = false;
        loop {
            let free = free_bytes(&self.dir);
            if free >= free_bytes_min {
                return true;
            }
            if !is_reported {
                let dir = self.dir.display();
                tracing::error!(%dir, free, free_bytes_min, "the disk is full: a snapshot waits");
                is_reported = true;
            }
            match commands.recv_timeout(FULL_RETRY_INTERVAL) {
                Ok(command) => waiting.push_back(command),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }
}

#[cfg(test)]
mod damage_tests;

#[cfg(test)]
mod tests;
