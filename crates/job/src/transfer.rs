//! Jobs that reach data outside the cluster. See
//! `doc/internals/decisions/0024-urls-and-secrets.md`.

use std::collections::BTreeMap;

use wire::JobId;
use wire::job::{JobSpec, ResultChunks, TRANSFER_NAME};

/// The name of the manifest object, which lists a job's results and confirms that all of them are
/// below its prefix.
pub const MANIFEST_NAME: &str = "_zg_manifest";
/// The input in which a transfer that writes results finds their list, as lines of JSON.
pub const WRITTEN_LIST_PATH: &str = "written";
/// The prefix of the version for an object without an ETag. Such an object gets a new version in
/// each listing.
pub const UNVERSIONED: &str = "none:";
/// Transfers get the job's environment variables and secrets whose names begin with one of these
/// prefixes, ignoring case.
const TRANSFER_PREFIXES: [&str; 7] = [
    "HADOOP_",
    "KRB5",
    "SSL_CERT_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "ZG_TRANSFER_TIMEOUT",
];

/// One version of an object.
#[derive(Clone, PartialEq, Eq, Debug, bilrost::Message)]
pub struct RemoteObject {
    /// The object's path below the listed URL; empty if the URL names the object itself.
    #[bilrost(1)]
    pub path: String,
    #[bilrost(2)]
    pub url: String,
    /// The object's ETag. For objects without one, see `UNVERSIONED`.
    #[bilrost(3)]
    pub version: String,
    /// Size in bytes; `None` if the server does not report it.
    #[bilrost(4)]
    pub size: Option<u64>,
}

/// The objects that URLs named when their job was submitted.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct ObjectList {
    #[bilrost(tag(1), encoding(map<general, packed>))]
    pub by_url: BTreeMap<String, Vec<RemoteObject>>,
}

/// The instructions for a transfer that writes results.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteOrder<'a> {
    pub job: JobId,
    /// A URL without a slash at its end.
    pub prefix: &'a [u8],
    /// See `ResultLayout::template`.
    pub template: Option<&'a [u8]>,
    pub is_merged: bool,
    /// True if the transfer writes the manifest, and false if it writes the files.
    pub is_manifest: bool,
}

impl<'a> WriteOrder<'a> {
    /// Returns the instructions of a transfer that writes results, or `None` for any other job. The
    /// transfer's arguments are `put` or `manifest`, `merged` or `results`, the prefix, and the
    /// template.
    pub fn of(spec: &'a JobSpec) -> Option<Self> {
        let [name, verb, layout, prefix, template] = &spec.command.arguments[..] else {
            return None;
        };
        let is_manifest = verb == b"manifest";
        if name != TRANSFER_NAME || verb != b"put" && !is_manifest {
            return None;
        }

        let results = spec.inputs.results.first()?;
        Some(Self {
            job: results.job,
            prefix,
            template: (!template.is_empty()).then_some(template),
            is_merged: layout == b"merged"
                || results.chunks == ResultChunks::Merged && !is_manifest,
            is_manifest,
        })
    }
}

pub fn is_for_transfers(variable: &str) -> bool {
    let name = variable.to_uppercase();
    TRANSFER_PREFIXES.iter().any(|it| name.starts_with(it))
}
