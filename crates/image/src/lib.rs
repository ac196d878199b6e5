//! Container images: unpacks their archives, and configures the runtime that runs programs in them.
//!
//! Images are untrusted: unpacking an archive must never write outside the target directory.
//! Therefore all layers are first merged into one tree of names in memory, where symlinks are
//! resolved without the file system. Then the tree is written to disk, with the symlinks last, so
//! that no file can be written through a symlink.

mod archive;
pub mod cdi;
mod compression;
pub mod engine;
mod entry;
mod error;
mod pack;
mod port;
mod runtime;
mod tree;
mod unpack;
mod user;

pub use archive::is_archive;
pub use engine::Engine;
pub use error::ImageError;
pub use pack::pack;
pub use port::Port;
pub use runtime::{BindMount, Container, PATH_DEFAULT};
pub use unpack::{Image, UnpackLimits, unpack};
pub use user::User;
