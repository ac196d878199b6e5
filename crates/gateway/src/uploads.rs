//! Uploads that have not been stored yet, including interrupted ones that the client can resume.
//!
//! A file can be sent in parts if it has a name: its UUID, or an idempotency key that the client
//! chose. `Content-Range` gives the position of each part, as curl sends it when it resumes an
//! upload. Received data stays in a file in `upload_dir` for up to a day. When the disk is full,
//! the oldest unfinished uploads are removed. The file is locked while a request writes to it,
//! which also excludes other gateways that use the same directory.
//!
//! If an account has a `stored` quota, its uploads here may not exceed that quota in total. Storage
//! nodes decide whether a file fits into the rest of the quota, because only they know whether the
//! content is new.
//!
//! After a file is stored, its UUID is kept under the same name for a day: a client that did not
//! receive the response can ask again, and need not send the file again.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use ledger::Name;
use wire::quota::QuotaKind;
use wire::{ErrorCode, FileId, NodeId};

use crate::body::next_piece;
use crate::problem::Problem;

/// Files are removed after this long without a write.
const AGE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of unfinished uploads per account, and of remembered UUIDs. Beyond it, the oldest
/// are removed.
const FILES_MAX: usize = 1_000;
/// The extension of files that contain the UUID of a stored file.
const STORED: &str = "stored";
/// Maximum number of attempts to open and lock a file, which another request may remove between the
/// two steps.
const TRIES_MAX: u32 = 4;

/// Returns the name of an upload. It depends on the account, so that no other account can find the
/// upload.
pub fn name(account: Name, key: &str) -> String {
    wire::hex(&content::hash_bytes(format!("{account} {key}").as_bytes()).0)
}

pub struct UploadDir {
    /// Parent of the directories of all accounts.
    root: PathBuf,
    dir: PathBuf,
    /// The maximum size of a file, in bytes.
    size_max: u64,
    /// The account's `stored` quota, in bytes.
    stored_max: Option<u64>,
}

/// A file that was received, or its beginning. It is locked until it is dropped.
#[derive(Debug)]
pub struct ReceivedFile {
    file: File,
    pub path: PathBuf,
    pub received: u64,
    /// The length of the whole file; `None` if the client sent the whole file without specifying
    /// it.
    pub length: Option<u64>,
    /// The UUID under which the file was stored by an earlier request. It may have been deleted
    /// since.
    pub stored: Option<FileId>,
    /// True if a later request can resume the upload.
    has_name: bool,
}

impl ReceivedFile {
    pub fn is_complete(&self) -> bool {
        self.length.is_none_or(|length| length == self.received)
    }

    pub fn remove(&self) {
        // If this fails, `clean` removes the file later.
        let _ = fs::remove_file(&self.path);
    }

    /// Removes the upload, which is stored as `file`, and keeps this UUID for repeated requests.
    pub fn keep_id(&self, file: FileId) {
        if self.has_name {
            // If this fails, a repeated request has to send the file again.
            let _ = fs::write(self.path.with_extension(STORED), file.to_string());
        }
        self.remove();
    }
}

impl Drop for ReceivedFile {
    fn drop(&mut self) {
        if !self.has_name {
            self.remove();
        }
    }
}

/// The part of a file that a request contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Span {
    /// The offset of the first byte; `None` if the request only asks how much has been received.
    first: Option<u64>,
    /// The length of the whole file.
    length: Option<u64>,
}

impl Span {
    fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let Some(range) = text(CONTENT_RANGE).filter(|range| !range.is_empty()) else {
            return Ok(Self {
                first: Some(0),
                length: text(CONTENT_LENGTH).and_then(|length| length.parse().ok()),
            });
        };

        let wrong = || {
            let forms =
                "'bytes 0-99/300' sends a part, 'bytes */300' asks how much has been received";
            Problem::field("Content-Range", format!("'{range}' is malformed: {forms}"))
        };
        let (part, length) = range
            .strip_prefix("bytes ")
            .and_then(|range| range.split_once('/'))
            .ok_or_else(wrong)?;
        let number = |text: &str| text.parse::<u64>().map_err(|_| wrong());
        let length = number(length)?;

        if part == "*" {
            return Ok(Self {
                first: None,
                length: Some(length),
            });
        }

        let (first, last) = part.split_once('-').ok_or_else(wrong)?;
        let first = number(first)?;
        let last = number(last)?;
        if first > last || last >= length {
            return Err(wrong());
        }
        Ok(Self {
            first: Some(first),
            length: Some(length),
        })
    }
}

