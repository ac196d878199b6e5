//! Fetches the objects of a run's row into the cache, where they become ordinary inputs.
//!
//! A process with the permissions of the job's user connects to the store, and sends the bytes
//! through a pipe. It can access nothing that the user's program could not, and writes no files.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use content::{Expected, Hasher};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use wire::job::{
    OBJECTS_PATH, ObjectList, RemoteObject, RowUrl, STDIN_PATH, check_path, is_for_transfers,
};
use wire::limit::BLOCK_SIZE;
use wire::secret::SecretValue;
use wire::store::{STORES_VARIABLE, secret_name, store_line};
use wire::{AccountId, FileAddress, FileId, Hash, JobId, Record, bytes_text};

use crate::core::JobDetails;
use crate::host::directory::place_of;
use crate::host::subprocess;
use crate::lock;
use crate::mount::fetcher::{FileCache, InputError};
use crate::mount::listing::cache_upload_number;
use crate::stage::chunk_run::ChunkRun;
use crate::stage::layout::stored_input;
use crate::stage::stager::{InputFile, Stager};

/// Maximum number of fetched objects that a worker remembers.
const FETCHED_MAX: usize = 100_000;

/// Interval at which a download checks whether its run has ended.
const LOOK_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 250_000_000,
};

/// An object, and the input path at which a chunk finds it.
pub(crate) struct PlacedObject {
    pub(crate) to: Vec<u8>,
    pub(crate) object: RemoteObject,
}

/// The objects that this worker has fetched, by account, URL and version. Each is locked while it
/// is being fetched.
#[derive(Debug, Default)]
pub(crate) struct FetchedObjects(Mutex<BTreeMap<ObjectName, Arc<Mutex<Option<Fetched>>>>>);

type ObjectName = (AccountId, String, String);

#[derive(Clone, Copy, Debug)]
struct Fetched {
    hash: Hash,
    length: u64,
    /// The job for which the object was fetched.
    job: JobId,
}

/// The URLs among the inputs of a run's row.
pub(crate) fn urls_of(run: &ChunkRun) -> Vec<RowUrl> {
    let inputs = run.job.spec.project.chunk_inputs.iter();
    inputs.filter_map(|it| it.url_of(&run.values())).collect()
}

pub(crate) fn objects_of(run: &ChunkRun) -> Result<Vec<PlacedObject>, InputError> {
    let mut objects = Vec::new();
    for RowUrl { url, to, .. } in urls_of(run) {
        let listed = run.staged.objects.by_url.get(&url);
        for object in listed.ok_or_else(|| format!("{url} was not listed with the job"))? {
            let to = match &*object.path {
                "" => to.clone(),
                inner => [&to, &b"/"[..], inner.as_bytes()].concat(),
            };
            let object = object.clone();
            objects.push(PlacedObject { to, object });
        }
    }
    Ok(objects)
}

/// Removes the store settings from a run's secrets, so that its program does not get them. Returns
/// them as the value of `STORES_VARIABLE`.
pub(crate) fn take_stores(run: &mut ChunkRun) -> SecretValue {
    let job = run.job.clone();
    let mut lines = Vec::new();
    for prefix in &job.spec.command.stores {
        let settings = run.secrets.remove(&secret_name(prefix));
        lines.extend(
            settings
                .into_iter()
                .flat_map(|it| store_line(prefix, &it.0)),
        );
    }
    SecretValue(lines)
}

impl Stager {
    /// Returns the job's list of objects, which is empty if the job has none.
    pub(crate) fn object_list(&self, job: &JobDetails) -> Result<ObjectList, InputError> {
        let Some(position) = job.spec.input_at(OBJECTS_PATH) else {
            return Ok(ObjectList::default());
        };
        let bytes = self.read_whole(job.id, &stored_input(job, position))?;
        Ok(ObjectList::from_record(&bytes)?)
    }

    pub(crate) fn fetch_objects(
        &self,
        run: &ChunkRun,
        stores: &SecretValue,
    ) -> Result<Vec<InputFile>, InputError> {
        let mut files = Vec::new();
        for PlacedObject { to, object } in objects_of(run)? {
            if to != STDIN_PATH {
                check_path(&to).map_err(InputError::lasting)?;
            }
            let Fetched { hash, length, .. } = self.fetch_once(run, &object, stores)?;
            files.push(InputFile::of_cached(hash, length, place_of(&to)));
        }
        Ok(files)
    }

