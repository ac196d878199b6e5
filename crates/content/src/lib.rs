//! The content store on disk, the formats of stored files, and both ends of file transfer, for
//! storage nodes, workers, masters and clients.
//!
//! Files are immutable and named by the hash of their content, so data from any source can be
//! verified.

mod beneath;
mod compose;
mod compression;
mod download;
mod extract;
mod fetcher;
mod hash;
mod outline;
mod pattern;
mod put;
mod quota;
pub mod ranges;
pub mod reads;
mod receipt;
mod replica;
pub mod segment;
mod serve;
mod stamp;
mod store;
pub mod tree;
pub mod workspace;

pub use beneath::{DirectoryEntry, DirectoryHandle, entry_time, set_attributes};
pub use compose::{PlacedResult, compose_tree};
pub use compression::decompress;
pub use download::{Download, RangeCheck, StoredRange, take_payload};
pub use extract::{WriteTree, entry_path, ranges_of_tree, write_entry, write_tree};
pub use fetcher::{
    FetchError, Fetcher, FetcherAction, FetcherEvent, FetcherSettings, FetcherTask, FetcherTaskId,
    FetcherTicket, Fetching, NeededData, Outcome, Wanted, WantedRange,
};
pub use hash::{Expected, Hasher, hash_bytes, hash_file};
pub use outline::{Outline, OutlineError, OutlineHasher, blocks, outline_file, outline_size};
pub use pattern::{PathPattern, PatternError};
pub use put::{
    Put, PutAction, PutContent, PutError, Source, SourcePart, temporary_file, upload_number,
};
pub use quota::Quota;
pub use receipt::{
    SealedRange, bulk_address, gang_secret, gateway_key, load_receipt_key, new_receipt_key,
    receipt, save_receipt_key, seal, seal_key, verify_bulk_token, verify_receipt,
};
pub use replica::{LocalIdentity, ReplicaAddress, ReplicaClient, ReplicaClients};
pub use serve::{Ask, AskRange, ServeRefusal, Served};
pub use stamp::Stamp;
pub use store::{
    BlockState, Cached, Commit, CommittedFile, Observation, SEALED_AT, Stat, Store, StoreError,
};