impl UploadDir {
    pub fn new(dir: PathBuf, size_max: u64) -> Self {
        Self {
            root: dir.clone(),
            dir,
            size_max,
            stored_max: None,
        }
    }

    /// Receives a file, or a part of the file with this name. A file without a name cannot be sent
    /// in parts.
    pub async fn receive(
        &self,
        name: Option<&str>,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<ReceivedFile, Problem> {
        let span = Span::of(headers)?;
        if span.length.is_some_and(|length| length > self.size_max) {
            return Err(self.too_large());
        }
        if let Some((length, max)) = span.length.zip(self.stored_max)
            && length > max
        {
            return Err(over_limit(length, max));
        }
        if name.is_none()
            && headers
                .get(CONTENT_RANGE)
                .is_some_and(|range| !range.is_empty())
        {
            let message =
                "to send a file in parts, PUT it to its UUID, or POST it with an Idempotency-Key";
            return Err(Problem::field("Content-Range", message));
        }

        // A client may use a key again, for the next day's file for example. The length
        // distinguishes most such files.
        let name = name
            .zip(span.length)
            .map(|(name, length)| format!("{name}-{length}"));
        let mut upload = self.open(name.as_deref(), span.length)?;
        let id = upload.path.with_extension(STORED);
        if span.first == Some(0) {
            // This may be another file of the same length, so it is stored in any case.
            let _ = fs::remove_file(id);
        } else if upload.received == 0 {
            upload.stored = fs::read_to_string(id).ok().and_then(|id| id.parse().ok());
        }

        if upload.stored.is_some() {
            upload.remove();
            let mut pieces = body.into_data_stream();
            while next_piece(&mut pieces).await?.is_some() {}
            return Ok(upload);
        }

        let Some(first) = span.first else {
            if upload.received == 0 {
                upload.remove();
            }
            return Ok(upload);
        };
        self.write_part(&mut upload, first, body).await?;
        Ok(upload)
    }

    /// Writes the body of a request to an upload, from the offset `first`.
    async fn write_part(
        &self,
        upload: &mut ReceivedFile,
        first: u64,
        body: Body,
    ) -> Result<(), Problem> {
        if first > upload.received {
            let message = format!(
                "only {} bytes have been received, but the part starts at {first}",
                upload.received
            );
            let hint = "To ask how much has been received, send an empty body with Content-Range: bytes */LENGTH";
            return Err(Problem::new(ErrorCode::PartMissing, message)
                .hint(hint)
                .received(upload.received));
        }

        // The part may overlap with what has been received.
        let truncated = upload
            .file
            .set_len(first)
            .and_then(|()| upload.file.seek(SeekFrom::Start(first)));
        truncated.map_err(|error| self.failed(&error))?;
        upload.received = first;

        self.make_space(upload.length.map_or(1, |length| length - first))?;
        let mut pieces = body.into_data_stream();
        while let Some(piece) = next_piece(&mut pieces).await? {
            upload.received += piece.len() as u64;
            if upload.received > upload.length.unwrap_or(self.size_max) {
                upload.remove();
                return Err(self.too_large());
            }

            if let Err(problem) = self.keep_within_limit(piece.len() as u64) {
                upload.remove();
                return Err(problem);
            }

            // Check again, because concurrent uploads use disk space too.
            self.make_space(1)?;
            upload
                .file
                .write_all(&piece)
                .map_err(|error| self.failed(&error))?;
        }
        Ok(())
    }

    /// Ensures that the account's uploads stay within its quota after `more` bytes are added. If
    /// necessary, removes idle uploads, oldest first.
    fn keep_within_limit(&self, more: u64) -> Result<(), Problem> {
        let Some(max) = self.stored_max else {
            return Ok(());
        };

        let uploads = list(&self.dir, false);
        let length_of = |path| fs::metadata(path).map_or(0, |found| found.len());
        let mut needed = more + uploads.iter().map(|(_, path)| length_of(path)).sum::<u64>();
        for (_, path) in &uploads {
            if needed > max
                && let Some(length) = idle_length(path)
            {
                remove_idle(path);
                needed = needed.saturating_sub(length);
            }
        }

        if needed > max {
            return Err(over_limit(needed, max));
        }
        Ok(())
    }

    fn too_large(&self) -> Problem {
        Problem::new(
            ErrorCode::BodyTooLarge,
            format!("limit is {} bytes", self.size_max),
        )
    }

    /// Returns the upload directory of an account. The number of uploads is limited per account,
    /// and a quota may also limit their total size.
    pub fn of(&self, account: Name, stored_max: Option<u64>) -> Result<Self, Problem> {
        self.make_dir().map_err(|error| self.failed(&error))?;
        Ok(Self {
            root: self.root.clone(),
            dir: self.dir.join(account.to_string()),
            size_max: self.size_max,
            stored_max,
        })
    }

    fn all_dirs(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.root)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        entries
            .filter(|path| path.is_dir())
            .chain([self.root.clone()])
            .collect()
    }

