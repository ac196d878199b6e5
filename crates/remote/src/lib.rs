//! The program that performs *transfers*: it lists, fetches and writes objects in S3, in HDFS and
//! on web servers.
//!
//! A worker starts it as the job's user, either as a chunk's program or to fetch a chunk's objects.
//! It can therefore access nothing that the user's own program could not. It never connects to the
//! cluster.
//!
//! ```text
//! list                        for each URL on standard input, prints a line of JSON with its objects
//! get PATH URL VERSION SIZE   a PATH of - is standard output, and SIZE may be empty
//! serve                       fetches the objects that a worker requests
//! check URL                   writes an object below a prefix, and deletes it
//! put URL                     writes the files that the input `written` lists
//! manifest URL                writes that list, and reports the other objects below the prefix
//! ```

#![forbid(unsafe_code)]

use std::ffi::OsString;
use std::process::ExitCode;

use crate::error::TransferError;
use crate::get::WantedObject;

mod error;
mod get;
mod http;
mod list;
mod object;
mod put;
pub mod serve;
mod store;

/// Runs a transfer. `arguments` begin with its verb.
pub fn main(arguments: &[OsString]) -> ExitCode {
    // Fails only if a default provider is already installed.
    #[expect(
        deprecated,
        reason = "the other provider needs a C++ toolchain, and the gateway uses this one"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();

    let Err(error) = block_on(run(arguments)) else {
        return ExitCode::SUCCESS;
    };
    eprintln!("zg: {}", error.line());
    ExitCode::FAILURE
}

async fn run(arguments: &[OsString]) -> Result<(), TransferError> {
    let words: Option<Vec<&str>> = arguments.iter().map(|word| word.to_str()).collect();
    let words = words.unwrap_or_default();
    if words == ["serve"] {
        return serve::serve().await;
    }

    error::check_variables()?;
    match words[..] {
        ["list"] => list::print_all().await,
        ["get", path, url, version, size] => {
            WantedObject::parse(url, version, size)?.fetch(path).await
        }
        ["check", url] => put::check(url).await,
        ["put", url] => put::all(url).await,
        ["manifest", url] => put::manifest(url).await,
        _ => Err(TransferError::usage()),
    }
}

fn block_on(work: impl Future<Output = Result<(), TransferError>>) -> Result<(), TransferError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    let runtime = runtime
        .map_err(|error| TransferError::Lasting(format!("cannot start a thread: {error}")))?;

    let done = runtime.block_on(tokio::task::LocalSet::new().run_until(work));
    runtime.shutdown_background();
    done
}
