//! Names this build: the version, and a hash of everything that decides what a log entry does.

use std::fs;
use std::path::Path;

use sha2::{Digest, Sha256};

fn main() {
    std::env::set_current_dir("..").expect("this crate is in the workspace");
    let mut sources = vec!["Cargo.lock".to_owned()];
    add_crate("master", &mut sources);
    sources.sort();
    let mut hasher = Sha256::new();
    for source in sources {
        println!("cargo::rerun-if-changed=../{source}");
        add_files(Path::new(&source), &mut hasher);
    }
    let hash: String = hasher.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    println!("cargo::rustc-env=BUILD_NAME={}+{hash}", env!("CARGO_PKG_VERSION"));
}

/// Lists the sources of a crate of the workspace, and of those that it depends on.
fn add_crate(name: &str, sources: &mut Vec<String>) {
    let manifest = format!("{name}/Cargo.toml");
    let Some(text) = fs::read_to_string(&manifest).ok().filter(|_| !sources.contains(&manifest)) else { return };
    sources.extend([manifest, format!("{name}/src")]);
    let dependencies = text.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    for line in dependencies.take_while(|line| !line.starts_with('[')) {
        if let Some(name) = line.split(['.', ' ']).next().filter(|name| !name.is_empty()) {
            add_crate(name, sources);
        }
    }
}

fn add_files(path: &Path, hasher: &mut Sha256) {
    if path.is_dir() {
        let mut children: Vec<_> = fs::read_dir(path).expect("it is readable").flatten().map(|it| it.path()).collect();
        children.sort();
        // Editors leave other files here.
        let is_source = |child: &&std::path::PathBuf| child.is_dir() || child.extension().is_some_and(|it| it == "rs");
        for child in children.iter().filter(is_source) {
            add_files(child, hasher);
        }
        return;
    }
    let bytes = fs::read(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    hasher.update(format!("{} {}\n", path.display(), bytes.len()));
    hasher.update(bytes);
}
