//! The rules that a user has set for one cluster with `zg allow`.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use client::Cluster;
use client::cluster::known::KnownClusters;
use client::report::Failure;
use wire::path::as_path;

/// Stands for the path in the rule that allows copy mode.
const COPIES: &str = "--copy";

/// How a workspace file is handled when a program uses it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Rule {
    Send,
    Ask,
    Hide,
    /// The worker uses its own file system at this path.
    Shared,
    /// Like `Shared` for a directory that differs between the workers, and that only some may have.
    Writable,
}

impl Rule {
    pub(super) const ALL: [Self; 5] = [
        Self::Send,
        Self::Ask,
        Self::Hide,
        Self::Shared,
        Self::Writable,
    ];

    pub fn word(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Ask => "ask",
            Self::Hide => "hide",
            Self::Shared => "shared",
            Self::Writable => "writable",
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(self.word())
    }
}

/// The default rules, with paths relative to the home directory.
pub fn shipped_rules() -> Vec<(Rule, &'static Path)> {
    parse(include_bytes!("shipped.txt")).expect("a test reads the list")
}

/// Parses lines of a rule, a space and a path. Fails with the number of a wrong line.
fn parse(text: &[u8]) -> Result<Vec<(Rule, &Path)>, usize> {
    let mut rules = Vec::new();
    for (line, number) in text.split(|byte| *byte == b'\n').zip(1_usize..) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }

        let split = Rule::ALL.into_iter().find_map(|rule| {
            let path = line.strip_prefix(rule.word().as_bytes())?;
            Some((rule, as_path(path.strip_prefix(b" ")?)))
        });
        rules.push(split.ok_or(number)?);
    }
    Ok(rules)
}

#[derive(Clone, Debug, Default)]
pub struct UserRules {
    /// The rules, keyed by real path.
    pub paths: BTreeMap<PathBuf, Rule>,
    /// The rules for environment variables that look secret, keyed by name. A name may have `*` at
    /// one end. The file has it after a `$`, in place of a path.
    pub variables: BTreeMap<String, Rule>,
    /// True if jobs may run in copy mode without `--copy`. The file has a rule for `COPIES`.
    pub allows_copies: bool,
    /// The file that stores the rules, or `None` if the user has no home directory.
    file: Option<PathBuf>,
}

impl UserRules {
    /// Loads the rules for a cluster. The rules are tied to this computer's key for the cluster,
    /// because a cluster's name and directory can be reused for another cluster.
    pub fn of_cluster(directory: &Path) -> Result<Self, Failure> {
        let key = wire::hex(&Cluster::load(directory)?.certificate.public.0[..16]);
        let Some(known) = KnownClusters::of_user() else {
            return Ok(Self::default());
        };
        let file = known.directory().join("rules").join(key);

        let text = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            // If the user cannot access the home directory, there are no rules.
            Err(_) if !file.exists() => Vec::new(),
            text => text.map_err(|error| Failure::io(&file, &error))?,
        };
        let rules = parse(&text).map_err(|line| {
            Failure::usage(format!("{}:{line} is not a rule", file.display()))
                .hint("Write send, ask, hide, shared or writable, and an absolute path")
        })?;

        let mut loaded = Self::default();
        for (rule, path) in rules {
            match path.to_str().and_then(|text| text.strip_prefix('$')) {
                Some(name) => loaded.variables.insert(name.into(), rule),
                None => loaded.paths.insert(path.into(), rule),
            };
        }
        loaded.allows_copies = loaded.paths.remove(Path::new(COPIES)) == Some(Rule::Send);
        loaded.file = Some(file);
        Ok(loaded)
    }

    /// The rule for an environment variable: that of its name, or else of the longest pattern.
    pub fn of_variable(&self, name: &str) -> Option<Rule> {
        let matching = self
            .variables
            .iter()
            .filter(|(pattern, _)| job::matches_name(pattern, name));
        let best = matching.max_by_key(|(pattern, _)| (*pattern == name, pattern.len()));
        best.map(|(_, rule)| *rule)
    }

    /// Each rule with its path, or with `$NAME`.
    pub fn listed(&self) -> impl Iterator<Item = (Rule, PathBuf)> {
        let paths = self.paths.iter().map(|(path, rule)| (*rule, path.clone()));
        let variables = self.variables.iter();
        let variables = variables.map(|(name, rule)| (*rule, format!("${name}").into()));
        let copies = self.allows_copies.then(|| (Rule::Send, COPIES.into()));
        paths.chain(variables).chain(copies)
    }

    pub fn save(&self) -> Result<(), Failure> {
        let no_home = || Failure::usage("rules are kept in your home, but HOME is not set");
        let file = self.file.as_ref().ok_or_else(no_home)?;

        let mut text =
            b"# Upload policy: which files may leave this computer. See: zg allow --help\n"
                .to_vec();
        for (rule, path) in self.listed() {
            let path = path.as_os_str().as_bytes();
            if path.contains(&b'\n') {
                return Err(Failure::usage(
                    "the path of a rule cannot contain a newline",
                ));
            }
            text.extend([rule.word().as_bytes(), b" ", path, b"\n"].concat());
        }

        let directory = file.parent().expect("it is in a directory");
        let made = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        made.and_then(|()| node::disk::replace_file(file, &text, 0o600))
            .map_err(|error| Failure::unwritable(file, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_rules_name_paths_in_the_home() {
        for (rule, path) in shipped_rules() {
            assert!(matches!(rule, Rule::Send | Rule::Hide), "{path:?}");
            assert!(crate::local::inner_path(path).is_some(), "{path:?}");
        }
    }

    #[test]
    fn the_most_specific_rule_applies_to_a_variable() {
        let rules = [
            ("*", Rule::Hide),
            ("HF_*", Rule::Send),
            ("HF_KEY", Rule::Ask),
            ("HF_KEY*", Rule::Hide),
        ];
        let rules = UserRules {
            variables: rules.map(|(name, rule)| (name.into(), rule)).into(),
            ..UserRules::default()
        };

        let found = ["API_KEY", "HF_TOKEN", "HF_KEY"].map(|name| rules.of_variable(name));
        assert_eq!(found, [Rule::Hide, Rule::Send, Rule::Ask].map(Some));
    }

    #[test]
    fn a_wrong_line_is_named() {
        let rules = parse(b"# text\n\nhide /a b\n");
        assert_eq!(rules, Ok(vec![(Rule::Hide, Path::new("/a b"))]));
        assert_eq!(parse(b"send /a\nsendd /b\n"), Err(2));
    }
}
