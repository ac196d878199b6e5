//! The file `CONTACTS` in a data directory: the masters of the cluster and the keys that may
//! connect, as of the last registration. With it, a process can restart while no master answers,
//! and can find masters that are not in its settings.
//!
//! Each line is `generation NUMBER`, `master ENDPOINT KEY` or `key KEY ROLE NODE ACCOUNT`, with `-`
//! for a revoked key's role.

use std::fmt::Write;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use wire::record::AdmittedKey;
use wire::{ClientKey, MasterAddress, Role, parse_z85, z85};

use crate::core::Contacts;
use crate::system::disk::replace_file;

const FILE: &str = "CONTACTS";

pub(crate) fn save(dir: &Path, contacts: &Contacts) -> io::Result<()> {
    let mut text = format!("generation {}\n", contacts.generation);
    for master in &contacts.masters {
        let _ = writeln!(text, "master {master}");
    }
    for AdmittedKey {
        key,
        node,
        account,
        role,
    } in &contacts.keys
    {
        let role = Role::from_number(*role).map_or("-", Role::word);
        let _ = writeln!(text, "key {} {role} {node} {account}", z85(&key.0));
    }
    replace_file(&dir.join(FILE), text.as_bytes(), 0o600)
}

/// Reads the file. Nothing is lost if it is missing or damaged: the masters send its contents
/// again.
pub fn load(dir: &Path) -> Contacts {
    let text = match fs::read_to_string(dir.join(FILE)) {
        Ok(text) => text,
        Err(error) => {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(dir = %dir.display(), %error, "cannot read {FILE}");
            }
            return Contacts::default();
        }
    };
    let masters = text.lines().filter_map(|line| line.strip_prefix("master "));
    Contacts {
        generation: text
            .lines()
            .find_map(|line| line.strip_prefix("generation ")?.parse().ok())
            .unwrap_or(0),
        masters: masters
            .filter_map(|address| MasterAddress::parse(address.as_bytes()))
            .collect(),
        keys: text
            .lines()
            .filter_map(|line| line.strip_prefix("key "))
            .filter_map(parse_key)
            .collect(),
    }
}

/// Updates a master's address in the contacts of the node in `dir`. Returns false if the node does
/// not know that master. A running node picks up the change when it has no leader.
pub fn move_master(dir: &Path, moved: &MasterAddress) -> io::Result<bool> {
    let mut contacts = load(dir);
    let Some(known) = contacts
        .masters
        .iter_mut()
        .find(|known| known.key == moved.key)
    else {
        return Ok(false);
    };
    known.clone_from(moved);
    let owner = fs::metadata(dir.join(FILE))?;
    save(dir, &contacts)?;
    // Root may do this for the node of another user.
    std::os::unix::fs::chown(dir.join(FILE), Some(owner.uid()), None).map(|()| true)
}

/// Gives the node in `dir` the current masters, if it knows none of them. A running node picks up
/// the change when it has no leader.
pub fn introduce_masters(dir: &Path, masters: &[MasterAddress]) -> io::Result<()> {
    let mut contacts = load(dir);
    if contacts.masters.iter().any(|known| masters.contains(known)) {
        return Ok(());
    }
    contacts.masters.extend_from_slice(masters);
    save(dir, &contacts)
}

fn parse_key(line: &str) -> Option<AdmittedKey> {
    let mut words = line.split(' ');
    let key = parse_z85(words.next()?).map(ClientKey)?;
    let role = match words.next()? {
        "-" => 0,
        word => Role::from_word(word)? as u8,
    };
    let node = words.next()?.parse().ok()?;
    let account = words.next()?.parse::<u64>().ok()?;
    Some(AdmittedKey {
        key,
        node,
        account: account.into(),
        role,
    })
}

#[cfg(test)]
mod tests {
    use wire::NodeId;

    use super::*;

    #[test]
    fn contacts_are_read_as_they_were_saved() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()), Contacts::default());
        let key = |number: u8, role: u8, account: u64| AdmittedKey {
            key: ClientKey([number; 32]),
            node: NodeId([number; 16]),
            account: account.into(),
            role,
        };
        let master = |endpoint: &str| MasterAddress {
            endpoint: endpoint.into(),
            key: ClientKey([9; 32]),
        };
        let contacts = Contacts {
            generation: 7,
            masters: vec![master("tcp://10.0.0.1:7001"), master("ipc:///run/a b")],
            keys: vec![
                key(1, Role::Worker as u8, 0),
                key(2, Role::Client as u8, 77),
                key(3, 0, 0),
            ],
        };
        save(dir.path(), &contacts).unwrap();
        assert_eq!(load(dir.path()), contacts);
        fs::write(dir.path().join(FILE), "master x\nkey y\nkey \u{1F600}\n").unwrap();
        assert_eq!(load(dir.path()), Contacts::default());
    }
}
