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
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use job::store::{STORES_VARIABLE, secret_name, store_line};
use job::{ObjectList, RemoteObject, RowUrl, is_for_transfers};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use wire::job::{InputRole, TablePart};
use wire::path::check_path;
use wire::secret::{SecretValue, SecretValues};
use wire::{AccountId, FileId, Hash, JobId, Record, bytes_text};

use crate::core::JobDetails;
use crate::host::directory::place_of;
use crate::host::environment::WorkerVariables;
use crate::host::subprocess;
use crate::host::user::UserRules;
use crate::mount::fetcher::InputError;
use crate::plan::chunk::Chunk;
use crate::stage::input_file::{InputFile, stored_input};
use crate::stage::stored_files::StoredFiles;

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

type ObjectName = (AccountId, String, String);

#[derive(Clone, Copy, Debug)]
struct Fetched {
    hash: Hash,
    length: u64,
    /// The job for which the object was fetched.
    job: JobId,
}

/// What the download processes of a run get.
#[derive(Clone, Copy)]
pub(crate) struct Transfer<'a> {
    pub(crate) secrets: &'a SecretValues,
    /// The result of `take_stores`.
    pub(crate) stores: &'a SecretValue,
    /// Set when the run ends, which stops its download.
    pub(crate) has_run_ended: &'a Arc<AtomicBool>,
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
            let Fetched { hash, length, .. } = self.fetch_once(run, &object, transfer)?;
            files.push(InputFile::of_cached(hash, length, place_of(&to)));
        }
        Ok(files)
    }

    fn fetch_once(
        &self,
        run: &Chunk,
        object: &RemoteObject,
        transfer: Transfer<'_>,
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
        let command = self.download_command(run, object, transfer)?;
        let mut download = Download::start(command, &self.gate, transfer)?;
        let (hash, length) = self.files.add_to_cache(run.inputs, &mut download)?;
        Ok(*known.insert(Fetched {
            hash,
            length,
            job: run.job.id,
        }))
    }

    fn download_command(
        &self,
        run: &Chunk,
        object: &RemoteObject,
        transfer: Transfer<'_>,
    ) -> Result<Command, InputError> {
        if run.job.is_foreign {
            return Err("the job of another account does not get this worker's network".into());
        }

        let size = object.size.map_or_default(|size| size.to_string());
        let mut command = subprocess::command("transfer");
        command.args(["get", "-", &object.url, &object.version, &size]);
        command.current_dir("/").env_clear();

        let mut variables = BTreeMap::new();
        for (name, value) in self.variables.for_job(&run.job) {
            variables.insert(bytes_text(name), OsStr::from_bytes(value));
        }
        for (name, value) in &run.job.spec.command.environment {
            variables.insert(bytes_text(name), OsStr::from_bytes(value));
        }
        for (name, value) in transfer.secrets {
            variables.insert(name.clone(), OsStr::from_bytes(&value.0));
        }

        command.envs(variables.iter().filter(|(name, _)| is_for_transfers(name)));
        command.env(STORES_VARIABLE, OsStr::from_bytes(&transfer.stores.0));

        let user = self.user_rules.user_of(&run.job);
        if let Some(user) = user.map_err(InputError::lasting)? {
            command.uid(user.ids.user).gid(user.ids.group);
        }
        Ok(command)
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
    fn start(
        mut command: Command,
        gate: &Mutex<()>,
        transfer: Transfer<'_>,
    ) -> Result<Self, InputError> {
        command.stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());

        let gate = gate.lock();
        let mut child = command.spawn().map_err(InputError::temporary)?;
        drop(gate);

        Ok(Self {
            stdout: child.stdout.take().expect("it is a pipe"),
            child,
            has_run_ended: transfer.has_run_ended.clone(),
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