    fn fetch_once(
        &self,
        run: &ChunkRun,
        object: &RemoteObject,
        stores: &SecretValue,
    ) -> Result<Fetched, InputError> {
        let name = (run.job.account, object.url.clone(), object.version.clone());
        let place = {
            let mut all = lock(&self.context.objects.0);
            if all.len() >= FETCHED_MAX {
                all.clear();
            }
            all.entry(name).or_default().clone()
        };
        let mut known = lock(&place);

        let cache = &self.context.cache;
        let is_refresh = run
            .job
            .spec
            .cache
            .as_ref()
            .is_some_and(|it| it.is_refresh());
        if let Some(fetched) = known.filter(|it| !is_refresh || it.job == run.job.id) {
            let file = FileId::of(fetched.hash);
            cache.keep_for(self.job, file);
            if cache.holds(file, Some(fetched.hash)) {
                return Ok(fetched);
            }
        }

        self.check_space("the object needs", object.size.unwrap_or(0))?;
        let mut download = Download::start(self.download_command(run, object, stores)?, self, run)?;
        let (hash, length) = self.add_to_cache(&mut download)?;
        Ok(*known.insert(Fetched {
            hash,
            length,
            job: run.job.id,
        }))
    }

    fn download_command(
        &self,
        run: &ChunkRun,
        object: &RemoteObject,
        stores: &SecretValue,
    ) -> Result<Command, InputError> {
        if run.job.is_foreign {
            return Err("the job of another account does not get this worker's network".into());
        }

        let size = object.size.map_or(String::new(), |size| size.to_string());
        let mut command = subprocess::command("transfer");
        command.args(["get", "-", &object.url, &object.version, &size]);
        command.current_dir("/").env_clear();

        let mut variables = BTreeMap::new();
        for (name, value) in &run.job.spec.command.environment {
            variables.insert(bytes_text(name), OsStr::from_bytes(value));
        }
        for (name, value) in &run.secrets {
            variables.insert(name.clone(), OsStr::from_bytes(&value.0));
        }

        command.envs(variables.iter().filter(|(name, _)| is_for_transfers(name)));
        command.env(STORES_VARIABLE, OsStr::from_bytes(&stores.0));

        let user = self.context.user_rules.user_of(&run.job);
        if let Some(user) = user.map_err(InputError::lasting)? {
            command.uid(user.ids.user).gid(user.ids.group);
        }
        Ok(command)
    }

    /// Writes a file that only this worker has, and keeps it until the inputs are released. Returns
    /// its hash and length.
    pub(crate) fn add_to_cache(&self, from: &mut dyn Read) -> Result<(Hash, u64), InputError> {
        let cache = &self.context.cache;
        let upload = cache_upload_number();
        cache.store.begin(upload, None)?;

        let mut add = || {
            let mut hasher = Hasher::default();
            let mut length = 0;
            let mut block = Vec::new();
            while from
                .take(BLOCK_SIZE as u64)
                .read_to_end(&mut block)
                .map_err(InputError::lasting)?
                > 0
            {
                cache.store.write(upload, length, &block)?;
                hasher.update(&block);
                length += block.len() as u64;
                block.clear();
            }

            let hash = hasher.finish();
            cache.keep_for(self.job, FileId::of(hash));
            cache.store.commit(upload, Expected::Hash(hash), length)?;
            cache.update_size(FileId::of(hash));
            Ok((hash, length))
        };
        add().inspect_err(|_| cache.store.abort(upload))
    }
}

/// Reads the bytes that a transfer process fetches. End of file is reported only if the process
/// succeeded. Dropping this kills the process.
struct Download {
    child: Child,
    stdout: ChildStdout,
    has_run_ended: Arc<AtomicBool>,
}

impl Download {
    fn start(mut command: Command, stager: &Stager, run: &ChunkRun) -> Result<Self, InputError> {
        command.stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());

        let gate = lock(&stager.context.gate);
        let mut child = command.spawn().map_err(InputError::temporary)?;
        drop(gate);

        Ok(Self {
            stdout: child.stdout.take().expect("it is a pipe"),
            child,
            has_run_ended: run.has_ended.clone(),
        })
    }

    fn finish(&mut self) -> io::Result<()> {
        let printed = self.child.stderr.take().map(io::read_to_string);
        let status = self.child.wait()?;
        if status.success() {
            return Ok(());
        }

        let printed = printed.and_then(Result::ok).unwrap_or_default();
        let why = printed
            .lines()
            .last()
            .map(|it| it.trim_start_matches("zg: "));
        Err(io::Error::other(
            why.map_or(status.to_string(), str::to_owned),
        ))
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.has_run_ended.load(Ordering::Relaxed) {
            let mut pipe = [PollFd::new(&self.stdout, PollFlags::IN)];
            if poll(&mut pipe, Some(&LOOK_INTERVAL))? == 0 {
                continue;
            }

            return match self.stdout.read(buffer)? {
                0 => self.finish().map(|()| 0),
                count => Ok(count),
            };
        }
        Err(io::Error::other("the run has ended"))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        // An error means that the process has exited already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl InputFile {
    /// A whole file that exists only in the cache, which serves it only to callers that know its
    /// hash.
    pub(crate) fn of_cached(hash: Hash, length: u64, path: Vec<u8>) -> Self {
        let file = FileId::of(hash);
        Self {
            hash: Some(hash),
            file_length: Some(length),
            ..Self::new(FileAddress { file, piece: None }, path)
        }
    }
}
