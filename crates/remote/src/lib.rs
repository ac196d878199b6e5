//! The program of *transfers*: jobs that list, fetch and write objects in S3, in HDFS and on web
//! servers.
//!
//! A worker starts it in a chunk's sandbox, as the job's user and with the job's variables and
//! secrets. So it reaches nothing that the user's own program could not. It never talks to the
//! cluster: what it fetches are the files of its chunk, and what it writes are its inputs.
//!
//! ```text
//! list URL                             prints a line of JSON for each object: key, path, url, version, size
//! get OBJECT                           an OBJECT is four words: PATH URL VERSION SIZE
//! with NANOSECONDS COUNT OBJECT.. PROGRAM NAME ARGUMENT..
//!                                      gets objects, gives them this time, and becomes the program
//! put DIRECTORY URL WIDTH              with a WIDTH above 0, below the chunk's number, padded to that width
//! ```

#![forbid(unsafe_code)]

mod error;
mod get;
mod list;
mod put;
mod store;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, SystemTime};

use error::TransferError;
use get::WantedObject;

/// The exit code if the objects of a program cannot be fetched, as that of `env` for its own
/// errors.
const NOT_FETCHED: u8 = 125;

/// Runs a transfer. `arguments` begin with its verb.
pub fn main(arguments: &[OsString]) -> ExitCode {
    // Fails only if a default provider is already installed.
    #[expect(
        deprecated,
        reason = "the other provider needs a C++ toolchain, and the gateway uses this one"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();

    let Some((verb, rest)) = arguments.split_first() else {
        return fail(&TransferError::usage(), 2);
    };
    let done = match (verb.to_str(), rest) {
        (Some("list"), [url]) => block_on(async { list::print(text(url)?).await }),
        (Some("get"), object) => block_on(async { WantedObject::parse(object)?.fetch(None).await }),
        (Some("put"), [directory, url, width]) => block_on(async {
            put::all(Path::new(directory), text(url)?, number(width)? as usize).await
        }),
        (Some("with"), [time, count, rest @ ..]) => return with_objects(time, count, rest),
        _ => Err(TransferError::usage()),
    };
    done.map_or_else(|error| fail(&error, 1), |()| ExitCode::SUCCESS)
}

fn with_objects(time: &OsString, count: &OsString, rest: &[OsString]) -> ExitCode {
    let fetched = block_on(async {
        let modified = SystemTime::UNIX_EPOCH + Duration::from_nanos(number(time)?);
        let words = (number(count)? as usize).saturating_mul(WantedObject::WORDS);
        let Some((objects, [program, name, arguments @ ..])) = rest.split_at_checked(words) else {
            return Err(TransferError::usage());
        };
        for object in objects.chunks(WantedObject::WORDS) {
            WantedObject::parse(object)?.fetch(Some(modified)).await?;
        }
        Ok((program, name, arguments))
    });

    let (program, name, arguments) = match fetched {
        Ok(command) => command,
        Err(error) => return fail(&error, NOT_FETCHED),
    };

    let error = Command::new(program).arg0(name).args(arguments).exec();
    eprintln!("zg: cannot run {}: {error}", program.display());
    ExitCode::from(if error.kind() == std::io::ErrorKind::NotFound {
        127
    } else {
        126
    })
}

fn block_on<T>(work: impl Future<Output = Result<T, TransferError>>) -> Result<T, TransferError> {
    error::check_variables()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    let runtime = runtime
        .map_err(|error| TransferError::Lasting(format!("cannot start a thread: {error}")))?;
    let done = runtime.block_on(work);
    runtime.shutdown_background();
    done
}

fn fail(error: &TransferError, code: u8) -> ExitCode {
    // Only the last line of a failure is shown.
    eprintln!("zg: {}", error.to_string().replace('\n', "\\n"));
    ExitCode::from(code)
}

fn text(word: &OsString) -> Result<&str, TransferError> {
    word.to_str()
        .ok_or_else(|| TransferError::Lasting(format!("{} is not UTF-8", word.display())))
}

fn number(word: &OsString) -> Result<u64, TransferError> {
    text(word)?.parse().map_err(|_| TransferError::usage())
}
