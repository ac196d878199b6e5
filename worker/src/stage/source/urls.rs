//! Fetches the objects of a run's row into the cache, where they become ordinary inputs.
//!
//! Each job has one process with the permissions of its user, which connects to the stores and
//! sends the bytes through a pipe. It can access nothing that the user's program could not, and
//! writes no files.

mod downloader;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;

use job::store::{STORES_VARIABLE, secret_name, store_line};
use job::{ObjectList, RemoteObject, RowUrl, is_for_transfers};
use parking_lot::Mutex;
use wire::job::{InputRole, TablePart};
use wire::path::check_path;
use wire::secret::{SecretValue, SecretValues};
use wire::{AccountId, FileId, Hash, JobId, Record, bytes_text};

use crate::core::JobDetails;
use crate::host::directory::place_of;
use crate::host::environment::WorkerVariables;
use crate::host::subprocess;
use crate::host::user::UserRules;
use crate::mount::fetcher::{FileCache, InputError};
use crate::plan::chunk::Chunk;

use crate::stage::input_file::{InputFile, stored_input};
use crate::stage::stored_files::StoredFiles;
use downloader::Downloader;

/// Maximum number of fetched objects that a worker remembers.
const FETCHED_MAX: usize = 100_000;

/// Larger objects are fetched only when their run has a slot, in bytes.
const AHEAD_SIZE_MAX: u64 = 4 << 20;
/// Number of objects of one range that are fetched at once.
const AHEAD_THREADS: usize = 8;

/// An object, and the input path at which a chunk finds it.
pub(crate) struct PlacedObject {
    pub(crate) to: Vec<u8>,
    pub(crate) object: RemoteObject,
}

type ObjectName = (AccountId, String, String);

#[derive(Clone, Copy, Debug)]
struct Fetched {
    hash: Hash,
    length: u64,
    /// The job for which the object was fetched.
    job: JobId,
}

/// The process that fetches the objects of a job, with a hash of its environment. The first run that
/// needs it starts it, and a run with other secrets replaces it.
#[derive(Debug, Default)]
pub(crate) struct JobDownloader(Mutex<Option<(Hash, Arc<Downloader>)>>);

/// What a run needs to fetch its objects.
#[derive(Clone, Copy)]
pub(crate) struct Transfer<'a> {
    pub(crate) secrets: &'a SecretValues,
    /// The result of `take_stores`.
    pub(crate) stores: &'a SecretValue,
    pub(crate) downloader: &'a JobDownloader,
    pub(crate) has_run_ended: &'a AtomicBool,
}

/// The URLs among the inputs of a run's row.
pub(crate) fn urls_of(run: &Chunk) -> Vec<RowUrl> {
    let inputs = run.job.spec.project.chunk_inputs.iter();
    inputs
        .filter_map(|it| RowUrl::of(it, &run.values()))
        .collect()
}

