//! Gives a run an `/etc/hosts` that resolves the names of its chunk's workers.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use super::Sandbox;
use super::mount_point;

const HOSTS: &str = "/etc/hosts";

impl Sandbox {
    /// Mounts an `/etc/hosts` that includes `entries`, which are pairs of an address and a name.
    pub(super) fn show_hosts(&mut self, entries: &[(String, String)]) -> io::Result<()> {
        // If the machine does not have the file, there is nothing to mount over.
        if entries.is_empty() || !Path::new(HOSTS).exists() {
            return Ok(());
        }

        let text = with_entries(&String::from_utf8_lossy(&fs::read(HOSTS)?), entries);
        let copy = self.slot_path("hosts");
        fs::write(&copy, text)?;
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o644))?;

        let copy = fs::File::open(copy)?.into();
        let point = fs::File::open(HOSTS)?.into();
        self.mounted.push(mount_point::bind(&copy, &point)?);
        Ok(())
    }
}

/// Adds `entries` to the contents of a hosts file. Other addresses of the same names are removed,
/// because a resolver may prefer them. Debian gives the machine's own name to a loopback address.
fn with_entries(original: &str, entries: &[(String, String)]) -> String {
    let mut text = String::new();
    for line in original.lines() {
        let uncommented = line.split('#').next().unwrap_or_default();
        let mut words: Vec<&str> = uncommented.split_whitespace().collect();
        words.retain(|word| {
            entries
                .iter()
                .all(|(_, name)| !name.eq_ignore_ascii_case(word))
        });
        if 2 <= words.len() {
            text += &format!("{}\n", words.join(" "));
        }
    }

    for (address, name) in entries {
        text += &format!("{address} {name}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_replaces_the_other_addresses_of_its_name() {
        let original = "127.0.0.1\tlocalhost n1 # mine\n127.0.1.1 N1\n10.0.0.9 db";
        assert_eq!(
            with_entries(original, &[("10.0.0.1".into(), "n1".into())]),
            "127.0.0.1 localhost\n10.0.0.9 db\n10.0.0.1 n1\n"
        );
    }
}