    fn failed(&self, error: &io::Error) -> Problem {
        tracing::error!(upload_dir = %self.dir.display(), %error, "cannot write an upload");
        match error.kind() {
            io::ErrorKind::StorageFull => {
                Problem::new(ErrorCode::DiskFull, "the gateway's disk is full")
            }
            _ => Problem::internal("the gateway cannot write the upload; its log has the cause"),
        }
    }

    /// Creates the directory, and checks that only this user can access it. This matters because
    /// the gateway deletes old files there, and under /var/tmp another user could have created the
    /// directory first, or put a symlink in its place.
    fn make_dir(&self) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)?;
        let found = fs::symlink_metadata(&self.dir)?;
        let is_own = found.is_dir()
            && found.uid() == rustix::process::geteuid().as_raw()
            && found.mode() & 0o077 == 0;
        let why = "must be a directory of the gateway's user with mode 700";
        if is_own {
            Ok(())
        } else {
            Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
        }
    }

    /// Opens and locks the file for an upload; it is empty if nothing has been received.
    fn open(&self, name: Option<&str>, length: Option<u64>) -> Result<ReceivedFile, Problem> {
        let failed = |error: io::Error| self.failed(&error);
        self.make_dir().map_err(failed)?;
        self.clean(FILES_MAX - 1);

        let path = self
            .dir
            .join(name.map_or_else(|| NodeId::random().to_string(), str::to_owned));
        for _ in 0..TRIES_MAX {
            let mut options = File::options();
            let options = options
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600);
            let file = options.open(&path).map_err(failed)?;
            match file.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => {
                    let is_complete = file
                        .metadata()
                        .is_ok_and(|found| Some(found.len()) == length);
                    return Err(Problem::busy(if is_complete {
                        "the whole file has been received and is being stored"
                    } else {
                        "another request is sending this file; if it is interrupted, it ends after 10 s"
                    }));
                }
                Err(TryLockError::Error(error)) => return Err(failed(error)),
            }

            let found = file.metadata().map_err(failed)?;
            // Another request may have removed the file before it was locked.
            if found.nlink() > 0 {
                let received = found.len();
                let has_name = name.is_some();
                return Ok(ReceivedFile {
                    file,
                    path,
                    received,
                    length,
                    stored: None,
                    has_name,
                });
            }
        }
        Err(Problem::busy(
            "too many requests for this file at the same time",
        ))
    }

    /// Ensures that `needed` bytes are free, in addition to the space reserved for other programs.
    /// If necessary, removes idle unfinished uploads, oldest first. Removes nothing if that would
    /// not free enough space.
    fn make_space(&self, needed: u64) -> Result<(), Problem> {
        let free =
            || node::disk::free_bytes(&self.dir).saturating_sub(node::disk::WORKER_FREE_BYTES_MIN);
        if free() >= needed {
            return Ok(());
        }
        let mut unfinished: Vec<_> = self
            .all_dirs()
            .iter()
            .flat_map(|dir| list(dir, false))
            .collect();
        unfinished.sort_unstable_by(|one, other| other.cmp(one));
        let idle = unfinished
            .into_iter()
            .filter_map(|(_, path)| Some((idle_length(&path)?, path)));
        let idle: Vec<(u64, PathBuf)> = idle.collect();
        if idle
            .iter()
            .fold(free(), |sum, (length, _)| sum.saturating_add(*length))
            >= needed
        {
            for (_, path) in idle {
                remove_idle(&path);
                if free() >= needed {
                    return Ok(());
                }
            }
        }
        Err(self.failed(&io::ErrorKind::StorageFull.into()))
    }

    /// Removes files that are too old, and the oldest ones of this account until at most
    /// `files_max` of each kind are left.
    fn clean(&self, files_max: usize) {
        for dir in self.all_dirs() {
            let files_max = if dir == self.dir {
                files_max
            } else {
                usize::MAX
            };
            for are_stored in [false, true] {
                let found = list(&dir, are_stored);
                let surplus = found.len().saturating_sub(files_max);
                for (at, (age, path)) in found.iter().enumerate() {
                    if at < surplus || *age > AGE_MAX {
                        remove_idle(path);
                    }
                }
            }
        }
    }
}