pub(crate) fn objects_of(run: &Chunk, list: &ObjectList) -> Result<Vec<PlacedObject>, InputError> {
    let mut objects = Vec::new();
    for RowUrl { url, to, .. } in urls_of(run) {
        let listed = list.by_url.get(&url);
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
pub(crate) fn take_stores(job: &JobDetails, secrets: &mut SecretValues) -> SecretValue {
    let mut lines = Vec::new();
    for prefix in &job.spec.command.stores {
        let settings = secrets.remove(&secret_name(prefix));
        lines.extend(
            settings
                .into_iter()
                .flat_map(|it| store_line(prefix, &it.0)),
        );
    }
    SecretValue(lines)
}

/// The source of the objects that the URLs in rows refer to.
pub(crate) struct Urls {
    files: Arc<StoredFiles>,
    user_rules: UserRules,
    variables: WorkerVariables,
    /// Locked while a process is started.
    gate: Arc<Mutex<()>>,
    /// The objects that this worker has fetched, by account, URL and version. Each is locked while
    /// it is being fetched.
    fetched: Mutex<BTreeMap<ObjectName, Arc<Mutex<Option<Fetched>>>>>,
}

impl Urls {
    pub(crate) fn new(
        files: Arc<StoredFiles>,
        user_rules: UserRules,
        variables: WorkerVariables,
        gate: Arc<Mutex<()>>,
    ) -> Self {
        Self {
            files,
            user_rules,
            variables,
            gate,
            fetched: Mutex::default(),
        }
    }

    /// Returns the job's list of objects, which is empty if the job has none.
    pub(crate) fn object_list(&self, job: &JobDetails) -> Result<ObjectList, InputError> {
        let Some(position) = job.spec.input_with(InputRole::Table(TablePart::Objects)) else {
            return Ok(ObjectList::default());
        };
        let bytes = self
            .files
            .read_whole(job.id, &stored_input(job, position))?;
        Ok(ObjectList::from_record(&bytes)?)
    }

    pub(crate) fn fetch_objects(
        &self,
        run: &Chunk,
        list: &ObjectList,
        transfer: Transfer<'_>,
    ) -> Result<Vec<InputFile>, InputError> {
        let mut files = Vec::new();
        for PlacedObject { to, object } in objects_of(run, list)? {
            if InputRole::of(&to) != InputRole::Stdin {
                check_path(&to).map_err(InputError::lasting)?;
            }
            let downloader = || self.downloader(run, transfer);
            let Fetched { hash, length, .. } =
                self.fetch_once(run, &object, transfer.has_run_ended, downloader)?;
            files.push(InputFile::of_cached(hash, length, place_of(&to)));
        }
        Ok(files)
    }

    /// Fetches the small objects of these runs, unless the job has no process yet.
    pub(crate) fn fetch_ahead(
        &self,
        runs: &[&Chunk],
        list: &ObjectList,
        downloader: &JobDownloader,
    ) -> Result<(), InputError> {
        let Some((_, downloader)) = downloader.0.lock().clone() else {
            return Ok(());
        };

        let mut wanted = Vec::new();
        let mut space = self.files.cache.space_ahead();
        for run in runs {
            for PlacedObject { object, .. } in objects_of(run, list)? {
                if let Some(size) = object
                    .size
                    .filter(|size| *size <= AHEAD_SIZE_MAX.min(space))
                {
                    space -= size;
                    wanted.push((run, object));
                }
            }
        }

        let thread_count = wanted.len().min(AHEAD_THREADS);
        let wanted = Mutex::new(wanted.into_iter());
        let fetch_next = || {
            let (run, object) = wanted.lock().next()?;
            self.fetch_once(run, &object, &AtomicBool::new(false), || {
                Ok(downloader.clone())
            })
            .ok()
        };
        thread::scope(|scope| {
            for _ in 0..thread_count {
                thread::Builder::new().spawn_scoped(scope, || while fetch_next().is_some() {})?;
            }
            Ok(())
        })
    }

    fn fetch_once(
        &self,
        run: &Chunk,
        object: &RemoteObject,
        has_run_ended: &AtomicBool,
        downloader: impl FnOnce() -> Result<Arc<Downloader>, InputError>,
    ) -> Result<Fetched, InputError> {
        let name = (run.job.account, object.url.clone(), object.version.clone());
        let place = {
            let mut all = self.fetched.lock();
            if all.len() >= FETCHED_MAX {
                all.clear();
            }
            all.entry(name).or_default().clone()
        };
        let mut known = place.lock();

        let cache = &self.files.cache;
        let is_refresh = run
            .job
            .spec
            .cache
            .as_ref()
            .is_some_and(|it| it.is_refresh());
        if let Some(fetched) = known.filter(|it| !is_refresh || it.job == run.job.id) {
            let file = FileId::of(fetched.hash);
            cache.keep_for(run.inputs, file);
            if cache.holds(file, Some(fetched.hash)) {
                return Ok(fetched);
            }
        }

        self.files
            .check_space("the object needs", object.size.unwrap_or(0))?;
        let downloader = downloader()?;
        let mut download = downloader.get(object, has_run_ended);
        let (hash, length) = self.files.add_to_cache(run.inputs, &mut download)?;
        Ok(*known.insert(Fetched {
            hash,
            length,
            job: run.job.id,
        }))
    }

    /// Returns the job's process, which is started if necessary.
    fn downloader(
        &self,
        run: &Chunk,
        transfer: Transfer<'_>,
    ) -> Result<Arc<Downloader>, InputError> {
        if run.job.is_foreign {
            return Err("the job of another account does not get this worker's network".into());
        }

        let variables = self.variables_of(run, transfer);
        let parts = variables
            .iter()
            .flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
        let digest = content::hash_bytes(&Vec::from_iter(parts).join(&0));

        let mut known = transfer.downloader.0.lock();
        if let Some((_, downloader)) = known
            .as_ref()
            .filter(|(of, process)| *of == digest && process.is_running())
        {
            return Ok(downloader.clone());
        }

        let mut command = subprocess::command("transfer");
        command
            .arg("serve")
            .current_dir("/")
            .env_clear()
            .envs(variables);
        let user = self.user_rules.user_of(&run.job);
        if let Some(user) = user.map_err(InputError::lasting)? {
            command.uid(user.ids.user).gid(user.ids.group);
        }

        let downloader =
            Downloader::start(&mut command, &self.gate).map_err(InputError::temporary)?;
        Ok(known.insert((digest, Arc::new(downloader))).1.clone())
    }

    fn variables_of(&self, run: &Chunk, transfer: Transfer<'_>) -> BTreeMap<String, OsString> {
        let mut variables = BTreeMap::new();
        for (name, value) in self.variables.for_job(&run.job) {
            variables.insert(bytes_text(name), OsStr::from_bytes(value).into());
        }
        for (name, value) in &run.job.spec.command.environment {
            variables.insert(bytes_text(name), OsStr::from_bytes(value).into());
        }
        for (name, value) in transfer.secrets {
            variables.insert(name.clone(), OsStr::from_bytes(&value.0).into());
        }

        variables.retain(|name, _| is_for_transfers(name));
        variables.insert(
            STORES_VARIABLE.into(),
            OsStr::from_bytes(&transfer.stores.0).into(),
        );
        variables
    }
}
