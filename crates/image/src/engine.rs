//! Runs containers in a Docker Engine, through its API.
//!
//! A container is a child of the engine, so it keeps running if the process that started it dies.
//! To clean up such leftovers, a container is named after its owner and its place (such as a
//! worker's slot). Starting the next container in that place removes the old one.

use std::fmt;
use std::fs;
use std::future::pending;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::thread;
use std::time::Duration;

use bollard::Docker;
use bollard::container::{AttachContainerResults, LogOutput};
use bollard::errors::Error;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, CreateContainerOptionsBuilder, CreateImageOptionsBuilder,
    ExportImageOptions, InspectImageOptions, KillContainerOptionsBuilder,
    ListContainersOptionsBuilder, ListImagesOptionsBuilder, RemoveContainerOptionsBuilder,
    RemoveImageOptionsBuilder, StatsOptionsBuilder,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_stream::{Stream, StreamExt};

use crate::pack::pack_tree;

/// The file in the working directory from which `run` reads the request.
pub const REQUEST: &str = "config.json";
/// The file where `run` writes why the container was not started.
pub const LOG: &str = "log";
/// The file where `run` writes the container's `ContainerUsage`, as JSON.
pub const USAGE: &str = "usage";
const NEW_USAGE: &str = "usage.new";

/// The exit code of `run` if the engine refused to start the container.
pub const REFUSED: i32 = 1;
/// The exit code of `run` if the engine did not respond. A later attempt may succeed.
pub const AWAY: i32 = 125;

/// How long to wait for a response of the engine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for the transfer of an image, which may be large.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// How long to wait for the removal of a container. It is short because a slot waits for it.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How many times to check whether another process has removed the container, and the pause between
/// two checks.
const CHECKS_MAX: u32 = 60;
const CHECK_PAUSE: Duration = Duration::from_millis(50);
/// The shortest and the longest pause between two requests for a container's usage. Each pause is a
/// fifth longer than the previous one, so the last measurement misses at most a sixth of the run
/// time, and at most a second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

const CONFLICT: u16 = 409;
const NOT_FOUND: u16 = 404;

/// A Docker Engine on this machine.
#[derive(Clone, Debug)]
pub struct Engine {
    pub socket: PathBuf,
    /// Prefix of the names of all images and containers that belong to the caller. Lowercase
    /// letters, digits and `-`.
    pub owner: String,
}

/// The resources that a container has used, according to the last measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ContainerUsage {
    pub cpu_us: u64,
    pub memory_bytes: u64,
    pub is_out_of_memory: bool,
}

/// A request to the engine has failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("the Docker Engine at {}: {error}", socket.display())]
    Request { socket: PathBuf, error: ApiError },
    #[error("cannot pack the image for the Docker Engine: {0}")]
    Pack(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An error of the engine's API. Its text is the engine's own message if there is one, otherwise
/// the library's.
#[derive(Debug, thiserror::Error)]
pub struct ApiError(Box<Error>);

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self(Box::new(error))
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            Error::DockerResponseServerError { message, .. } => f.write_str(message),
            other => other.fmt(f),
        }
    }
}

impl Engine {
    /// Removes all containers and images of this owner.
    pub fn sweep(&self) -> Result<(), EngineError> {
        call(&self.socket, TIMEOUT, async |docker| {
            let of_owner = [("name", vec![format!("^/{}-", self.owner)])].into();
            let listed = ListContainersOptionsBuilder::new()
                .all(true)
                .filters(&of_owner)
                .build();
            for container in docker.list_containers(Some(listed)).await? {
                remove_container(docker, &container.id.unwrap_or_default()).await?;
            }
            let of_owner = [("reference", vec![self.owner.clone()])].into();
            let listed = ListImagesOptionsBuilder::new().filters(&of_owner).build();
            for name in docker
                .list_images(Some(listed))
                .await?
                .into_iter()
                .flat_map(|image| image.repo_tags)
            {
                remove_image(docker, &name).await?;
            }
            Ok(())
        })
    }

    /// The name of the image that was imported for `file`.
    pub fn image(&self, file: &str) -> String {
        format!("{}:{file}", self.owner)
    }

