//! Catches the panics for which a master can print a useful error. All other panics abort the
//! process at once.

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use wire::AccountId;

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
    static PLACE: Cell<String> = const { Cell::new(String::new()) };
}

pub(super) struct CaughtPanic {
    pub(super) message: String,
    /// The line of code, and a backtrace if `RUST_BACKTRACE` asks for one.
    pub(super) place: String,
}

/// Calls `work`, and returns its panic as an error. Any state that `work` has changed may then be
/// inconsistent.
pub(super) fn caught<T>(work: impl FnOnce() -> T) -> Result<T, CaughtPanic> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            match panic.location().filter(|_| IS_CAUGHT.get()) {
                Some(line) => PLACE.set(format!("{line}\n{}", Backtrace::capture())),
                None => usual(panic),
            }
        }));
    });
    let was_caught = IS_CAUGHT.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CAUGHT.set(was_caught);
    result.map_err(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or(panic.downcast_ref::<&str>().copied());
        CaughtPanic {
            message: text.unwrap_or("no message").to_owned(),
            place: PLACE.take(),
        }
    })
}

/// The error message for an entry whose request has caused a panic, with instructions for recovery.
pub(super) fn poisoned(index: u64, account: AccountId) -> String {
    format!(
        "log entry {index}, with a request of {account}, crashes this master. If it crashes all masters, stop them, and \
         drop the log from this entry on: zg restore DATA_DIR --before {index}"
    )
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn only_panics_of_the_work_become_errors() {
        // The panic hook belongs to the whole process, so this test needs a process of its own.
        const IS_ALONE: &str = "PANIC_TEST_IS_ALONE";
        if std::env::var_os(IS_ALONE).is_none() {
            let output = Command::new(std::env::current_exe().unwrap())
                .arg("only_panics_of_the_work_become_errors")
                .env(IS_ALONE, "1")
                .output()
                .unwrap();
            let report = String::from_utf8_lossy(&output.stdout);
            assert!(report.contains(" 1 passed"), "{report}");
            return;
        }

        static SEEN: AtomicU32 = AtomicU32::new(0);
        panic::set_hook(Box::new(|_| {
            SEEN.fetch_add(1, Ordering::Relaxed);
        }));
        let panic = caught(|| panic!("at byte {}", 7))
            .map(|()| 0)
            .expect_err("it panics");
        assert!(panic.message == "at byte 7" && panic.place.contains("panics.rs"));
        assert_eq!(
            (caught(|| 7).ok(), SEEN.load(Ordering::Relaxed)),
            (Some(7), 0)
        );
        assert!(panic::catch_unwind(|| panic!()).is_err());
        assert_eq!(SEEN.load(Ordering::Relaxed), 1);
    }
}
