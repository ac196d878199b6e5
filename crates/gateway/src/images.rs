//! Imports the images of tasks: from a registry, from this machine's Docker Engine, or from a
//! stored file.
//!
//! An image becomes one stored file that never changes, so workers do not need the registry. Two
//! gateways may import the same image: the result is the same file, and the first one to report it
//! wins. If a gateway dies, another one repeats its import.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use client::{Cluster, Connection};
use ledger::Kind;
use ledger::action::text::hex;
use ledger::tasks::{PRIVATE, PROGRAM};
use oci_client::client::{ClientConfig, ClientProtocol};
use oci_client::errors::OciDistributionError;
use oci_client::manifest::OciDescriptor;
use oci_client::secrets::RegistryAuth;
use oci_client::{Reference, RegistryOperation};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::runtime::Handle;
use tokio_stream::StreamExt;
use wire::query::GetRegistryLogin;
use wire::secret::REGISTRY_PREFIX;
use wire::{FileAddress, FileId, Hash};

use crate::config::{Config, Error};
use crate::problem::Problem;
use crate::signer::Signer;

/// Pause between two checks for new tasks.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long an image is pinned, so that it is not deleted before its task is ready. Once the task
/// is ready, its reference keeps the image.
const PIN_SECONDS: u64 = 600;
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of an image's configuration in a registry.
const CONFIG_SIZE_MAX: usize = 8 << 20;
/// The maximum number of files, directories and symlinks or hard links in an image.
const ENTRIES_MAX: u64 = 1_000_000;
/// The maximum length of the error message that a task stores, in bytes.
const ERROR_SIZE_MAX: usize = 500;

pub struct Importer {
    /// Registries that images may come from.
    registries: Vec<String>,
    docker_socket: Option<PathBuf>,
    size_max: u64,
    runtime: Handle,
}

/// The stored file of an image, or of a program that runs without a container.
struct Imported {
    hash: Hash,
    length: u64,
    /// Empty, `PROGRAM` or `PRIVATE`.
    kind: &'static str,
}

impl Importer {
    /// Starts a thread that imports images until the process exits.
    pub fn start(config: &Config, cluster: Cluster, runtime: Handle) {
        let registries = config.registries.clone();
        let docker_socket = config.docker_socket.clone();
        let importer = Self {
            registries,
            docker_socket,
            size_max: config.upload_size_max,
            runtime,
        };
        thread::spawn(move || {
            loop {
                let connection = Connection::open(cluster.clone()).map_err(Problem::from);
                if let Err(problem) =
                    connection.and_then(|mut connection| importer.run(&mut connection))
                {
                    tracing::debug!("cannot import images: {}", problem.message());
                }
                thread::sleep(INTERVAL);
            }
        });
    }

    /// Imports the images of new tasks until the tasks cannot be listed.
    fn run(&self, connection: &mut Connection) -> Result<(), Problem> {
        loop {
            for task in &connection.view_all("tasks")? {
                if ["SUBMITTED", "IMPORTING"]
                    .iter()
                    .any(|status| task["status"] == **status)
                {
                    // A failed task must not block the others.
                    if let Err(problem) = self.import(connection, task) {
                        tracing::warn!(
                            "cannot update task {}: {}",
                            task["task_id"],
                            problem.message()
                        );
                    }
                }
            }
            thread::sleep(INTERVAL);
        }
    }

    fn import(&self, connection: &mut Connection, task: &Value) -> Result<(), Problem> {
        let signer = Signer::of(connection)?;
        let id = &task["task_id"];
        let import = &task["imports"];
        if task["status"] == "SUBMITTED" {
            set_status(
                connection,
                &signer,
                json!({ "task_id": id, "status": "IMPORTING", "import": import }),
            )?;
        }
        let repository = task["repository"].as_str().unwrap_or_default();
        let mut status = match self.store(connection, id.as_u64().unwrap_or_default(), repository) {
            Ok(Imported { hash, length, kind }) => {
                json!({ "task_id": id, "status": "READY", "digest": hex(&hash.0), "size": length, "error": kind })
            }
            Err(why) => {
                tracing::warn!("cannot import image {repository} of task {id}: {why}");
                let printable: String = why
                    .to_string()
                    .chars()
                    .map(|c| if c.is_control() { ' ' } else { c })
                    .collect();
                let end = printable.floor_char_boundary(ERROR_SIZE_MAX);
                json!({ "task_id": id, "status": "ERROR", "error": printable[..end] })
            }
        };
        status["import"] = import.clone();
        set_status(connection, &signer, status)
    }