    /// The name of the container that runs in `place`.
    pub fn container(&self, place: &str) -> String {
        format!("{}-{place}", self.owner)
    }

    /// Imports the directory `root` as the image for `file`.
    pub fn import(&self, file: &str, root: &Path) -> Result<(), EngineError> {
        let (mut reader, writer) = UnixStream::pair()?;
        let root = root.to_owned();
        let packer = thread::spawn(move || pack_tree(&root, BufWriter::new(writer)));
        let pieces = std::iter::from_fn(move || {
            let mut piece = vec![0; 64 * 1024];
            match reader.read(&mut piece) {
                Ok(0) => None,
                Ok(length) => Some(Ok(piece[..length].to_vec().into())),
                Err(error) => Some(Err(error)),
            }
        });

        let imported = call(&self.socket, TRANSFER_TIMEOUT, async |docker| {
            let options = CreateImageOptionsBuilder::new()
                .from_src("-")
                .repo(&self.owner)
                .tag(file)
                .build();
            let body = bollard::body_try_stream(tokio_stream::iter(pieces));
            let mut messages = docker.create_image(Some(options), Some(body), None);
            while let Some(message) = messages.next().await {
                message?;
            }
            Ok(())
        });

        let packed = packer.join().expect("packing does not panic");
        imported?;
        packed.map_err(EngineError::Pack)
    }

    /// Removes the image that was imported for `file`.
    pub fn forget(&self, file: &str) -> Result<(), EngineError> {
        call(&self.socket, TIMEOUT, async |docker| {
            remove_image(docker, &self.image(file)).await
        })
    }
}

/// Returns the id of the main process of a running container.
pub fn process(socket: &Path, container: &str) -> Option<u32> {
    let found = call(socket, TIMEOUT, async |docker| {
        docker.inspect_container(container, None).await
    })
    .ok()?;
    found
        .state?
        .pid
        .and_then(|pid| u32::try_from(pid).ok())
        .filter(|pid| *pid > 0)
}

/// Removes a container, after killing it if it runs. Succeeds if it does not exist.
pub fn remove(socket: &Path, container: &str) -> Result<(), EngineError> {
    call(socket, REMOVE_TIMEOUT, async |docker| {
        remove_container(docker, container).await
    })
}

/// Runs the container that `REQUEST` in the working directory describes, and returns its exit code.
/// `None` means that the engine stopped responding while the container ran, so it may still be
/// running.
///
/// The container uses this process's standard input, output and error, and SIGTERM is forwarded.
/// The caller has to `remove` the container afterwards, even if this process was killed.
pub fn run(socket: &Path, container: &str) -> Option<i32> {
    let ran = block_on(async {
        let docker = connect(socket, TIMEOUT).await?;
        let streams = start(&docker, container).await?;
        Ok(attend(&docker, container, streams).await)
    });
    let (code, error) = match ran {
        Ok(Ok(code)) => return Some(code),
        Ok(Err(error)) => {
            log(&format!(
                "the container is lost: {}",
                at_engine(socket, error)
            ));
            return None;
        }
        Err(error @ Error::DockerResponseServerError { .. }) => (REFUSED, error),
        Err(error) => (AWAY, error),
    };
    // The exit code reports the error even if this fails.
    let _ = fs::write(LOG, at_engine(socket, error).to_string());
    Some(code)
}

/// Connects to the engine and runs `requests`, which may take `timeout` together.
fn call<T>(
    socket: &Path,
    timeout: Duration,
    requests: impl AsyncFnOnce(&Docker) -> Result<T, Error>,
) -> Result<T, EngineError> {
    let requests = async { requests(&connect(socket, timeout).await?).await };
    let result = block_on(async {
        tokio::time::timeout(timeout, requests)
            .await
            .unwrap_or(Err(Error::RequestTimeoutError))
    });
    result.map_err(|error| at_engine(socket, error))
}

fn block_on<T>(future: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(future)
}

fn at_engine(socket: &Path, error: Error) -> EngineError {
    EngineError::Request {
        socket: socket.to_owned(),
        error: error.into(),
    }
}

