//! Runs a personal gateway, for a browser or for the Python package.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, io};

use client::report::Failure;
use gateway::PersonalGateway;
use node::signal::{self, Signal};
use serde_json::json;
use tempfile::TempDir;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::ErrorCode;

use crate::commands::ledger::contracts::signing_account::register_person;
use crate::ui::file_requests;

pub fn on_loopback(context: &Context, job: Option<&str>) -> CommandResult {
    let mut connection = context.connect()?;
    let workspace = match job {
        Some(job) => format!("#/jobs/{}", connection.job_or_graph(job)?.number),
        None => String::new(),
    };
    let own = connection.own_account()?;
    register_person(&mut connection, own);

    let cluster = connection.cluster().clone();
    let uploads = private_dir(&upload_parent())?;
    let gateway = PersonalGateway::new(connection, uploads.path().to_owned())?;
    let launcher = private_dir(&env::temp_dir())?;

    let on_ready = |page: &str| {
        let page = format!("{page}{workspace}");
        context
            .output
            .value("url", page.clone().into(), || page.clone());
        open_browser(&context.output, launcher.path(), &page);
    };
    // A resubmitted job may request files from this computer.
    let on_submitted =
        move || file_requests::start_serving_files(&cluster, &Output::new(false, false, true));

    signal::ignore(Signal::SIGPIPE);
    // The directories must also be deleted if the terminal is closed.
    signal::terminate_on_hangup();
    gateway
        .serve_on_loopback(on_ready, on_submitted)
        .map_err(failed)?;
    Ok(0)
}

pub fn on_socket(context: &Context) -> CommandResult {
    // A Ctrl-C is meant for the parent, which then cancels its jobs through this process.
    for signal in [
        Signal::SIGINT,
        Signal::SIGHUP,
        Signal::SIGTERM,
        Signal::SIGPIPE,
    ] {
        signal::ignore(signal);
    }

    let connection = context.connect()?;
    let cluster = connection.cluster().dir.clone();
    let cluster = std::path::absolute(&cluster).map_err(|error| Failure::io(&cluster, &error))?;
    let uploads = private_dir(&upload_parent())?;
    let gateway = PersonalGateway::new(connection, uploads.path().to_owned())?;

    // The path in $TMPDIR may be too long for a socket.
    let dir = private_dir(Path::new("/tmp"))?;
    let socket = dir.path().join("socket");
    let listener = UnixListener::bind(&socket).map_err(|error| Failure::io(&socket, &error))?;
    let place = json!({"socket": socket.to_string_lossy(), "cluster": cluster.to_string_lossy()});
    context
        .output
        .object(place, || socket.display().to_string());

    let wait_for_end = || drop(io::copy(&mut io::stdin(), &mut io::sink()));
    gateway
        .serve_on_socket(listener, wait_for_end)
        .map_err(failed)?;
    Ok(0)
}

/// Opens the dashboard through a private file, because other users can read the browser's command
/// line.
fn open_browser(output: &Output, dir: &Path, page: &str) {
    let Some(browser) = browser() else {
        let address = page.split('/').nth(2).unwrap_or_default();
        output.note(&format!(
            "zg: open this address in a browser. If the browser is on another computer, first run there: ssh -NL {address}:{address} {}",
            node::directory::host_name()
        ));
        return;
    };

    let file = dir.join("ziggurat.html");
    let text = format!(
        "<!doctype html>\n<meta http-equiv=\"refresh\" content=\"0; url={page}\">\n<a href=\"{page}\">Ziggurat</a>\n"
    );
    let mut command = Command::new(&browser);
    // In its own process group, the browser survives the Ctrl-C that ends this command.
    command
        .arg(&file)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0);

    match fs::write(&file, text).and_then(|()| command.spawn()) {
        Ok(_) => output
            .note("zg: if the dashboard does not open in your browser, open this address. Ctrl-C stops it"),
        Err(error) => output.note(&format!(
            "zg: cannot start {}: {error}. Open this address in a browser",
            browser.display()
        )),
    }
}

/// Returns the command that opens a browser, or `None` if there is no graphical display.
fn browser() -> Option<OsString> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let screen = variable("DISPLAY").or(variable("WAYLAND_DISPLAY"));
    variable("BROWSER").or(screen.map(|_| "xdg-open".into()))
}

/// Returns the parent directory for uploads. Uploads can be large, and /tmp is often in memory.
fn upload_parent() -> PathBuf {
    let is_writable = rustix::fs::access("/var/tmp", rustix::fs::Access::WRITE_OK).is_ok();
    match env::var_os("TMPDIR") {
        None if is_writable => "/var/tmp".into(),
        None | Some(_) => env::temp_dir(),
    }
}

/// A directory that only this user can enter. It is deleted when it is dropped.
fn private_dir(parent: &Path) -> Result<TempDir, Failure> {
    tempfile::Builder::new()
        .prefix("zg-ui-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
        .map_err(|error| Failure::unwritable(parent, &error))
}

fn failed(error: gateway::Error) -> Failure {
    Failure::new(
        ErrorCode::System,
        format!("cannot serve the dashboard: {error}"),
    )
}