fn over_limit(needed: u64, max: u64) -> Problem {
    let [needed, max] = [needed, max].map(|bytes| QuotaKind::Stored.text(bytes));
    let message =
        format!("the quota 'stored' of this account is {max}, and its uploads need {needed}");
    Problem::new(ErrorCode::NotAllowed, message)
        .hint("Send less, or ask an operator: zg user quota NAME --stored SIZE")
}

/// Lists either the remembered UUIDs (`are_stored`) or the unfinished uploads, each with its age,
/// oldest first.
fn list(dir: &Path, are_stored: bool) -> Vec<(Duration, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let entries = entries
        .filter(|entry| entry.path().extension().is_some_and(|end| end == STORED) == are_stored);
    let aged = |entry: fs::DirEntry| {
        let metadata = entry.metadata().ok().filter(fs::Metadata::is_file)?;
        Some((
            metadata.modified().ok()?.elapsed().unwrap_or_default(),
            entry.path(),
        ))
    };
    let mut found: Vec<_> = entries.filter_map(aged).collect();
    found.sort_unstable_by(|one, other| other.cmp(one));
    found
}

/// Opens and locks a file; `None` if a request writes to it.
fn lock_idle(path: &Path) -> Option<File> {
    // NFS grants an exclusive lock only on a file that is open for writing.
    let file = File::options().write(true).open(path).ok()?;
    file.try_lock().ok()?;
    Some(file)
}

/// Returns the length of a file; `None` if a request writes to it.
fn idle_length(path: &Path) -> Option<u64> {
    Some(lock_idle(path)?.metadata().ok()?.len())
}