/// Streams the archive of an image. Returns `None` if the engine does not have the image.
pub async fn export(
    socket: &Path,
    image: &str,
) -> Result<Option<impl Stream<Item = Result<impl AsRef<[u8]>, ApiError>> + Unpin>, ApiError> {
    let docker = connect(socket, TRANSFER_TIMEOUT).await?;
    match docker
        .inspect_image(image, None::<InspectImageOptions>)
        .await
    {
        Err(Error::DockerResponseServerError {
            status_code: NOT_FOUND,
            ..
        }) => return Ok(None),
        Err(error) => return Err(error.into()),
        Ok(_) => {}
    }
    Ok(Some(Box::pin(
        docker
            .export_image(image, None::<ExportImageOptions>)
            .map(|piece| piece.map_err(ApiError::from)),
    )))
}

/// Connects to the engine. Each response must begin within `timeout`.
async fn connect(socket: &Path, timeout: Duration) -> Result<Docker, Error> {
    let version = bollard::API_DEFAULT_VERSION;
    Docker::connect_with_unix(&socket.to_string_lossy(), timeout.as_secs(), version)?
        .negotiate_version()
        .await
}

async fn remove_container(docker: &Docker, container: &str) -> Result<(), Error> {
    let options = RemoveContainerOptionsBuilder::new()
        .force(true)
        .v(true)
        .build();
    let mut checks = 0..CHECKS_MAX;
    loop {
        match docker
            .remove_container(container, Some(options.clone()))
            .await
        {
            Err(Error::DockerResponseServerError {
                status_code: NOT_FOUND,
                ..
            }) => return Ok(()),
            // Another process is already removing the container.
            Err(Error::DockerResponseServerError {
                status_code: CONFLICT,
                ..
            }) if checks.next().is_some() => {
                tokio::time::sleep(CHECK_PAUSE).await;
            }
            removed => return removed,
        }
    }
}

async fn remove_image(docker: &Docker, name: &str) -> Result<(), Error> {
    let options = RemoveImageOptionsBuilder::new().force(true).build();
    match docker.remove_image(name, Some(options), None).await {
        Err(Error::DockerResponseServerError {
            status_code: NOT_FOUND,
            ..
        }) => Ok(()),
        removed => removed.map(drop),
    }
}

/// The output and input of a container, and the SIGTERMs to forward to it.
struct ContainerStreams {
    output: Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>,
    input: Option<Pin<Box<dyn AsyncWrite + Send>>>,
    terminations: Signal,
}

async fn start(docker: &Docker, name: &str) -> Result<ContainerStreams, Error> {
    let request: ContainerCreateBody = serde_json::from_slice(&fs::read(REQUEST)?)?;
    let has_input = request.open_stdin == Some(true);
    let terminations = signal(SignalKind::terminate())?;

    let options = CreateContainerOptionsBuilder::new().name(name).build();
    match docker
        .create_container(Some(options.clone()), request.clone())
        .await
    {
        Err(Error::DockerResponseServerError {
            status_code: CONFLICT,
            ..
        }) => {
            // A stale container has this name, because the processes that should have removed it
            // were killed.
            remove_container(docker, name).await?;
            docker.create_container(Some(options), request).await?
        }
        created => created?,
    };

    let attached = AttachContainerOptionsBuilder::new()
        .stdin(has_input)
        .stdout(true)
        .stderr(true)
        .stream(true)
        .build();
    let AttachContainerResults { output, input } =
        docker.attach_container(name, Some(attached)).await?;

    docker.start_container(name, None).await?;
    Ok(ContainerStreams {
        output,
        input: has_input.then_some(input),
        terminations,
    })
}

