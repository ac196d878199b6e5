//! Starts a `zg-storage` process in a temporary directory, with keys for its clients.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use content::{Download, FetchError, ReplicaAddress, ReplicaClient};
use node::{Certificate, Endpoint, EndpointConfig, Frames, PeerClass};
use rustix::process::{Pid, Signal, kill_process};
use wire::record::StoredFile;
use wire::{BootNonce, ClientKey, Duration, NodeId, PeerId, Role};

/// A directory with a storage node's files, keys and settings.
pub struct Site {
    pub dir: tempfile::TempDir,
    pub node: NodeId,
    pub storage_key: ClientKey,
    pub client: Certificate,
    pub receipt_key: [u8; 32],
}

/// A running storage node. Dropping it kills the process.
pub struct Running {
    pub child: Child,
    pub control: String,
    pub bulk: String,
}

impl Site {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let keys = dir.path().join("keys");
        std::fs::create_dir(&keys).expect("made");
        let node = NodeId::random();
        let storage = Certificate::new()
            .with("role", Role::Storage)
            .with("node", node)
            .with("name", "s1");
        storage
            .save_secret(dir.path().join("s1.key_secret"))
            .expect("saved");
        storage
            .save_public(dir.path().join("s1.key"))
            .expect("saved");
        let client = Certificate::new()
            .with("role", Role::Client)
            .with("name", "c1");
        client.save_public(keys.join("c1.key")).expect("saved");
        let receipt_key = content::new_receipt_key().expect("random bytes");
        content::save_receipt_key(&dir.path().join("receipt.key"), &receipt_key).expect("saved");
        Self {
            dir,
            node,
            storage_key: storage.public,
            client,
            receipt_key,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn settings(&self, bind: &str, bulk: &str) -> PathBuf {
        let settings = format!(
            "dir = 'data'\nnode = '{}'\nname = 's1'\ncertificate = 's1.key_secret'\ncertificates_dir = 'keys'\n\
             bind = '{bind}'\nreceipt_key = 'receipt.key'\n{bulk}\n",
            self.node,
        );
        let path = self.path("storage.toml");
        std::fs::write(&path, settings).expect("written");
        path
    }

    /// Starts a storage node at `bind` and waits until peers can connect.
    pub fn start(&self, bind: &str) -> Running {
        self.start_with(
            bind,
            &format!("bulk_bind = 'ipc://{}'", self.path("bulk").display()),
        )
    }

    /// Starts a storage node with these settings of the bulk socket.
    pub fn start_with(&self, bind: &str, bulk: &str) -> Running {
        let mut child = Command::new(env!("CARGO_BIN_EXE_zg-storage"))
            .arg(self.settings(bind, bulk))
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("the ready line");
        let mut words = line
            .trim()
            .strip_prefix("ready: ")
            .unwrap_or_else(|| panic!("unexpected output {line:?}"))
            .split(' ');
        let mut next = || words.next().expect("two addresses").to_owned();
        Running {
            control: next(),
            bulk: next(),
            child,
        }
    }

    /// A client's connection to the control socket.
    pub fn connect(&self, running: &Running) -> ReplicaClient {
        self.connect_to(&running.control)
    }

    /// Like `connect`, but through another address, such as a proxy's address.
    pub fn connect_to(&self, control: &str) -> ReplicaClient {
        let address = ReplicaAddress {
            endpoint: control.to_owned(),
            key: Some(self.storage_key),
            role: Role::Storage,
            class: PeerClass::Control,
            is_drained: false,
        };
        ReplicaClient::connect(
            NodeId::random(),
            BootNonce::new(1, 1),
            self.client.clone(),
            &address,
        )
        .expect("an endpoint")
    }

    /// A client's connection to the bulk socket.
    pub fn connect_bulk(&self, running: &Running) -> ReplicaClient {
        let endpoint = running.bulk.clone();
        let role = Role::Storage;
        let class = PeerClass::Bulk;
        let address = ReplicaAddress {
            endpoint,
            key: None,
            role,
            class,
            is_drained: false,
        };
        ReplicaClient::connect(
            NodeId::random(),
            BootNonce::new(1, 1),
            self.client.clone(),
            &address,
        )
        .expect("an endpoint")
    }

    /// Bytes of unfinished uploads on disk.
    pub fn staged(&self) -> u64 {
        let Ok(parts) = std::fs::read_dir(self.path("data/staging")) else {
            return 0;
        };
        parts.flatten().map(|part| written(&part.path())).sum()
    }
}

/// The length of the written part of a staged file. The space for the rest is reserved and reads as
/// a hole.
fn written(path: &Path) -> u64 {
    let Ok(file) = std::fs::File::open(path) else {
        return 0;
    };
    rustix::fs::seek(&file, rustix::fs::SeekFrom::Hole(0)).unwrap_or(0)
}

impl Running {
    /// Kills the process with SIGKILL, and waits for its end.
    pub fn kill(&mut self) {
        self.child.kill().expect("killed");
        self.child.wait().expect("an exit status");
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("the process exists");
        self.child.wait().expect("an exit status").code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A connection to the bulk socket that sends single messages.
pub struct RawClient {
    endpoint: Endpoint,
    peer: PeerId,
    pub node: NodeId,
}

impl RawClient {
    pub fn connect(site: &Site, running: &Running) -> Self {
        let node = NodeId::random();
        let config = EndpointConfig::new(node, BootNonce::new(1, 1), site.client.clone());
        let mut endpoint = Endpoint::open(config).expect("an endpoint");
        let peer = endpoint
            .connect(&running.bulk, None, Role::Storage, PeerClass::Bulk)
            .expect("a connection");
        Self {
            endpoint,
            peer,
            node,
        }
    }

    /// Sends a request and waits for the frames of the answer.
    pub fn request(&mut self, frames: impl Into<Frames>) -> Vec<Vec<u8>> {
        self.endpoint.send(self.peer, frames).expect("sent");
        let mut answer = Vec::new();
        while answer.is_empty() {
            self.endpoint.wait(None);
            self.endpoint.drain(1, &mut |_, _, frames| {
                answer = frames.iter().map(|frame| frame.to_vec()).collect()
            });
        }
        answer
    }
}

/// Fetches a stored file, or a piece of it.
pub fn fetch(
    replica: &mut ReplicaClient,
    stored: &StoredFile,
    piece: Option<(u64, u64)>,
) -> Result<Vec<u8>, FetchError> {
    let download = |node, request| match piece {
        Some(piece) => Download::of_piece(node, request, stored.file, piece),
        None => Download::of_file(node, request, stored.hash, stored.length),
    };
    let mut bytes = Vec::new();
    replica.fetch(download, Duration::from_secs(30), &mut |block| {
        bytes.extend_from_slice(block);
        Ok(())
    })?;
    Ok(bytes)
}

/// `length` pseudorandom bytes.
pub fn bytes(length: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&next().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}
