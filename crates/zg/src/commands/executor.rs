//! `zg executor`: the child process of a Python executor.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use client::report::Failure;
use terminal::context::{CommandResult, Context};
use wire::ErrorCode;

use crate::ui::file_requests;

/// Serves the Python program whose socket is standard input.
pub fn execute(context: &Context) -> CommandResult {
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let socket = socket.map_err(|error| Failure::new(ErrorCode::System, error.to_string()))?;

    ::executor::serve(
        context.connect()?,
        UnixStream::from(socket),
        file_requests::keep_serving_files,
    )?;
    Ok(0)
}