/// Forwards input, output and SIGTERM, and measures the usage, until the container has ended.
async fn attend(docker: &Docker, name: &str, streams: ContainerStreams) -> Result<i32, Error> {
    let ContainerStreams {
        mut output,
        mut input,
        mut terminations,
    } = streams;
    let mut waited = docker.wait_container(name, None);
    let ended = async { tokio::join!(waited.next(), write_output(&mut output)) };

    let mut usage = ContainerUsage::default();
    let background = async {
        tokio::join!(
            forward_input(input.as_mut()),
            forward_signals(docker, name, &mut terminations),
            measure(docker, name, &mut usage)
        );
        pending::<()>().await;
    };
    let (ended, write_error) = tokio::select! {
        ended = ended => ended,
        () = background => unreachable!("it never ends"),
    };

    let code = match ended {
        Some(Ok(ended)) => ended.status_code,
        Some(Err(Error::DockerContainerWaitError { code, .. })) => code,
        Some(Err(error)) => return Err(error),
        None => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
    };

    // The exit code is known, so further errors are ignored.
    let state = docker
        .inspect_container(name, None)
        .await
        .ok()
        .and_then(|found| found.state);
    usage.is_out_of_memory = state.and_then(|state| state.oom_killed) == Some(true);
    let _ = write_usage(&usage);

    match write_error {
        // Outside a container, the program itself would have received the write error and failed.
        Some(error) if code == 0 => {
            log(&format!(
                "the output of the container is incomplete: {error}"
            ));
            Ok(1)
        }
        _ => Ok(code as i32),
    }
}

/// Copies the container's output to this process's output, until it ends. Returns the first write
/// error.
async fn write_output(
    mut output: impl Stream<Item = Result<LogOutput, Error>> + Unpin,
) -> Option<io::Error> {
    let mut first_error = None;
    while let Some(Ok(piece)) = output.next().await {
        let written = match piece {
            LogOutput::StdErr { message } => io::stderr().write_all(&message),
            LogOutput::StdOut { message } | LogOutput::Console { message } => {
                write_unbuffered(&message)
            }
            LogOutput::StdIn { .. } => Ok(()),
        };
        first_error = first_error.or(written.err());
    }
    first_error
}

/// Copies the standard input of this process to the container, if the container has an input
/// stream.
async fn forward_input(input: Option<impl AsyncWrite + Unpin>) {
    let Some(mut input) = input else { return };

    let mut piece = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = io::stdin().read(&mut piece)
        && input.write_all(&piece[..length]).await.is_ok()
    {}

    // Signals the end of the input to the program.
    let _ = input.shutdown().await;
}

async fn forward_signals(docker: &Docker, name: &str, terminations: &mut Signal) {
    while terminations.recv().await.is_some() {
        let options = KillContainerOptionsBuilder::new().signal("SIGTERM").build();
        let _ = docker.kill_container(name, Some(options)).await;
    }
}

/// Updates `usage` at growing intervals. Never returns.
async fn measure(docker: &Docker, name: &str, usage: &mut ContainerUsage) {
    let (mut pause, pause_max) = PAUSES;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause + pause / 5).min(pause_max);

        let options = StatsOptionsBuilder::new()
            .stream(false)
            .one_shot(true)
            .build();
        let Some(Ok(stats)) = docker.stats(name, Some(options)).next().await else {
            continue;
        };

        let cpu_ns = stats
            .cpu_stats
            .and_then(|cpu| cpu.cpu_usage)
            .and_then(|cpu| cpu.total_usage);
        let memory = stats
            .memory_stats
            .and_then(|memory| memory.max_usage.or(memory.usage));
        usage.cpu_us = usage.cpu_us.max(cpu_ns.unwrap_or(0) / 1000);
        usage.memory_bytes = usage.memory_bytes.max(memory.unwrap_or(0));
        // Written after every measurement, because this process may be killed.
        let _ = write_usage(usage);
    }
}

fn write_usage(usage: &ContainerUsage) -> io::Result<()> {
    fs::write(NEW_USAGE, serde_json::to_vec(usage)?)?;
    fs::rename(NEW_USAGE, USAGE)
}

/// Appends a line to the container's standard error.
fn log(message: &str) {
    // This fails if the disk is full. The exit code still reports the failure.
    let _ = writeln!(io::stderr(), "zg: {message}");
}

/// Writes to standard output at once, without waiting for the end of the line.
fn write_unbuffered(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout();
    stdout.write_all(bytes)?;
    stdout.flush()
}