    /// Stores an image and pins its file.
    fn store(
        &self,
        connection: &mut Connection,
        task: u64,
        repository: &str,
    ) -> Result<Imported, Error> {
        let (file, imported) = match repository.strip_prefix("file:") {
            Some(uuid) => {
                let file: FileId = uuid
                    .parse()
                    .map_err(|_| format!("'{uuid}' is not the UUID of a file"))?;
                let record = connection
                    .file(file)?
                    .ok_or_else(|| format!("file {file} does not exist"))?;
                let mut archive = NamedTempFile::new()?;
                check_space(archive.path(), record.length)?;
                connection.read_to(FileAddress { file, piece: None }, &mut archive)?;
                // A file that is not an archive is treated as a program.
                let is_program = !image::is_archive(archive.as_file())?;
                if !is_program {
                    self.check(&archive)?;
                }
                (
                    file,
                    Imported {
                        hash: record.hash,
                        length: record.length,
                        kind: if is_program { PROGRAM } else { "" },
                    },
                )
            }
            None => {
                let (archive, kind) = match self.runtime.block_on(self.fetch(repository)) {
                    Ok(archive) => (archive, ""),
                    Err(error) => (
                        self.pull_with_password(connection, task, repository, error)?,
                        PRIVATE,
                    ),
                };
                self.check(&archive)?;
                let staged = connection.put_file(archive.path())?;
                (
                    staged.file,
                    Imported {
                        hash: staged.hash,
                        length: staged.length,
                        kind,
                    },
                )
            }
        };

        connection.pin_file(file, PIN_SECONDS, None)?;
        Ok(imported)
    }

    /// Retries with the registry password of the task's owner. `error` is why the import failed
    /// without a password.
    fn pull_with_password(
        &self,
        connection: &mut Connection,
        task: u64,
        repository: &str,
        error: Error,
    ) -> Result<NamedTempFile, Error> {
        let Some(registry) = repository
            .parse()
            .ok()
            .map(|reference: Reference| reference.registry().to_owned())
        else {
            return Err(error);
        };

        let Some(login) = connection
            .ask(&GetRegistryLogin {
                task,
                registry: registry.clone(),
            })?
            .login
        else {
            let is_refused = error.to_string().to_lowercase().contains("authori");
            let hint = format!(
                "{error}. To give it USER:PASSWORD: zg secret set {REGISTRY_PREFIX}{registry}"
            );
            return Err(if is_refused { hint.into() } else { error });
        };

        let login = String::from_utf8_lossy(&login.0);
        let (user, password) = login.split_once(':').unwrap_or((&login, ""));
        let auth = RegistryAuth::Basic(user.into(), password.into());
        self.runtime
            .block_on(self.pull(repository, &auth, NamedTempFile::new()?))
    }

    /// Unpacks the image once, so that a broken one is reported here and not by each of its runs.
    fn check(&self, archive: &NamedTempFile) -> Result<(), Error> {
        let directory = tempfile::tempdir()?;
        let limits = image::UnpackLimits {
            bytes_max: self.size_max.min(space(directory.path())),
            entries_max: ENTRIES_MAX,
        };
        image::unpack(archive.as_file(), &directory.path().join("image"), limits)?;
        Ok(())
    }

    /// Fetches the archive of an image. The Docker Engine's own images take precedence, as with
    /// `docker run`.
    async fn fetch(&self, repository: &str) -> Result<NamedTempFile, Error> {
        let mut archive = NamedTempFile::new()?;
        if let Some(socket) = self.docker_socket.as_ref().filter(|socket| socket.exists()) {
            let failed = |error: image::engine::ApiError| {
                format!("Docker Engine at {}: {error}", socket.display())
            };
            if let Some(mut pieces) = image::engine::export(socket, repository)
                .await
                .map_err(failed)?
            {
                let mut size = 0;
                while let Some(piece) = pieces.next().await {
                    self.append(&mut archive, piece.map_err(failed)?.as_ref(), &mut size)?;
                }
                return Ok(archive);
            }
        }

        self.pull(repository, &RegistryAuth::Anonymous, archive)
            .await
    }

