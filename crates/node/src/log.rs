//! Logging: one line per event on standard error, with time, level and program.
//!
//! If standard error goes to the journal of systemd, each line begins with its priority instead:
//! see sd-daemon(3).

use std::fmt;
use std::sync::Once;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Environment variable with the log level, such as `debug` or `info,node=trace`.
pub const LEVEL_VARIABLE: &str = "ZG_LOG";

/// Starts logging at the level in `ZG_LOG`, by default `info`. Also makes a panic in any thread
/// abort the process, because a process that lost a thread cannot work correctly. Further calls
/// have no effect.
pub fn init(program: &str) {
    static PANICS: Once = Once::new();
    PANICS.call_once(|| {
        let print_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            print_panic(panic);
            std::process::abort();
        }));
    });

    let requested = std::env::var(LEVEL_VARIABLE).unwrap_or_default();
    let (filter, invalid) = match EnvFilter::try_new(if requested.is_empty() {
        "info"
    } else {
        &requested
    }) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new("info"), Some(error)),
    };

    let started = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        // Drop lines that cannot be written: reporting the error to the same closed pipe would
        // panic.
        .log_internal_errors(false)
        .event_format(LineFormat {
            program: program.to_owned(),
            is_journal: is_journal(),
        })
        .try_init()
        .is_ok();
    if let (true, Some(error)) = (started, invalid) {
        tracing::warn!("invalid log filter {LEVEL_VARIABLE}='{requested}' ({error}); using 'info'");
    }
}

/// Prints a message for people to standard error, whatever the log level. In the journal, it has
/// this level.
pub fn print(level: Level, message: &str) {
    let prefix = if is_journal() { priority(level) } else { "" };
    let text: String = message
        .lines()
        .map(|line| format!("{prefix}{line}\n"))
        .collect();
    // There is nowhere to report the error.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
}

/// Returns true if standard error is connected to the journal: see `JOURNAL_STREAM` in
/// systemd.exec(5).
fn is_journal() -> bool {
    let stream = rustix::fs::fstat(std::io::stderr())
        .map(|found| format!("{}:{}", found.st_dev, found.st_ino));
    stream
        .is_ok_and(|stream| std::env::var("JOURNAL_STREAM").is_ok_and(|journal| journal == stream))
}

fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

struct LineFormat {
    /// The processes of a server share one log.
    program: String,
    is_journal: bool,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static>
    FormatEvent<S, N> for LineFormat
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let level = *event.metadata().level();
        let target = event.metadata().target();
        if self.is_journal {
            to.write_str(priority(level))?;
        } else {
            SystemTime.format_time(&mut to)?;
            write!(to, " {level:>5} ")?;
        }
        write!(to, "{} {target}: ", self.program)?;
        context.format_fields(to.by_ref(), event)?;
        writeln!(to)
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
            super::init("test");
            let _ = std::thread::spawn(|| panic!("of a thread")).join();
            std::process::exit(0);
        }
        let program = std::env::current_exe().expect("this program has a path");
        let child = Command::new(program)
            .args([
                "--exact",
                "log::tests::a_panic_of_any_thread_ends_the_process",
            ])
            .env(CHILD, "1")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .expect("it starts");
        assert_eq!(child.signal(), Some(libc::SIGABRT), "{child:?}");
    }
}
