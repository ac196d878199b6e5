//! Recognizes results that are an input with appended bytes. If several chunks append the same line,
//! their files are equal, but a local run would have all the lines.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use client::report::Failure;
use client::{Connection, ResultEntry, SeenFile};
use content::Hasher;
use wire::JobId;

/// Returns the names of the results that consist of the file that their job saw, and further bytes.
pub(super) fn appended_inputs<'a>(
    connection: &mut Connection,
    results: impl Iterator<Item = &'a (JobId, ResultEntry)>,
) -> Result<BTreeSet<Vec<u8>>, Failure> {
    let mut sent_by_job = BTreeMap::new();
    let mut appended = BTreeSet::new();
    for (job, result) in results {
        if !sent_by_job.contains_key(job) {
            let record = connection.job_by_id(*job)?;
            sent_by_job.insert(*job, connection.uploaded_files(&record)?);
        }

        let sent = sent_by_job[job].as_ref();
        let seen = sent.and_then(|sent| sent.seen(result.chunk, &result.entry.name));
        if let Some(SeenFile::Stored { length, hash }) = seen
            && length < result.entry.length
        {
            let mut prefix = PrefixHasher {
                hasher: Hasher::default(),
                left: length,
            };
            let mut list = connection.result_list([result]);
            connection.read_result(&mut list, result, &mut prefix)?;
            if prefix.hasher.finish() == hash {
                appended.insert(result.entry.name.clone());
            }
        }
    }
    Ok(appended)
}

/// Hashes the first `left` bytes that are written to it.
struct PrefixHasher {
    hasher: Hasher,
    left: u64,
}

impl io::Write for PrefixHasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.left.min(bytes.len() as u64);
        self.hasher.write_all(&bytes[..length as usize])?;
        self.left -= length;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
