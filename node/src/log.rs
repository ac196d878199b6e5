//! Logging: one line per event on standard error, with time and level.

use std::sync::Once;

use tracing_subscriber::EnvFilter;

/// Environment variable with the log level, such as `debug` or `info,node=trace`.
pub const LEVEL_VARIABLE: &str = "ZG_LOG";

/// Starts logging at the level in `ZG_LOG`, by default `info`. Also makes a panic in any thread abort the process,
/// because a process that lost a thread cannot work correctly. Further calls have no effect.
pub fn init() {
    static PANICS: Once = Once::new();
    PANICS.call_once(|| {
        let print_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            print_panic(panic);
            std::process::abort();
        }));
    });
    let requested = std::env::var(LEVEL_VARIABLE).unwrap_or_default();
    let (filter, invalid) = match EnvFilter::try_new(if requested.is_empty() { "info" } else { &requested }) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new("info"), Some(error)),
    };
    let started = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        // Drop lines that cannot be written: reporting the error to the same closed pipe would panic.
        .log_internal_errors(false)
        .try_init()
        .is_ok();
    if let (true, Some(error)) = (started, invalid) {
        tracing::warn!("invalid log filter {LEVEL_VARIABLE}='{requested}' ({error}); using 'info'");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    const CHILD: &str = "ZG_TEST_PANIC_OF_A_THREAD";

    #[test]
    fn a_panic_of_any_thread_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            super::init();
            let _ = std::thread::spawn(|| panic!("of a thread")).join();
            std::process::exit(0);
        }
        let program = std::env::current_exe().expect("this program has a path");
        let child = Command::new(program)
            .args(["--exact", "log::tests::a_panic_of_any_thread_ends_the_process"])
            .env(CHILD, "1")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .expect("it starts");
        assert_eq!(child.signal(), Some(libc::SIGABRT), "{child:?}");
    }
}
