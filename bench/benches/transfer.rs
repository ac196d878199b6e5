//! How fast are files transferred between a client and a storage node?
//!
//! The storage node is a separate process that keeps files in memory, so no disk is measured. Both
//! ends hash the data. The baseline is the encrypted socket, the default between machines.

#![allow(clippy::disallowed_methods)]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bench::{Rounds, binaries, in_turns};
use content::{Download, ReplicaAddress, ReplicaClient, Source};
use node::{Certificate, PeerClass};
use wire::{BootNonce, FileClass, Hash, NodeId, Role};

const SIZE: usize = 128 << 20;
/// Name, address and encryption. `DIR` stands for the node's directory.
const SOCKETS: [(&str, &str, &str); 3] = [
    ("encrypted TCP", "tcp://127.0.0.1:0", "on"),
    (
        "unencrypted TCP (`bulk_encryption = \"off\"`)",
        "tcp://127.0.0.1:0",
        "off",
    ),
    ("Unix socket", "ipc://DIR/bulk", "on"),
];
const PATIENCE: Duration = Duration::from_secs(60);

struct Storage {
    process: Child,
    replica: ReplicaClient,
}

impl Storage {
    /// Starts a storage node with this bulk socket, and connects to it.
    fn start(dir: &Path, address: &str, encryption: &str) -> Self {
        let server = NodeId::random();
        let client = NodeId::random();
        let own = Certificate::new()
            .with("role", Role::Storage)
            .with("node", server);
        own.save_secret(dir.join("own.key_secret")).expect("saved");
        let its = Certificate::new()
            .with("role", Role::Client)
            .with("node", client);
        std::fs::create_dir(dir.join("keys")).expect("made");
        its.save_public(dir.join("keys/client.key")).expect("saved");

        let receipt_key = content::new_receipt_key().expect("random bytes");
        content::save_receipt_key(&dir.join("receipt.key"), &receipt_key).expect("saved");
        let bulk = address.replace("DIR", dir.to_str().expect("the path is UTF-8"));
        let settings = format!(
            "dir = 'data'\nnode = '{server}'\nname = 's'\ncertificate = 'own.key_secret'\ncertificates_dir = 'keys'\n\
             bind = 'tcp://127.0.0.1:0'\nbulk_bind = '{bulk}'\nbulk_encryption = '{encryption}'\nreceipt_key = 'receipt.key'\n"
        );
        std::fs::write(dir.join("s.toml"), settings).expect("written");

        let mut command = Command::new(binaries().join("zg-storage"));
        let mut process = command
            .arg(dir.join("s.toml"))
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut line = String::new();
        BufReader::new(process.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("the node reports its addresses");

        let bulk = line
            .trim()
            .rsplit(' ')
            .next()
            .expect("it reports two addresses");
        let address = ReplicaAddress {
            endpoint: content::bulk_address(&receipt_key, client, bulk),
            key: Some(own.public),
            role: Role::Storage,
            class: PeerClass::Bulk,
            is_drained: false,
        };
        let replica = ReplicaClient::connect(client, BootNonce::new(1, 1), its, &address)
            .expect("an endpoint");
        Self { process, replica }
    }

    fn fetch(&mut self, hash: Hash) {
        let download = |node, request| Download::of_file(node, request, hash, SIZE as u64);
        self.replica
            .fetch(download, PATIENCE, &mut |_| Ok(()))
            .expect("it is there");
    }

    fn put(&mut self, bytes: Vec<u8>) -> Hash {
        self.replica
            .put(&mut Source::of_bytes(bytes), FileClass::Input, PATIENCE)
            .expect("there is room")
            .hash
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn main() {
    let memory = Path::new("/dev/shm");
    let dirs = SOCKETS.map(|_| tempfile::tempdir_in(memory).expect("a directory in memory"));
    let mut storages: Vec<Storage> = SOCKETS
        .iter()
        .zip(&dirs)
        .map(|((_, address, encryption), dir)| Storage::start(dir.path(), address, encryption))
        .collect();
    // Each upload needs new content, because stored content is not sent again.
    let mut fresh = vec![0; SIZE];
    let mut number = 0_u64;
    let puts = in_turns(SOCKETS.len(), |side| {
        number += 1;
        fresh[..8].copy_from_slice(&number.to_le_bytes());
        storages[side].put(fresh.clone());
    });
    let files: Vec<Hash> = storages
        .iter_mut()
        .map(|storage| storage.put(vec![1; SIZE]))
        .collect();
    let fetches = in_turns(SOCKETS.len(), |side| storages[side].fetch(files[side]));
    println!("| socket | download | ratio | upload | ratio |\n|---|---|---|---|---|");
    let speed = |rounds: &Rounds| SIZE as f64 / 1e6 / rounds.median.as_secs_f64();
    for (side, (socket, ..)) in SOCKETS.iter().enumerate() {
        let [(fetch, fetched), (put, was_put)] =
            [&fetches, &puts].map(|all| (speed(&all[side]), speed(&all[side]) / speed(&all[0])));
        println!("| {socket} | {fetch:.0} MB/s | {fetched:.2} | {put:.0} MB/s | {was_put:.2} |");
    }
}