    /// Writes a piece of an image, and adds its length to `size`, the bytes of the image so far.
    fn append(&self, file: &mut NamedTempFile, piece: &[u8], size: &mut u64) -> Result<(), Error> {
        *size += piece.len() as u64;
        if *size > self.size_max {
            return Err(format!("the image is larger than {} bytes", self.size_max).into());
        }
        check_space(file.path(), piece.len() as u64)?;
        Ok(file.write_all(piece)?)
    }

    async fn pull(
        &self,
        repository: &str,
        auth: &RegistryAuth,
        mut archive: NamedTempFile,
    ) -> Result<NamedTempFile, Error> {
        let reference: Reference = repository
            .parse()
            .map_err(|error| format!("{repository}: {error}"))?;
        let registry = reference.registry().to_owned();
        if !self.registries.contains(&registry) {
            let allowed = &self.registries;
            let why = format!(
                "registry {registry} is not allowed: the gateway's settings have registries = {allowed:?}"
            );
            return Err(why.into());
        }

        let client = client_for(&registry);
        let failed = |error: OciDistributionError| format!("{registry}: {error}");
        client
            .auth(&reference, auth, RegistryOperation::Pull)
            .await
            .map_err(failed)?;
        let (mut manifest, _) = client
            .pull_image_manifest(&reference, auth)
            .await
            .map_err(failed)?;

        // Ignore the URLs in the manifest: they could point into the gateway's internal network.
        for blob in manifest.layers.iter_mut().chain([&mut manifest.config]) {
            blob.urls = None;
        }

        let config = pull_config(&client, &reference, &manifest.config).await?;
        let mut layers = Vec::new();
        let mut size = 0;
        for layer in &manifest.layers {
            let mut blob = NamedTempFile::new()?;
            let mut pieces = client
                .pull_blob_stream(&reference, layer)
                .await
                .map_err(failed)?;
            while let Some(piece) = pieces.next().await {
                self.append(&mut blob, &piece?, &mut size)?;
            }
            layers.push(blob.reopen()?);
        }

        check_space(archive.path(), size)?;
        image::pack(repository, &config, &mut layers, archive.as_file_mut())?;
        Ok(archive)
    }
}

fn client_for(registry: &str) -> oci_client::Client {
    // A registry on this machine usually has no certificate.
    let is_local = registry
        .split(':')
        .next()
        .is_some_and(|host| ["localhost", "127.0.0.1"].contains(&host));
    let protocol = if is_local {
        ClientProtocol::Http
    } else {
        ClientProtocol::Https
    };

    oci_client::Client::new(ClientConfig {
        protocol,
        read_timeout: Some(REGISTRY_TIMEOUT),
        connect_timeout: Some(REGISTRY_TIMEOUT),
        ..ClientConfig::default()
    })
}

/// Downloads the configuration of an image, which is JSON.
async fn pull_config(
    client: &oci_client::Client,
    reference: &Reference,
    blob: &OciDescriptor,
) -> Result<String, Error> {
    let registry = reference.registry();
    let mut pieces = client
        .pull_blob_stream(reference, blob)
        .await
        .map_err(|error| format!("{registry}: {error}"))?;

    let mut config = Vec::new();
    while let Some(piece) = pieces.next().await {
        config.extend_from_slice(&piece?);
        if config.len() > CONFIG_SIZE_MAX {
            let why = format!(
                "{registry}: the image's configuration is larger than {CONFIG_SIZE_MAX} bytes"
            );
            return Err(why.into());
        }
    }

    String::from_utf8(config)
        .map_err(|_| format!("{registry}: the configuration is not UTF-8").into())
}

/// Returns the free disk space in bytes, excluding the space reserved for other programs.
fn space(path: &Path) -> u64 {
    node::disk::free_bytes(path).saturating_sub(node::disk::WORKER_FREE_BYTES_MIN)
}

/// Fails if the disk of `path` does not have this many bytes free.
fn check_space(path: &Path, bytes: u64) -> Result<(), Error> {
    if space(path) < bytes {
        Err("the gateway's disk is full".into())
    } else {
        Ok(())
    }
}

/// Sets the status of a task, unless another gateway was faster, or the task was refreshed or
/// removed meanwhile.
fn set_status(
    connection: &mut Connection,
    signer: &Signer,
    arguments: Value,
) -> Result<(), Problem> {
    match signer.execute(connection, Kind::SetTaskStatus, &arguments) {
        Err(problem) if !["state_invalid", "task_unknown"].contains(&problem.code()) => {
            Err(problem)
        }
        _ => Ok(()),
    }
}