/// Removes a file, unless a request writes to it.
fn remove_idle(path: &Path) {
    if lock_idle(path).is_some_and(|_lock| fs::remove_file(path).is_ok()) {
        tracing::info!(path = %path.display(), "removed an unfinished upload");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::time::SystemTime;

    use super::*;

    fn range(text: &str) -> HeaderMap {
        HeaderMap::from_iter([(CONTENT_RANGE, text.parse().unwrap())])
    }

    fn receive(
        uploads: &UploadDir,
        name: &str,
        headers: &HeaderMap,
        body: &'static str,
    ) -> Result<ReceivedFile, Problem> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(uploads.receive(Some(name), headers, body.into()))
    }

    #[test]
    fn a_file_is_assembled_from_parts_without_gaps() {
        let dir = tempfile::tempdir().unwrap();
        let uploads = || UploadDir::new(dir.path().join("uploads"), 100);
        let send = |headers, body| receive(&uploads(), "a-1", &range(headers), body);

        assert_eq!(send("bytes */10", "").unwrap().received, 0);
        assert!(!send("bytes 0-3/10", "0123").unwrap().is_complete());
        let refused = send("bytes 5-9/10", "56789").unwrap_err();
        assert!(
            refused.code() == "part_missing" && refused.message().contains("only 4 bytes"),
            "{refused:?}"
        );

        // The next part overlaps with what has been received.
        let whole = send("bytes 2-9/10", "23456789").unwrap();
        assert!(whole.is_complete());
        assert_eq!(fs::read(&whole.path).unwrap(), b"0123456789");
        assert_eq!(
            send("bytes */10", "").unwrap_err().code(),
            Problem::busy("").code(),
            "another request has locked it"
        );

        whole.remove();
        drop(whole);
        assert_eq!(send("bytes */10", "").unwrap().received, 0);
        assert_eq!(
            send("bytes 0-9/10", "0123456789a").unwrap_err().code(),
            "body_too_large"
        );

        for wrong in [
            "bytes 0-9/*",
            "bytes 9-0/10",
            "bytes 0-10/10",
            "lines 0-1/2",
            "bytes 1/2",
        ] {
            assert_eq!(
                send(wrong, "").unwrap_err().code(),
                "field_invalid",
                "{wrong}"
            );
        }
        assert_eq!(
            send("bytes 0-1/101", "").unwrap_err().code(),
            "body_too_large"
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "file times are in system time")]
    fn old_and_surplus_uploads_are_removed_unless_a_request_writes_to_them() {
        let dir = tempfile::tempdir().unwrap();
        let uploads = UploadDir::new(dir.path().join("uploads"), 100);
        let begin = |name: &str, hours: u64| {
            let upload = receive(&uploads, name, &range("bytes 0-0/10"), "x").unwrap();
            upload
                .file
                .set_modified(SystemTime::now() - Duration::from_secs(hours * 3_600))
                .unwrap();
            upload
        };
        let left = || {
            let mut names: Vec<_> = fs::read_dir(&uploads.dir)
                .unwrap()
                .map(|entry| entry.unwrap().file_name())
                .collect();
            names.sort();
            names
        };

        let _held = begin("a", 30);
        for (name, hours) in [("b", 25), ("c", 3), ("d", 2)] {
            drop(begin(name, hours));
        }
        uploads.clean(FILES_MAX);
        assert_eq!(left(), ["a-10", "c-10", "d-10"]);
        uploads.clean(2);
        assert_eq!(
            left(),
            ["a-10", "c-10", "d-10"],
            "the oldest is in use, but counts"
        );

        assert_eq!(
            uploads.make_space(u64::MAX).unwrap_err().code(),
            "disk_full"
        );
        assert_eq!(
            left(),
            ["a-10", "c-10", "d-10"],
            "nothing is removed if that would not make enough room"
        );
        uploads.clean(1);
        assert_eq!(left(), ["a-10", "d-10"]);
    }

    #[test]
    fn a_client_that_missed_the_response_need_not_send_the_file_again() {
        let dir = tempfile::tempdir().unwrap();
        let uploads = UploadDir::new(dir.path().join("uploads"), 100);
        let send = |headers, body| receive(&uploads, "backup", &range(headers), body);
        let file: FileId = "00112233-4455-8677-8899-aabbccddeeff".parse().unwrap();
        let whole = send("bytes 0-3/4", "0123").unwrap();
        let busy = send("bytes */4", "").unwrap_err();
        assert!(busy.message().contains("being stored"), "{busy:?}");
        whole.keep_id(file);
        drop(whole);
        assert_eq!(send("bytes */4", "").unwrap().stored, Some(file));
        assert_eq!(
            send("bytes 2-3/4", "23").unwrap().stored,
            Some(file),
            "the answer to the last part was lost"
        );
        // The next day's file has the same key.
        let other = send("bytes */5", "").unwrap();
        assert_eq!((other.stored, other.received), (None, 0));
        drop(other);
        let other = send("bytes 0-1/4", "ab").unwrap();
        assert_eq!((other.stored, other.received), (None, 2));
        drop(other);
        assert_eq!(send("bytes */4", "").unwrap().received, 2);
    }

    #[test]
    fn a_directory_that_other_users_can_access_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let real = dir.path().join("real");
        let link = dir.path().join("link");
        fs::create_dir(&real).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        for (mode, path, code) in [
            (0o700, &link, "internal"),
            (0o777, &real, "internal"),
            (0o700, &real, ""),
        ] {
            fs::set_permissions(&real, fs::Permissions::from_mode(mode)).unwrap();
            let received = receive(
                &UploadDir::new(path.clone(), 100),
                "a",
                &range("bytes */10"),
                "",
            );
            assert_eq!(
                received
                    .err()
                    .map_or_default(|refused| refused.code().to_owned()),
                code
            );
        }
    }

    #[test]
    fn the_uploads_of_an_account_stay_within_its_quota() {
        let dir = tempfile::tempdir().unwrap();
        let all = UploadDir::new(dir.path().join("uploads"), 100);
        let uploads = all.of("mal".parse().unwrap(), Some(10)).unwrap();
        let part = range("bytes 0-5/8");
        assert!(receive(&uploads, "large", &range("bytes 0-0/11"), "a").is_err());

        let open = receive(&uploads, "first", &part, "abcdef").unwrap();
        let refused = receive(&uploads, "second", &part, "abcdef").unwrap_err();
        assert!(refused.message().contains("the quota 'stored'"));

        // An interrupted upload is evicted in favor of a new one.
        drop(open);
        receive(&uploads, "second", &part, "abcdef").unwrap();
        assert_eq!(list(&uploads.dir, false).len(), 1);
    }
}
