//! Printing: one JSON value, or text and tables for people.

use std::io::{ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use chrono::{DateTime, Local};
use client::escape::printable;
use client::quantity::size_text;
use client::report::{Failure, Notes};
use client::{OnProgress, OnWaiting};
use node::Clock;
use serde_json::{Value, json};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};
use wire::{Duration, WallTime};

use crate::status_line;
use crate::table::{Layout, title};

/// The output options of this process.
pub struct Output {
    json: bool,
    quiet: bool,
    color: bool,
}

impl Output {
    pub fn new(json: bool, quiet: bool, no_color: bool) -> Self {
        let color = !json
            && !no_color
            && std::env::var_os("NO_COLOR").is_none()
            && std::io::stdout().is_terminal();
        Self { json, quiet, color }
    }

    pub fn is_json(&self) -> bool {
        self.json
    }

    pub fn is_quiet(&self) -> bool {
        self.quiet
    }

    /// True if progress is shown: without `--json` and `--quiet`.
    pub fn shows_progress(&self) -> bool {
        !self.json && !self.quiet
    }

    /// Returns a callback that shows the progress of a transfer: a bar on a terminal, else a line
    /// every 10 s.
    pub fn transfer_progress(&self, clock: Clock) -> Option<OnProgress> {
        const BAR_AFTER: Duration = Duration::from_millis(500);
        const BAR_INTERVAL: Duration = Duration::from_millis(100);
        const LINE_INTERVAL: Duration = Duration::from_secs(10);
        if !self.shows_progress() {
            return None;
        }

        let is_terminal = std::io::stderr().is_terminal();
        let interval = if is_terminal {
            BAR_INTERVAL
        } else {
            LINE_INTERVAL
        };
        let begun = clock.now();
        let mut next = begun
            + if is_terminal {
                BAR_AFTER
            } else {
                LINE_INTERVAL
            };

        let mut before = None;
        Some(Box::new(move |done, total| {
            // Bytes that an earlier attempt transferred do not count towards the rate.
            let before = *before.get_or_insert(done);
            let is_whole = total == Some(done);
            if is_whole {
                status_line::erase();
            } else if clock.now() >= next {
                let text = progress_text(
                    done,
                    total,
                    done.saturating_sub(before),
                    clock.now().since(begun),
                    is_terminal,
                );
                if is_terminal {
                    status_line::show(&text);
                } else {
                    eprint(&format!("zg: {text}\n"));
                }
                next = clock.now() + interval;
            }
        }))
    }

    /// Returns a callback that notes on standard error why a request is waiting.
    pub fn waiting_note(&self) -> Option<OnWaiting> {
        if !self.shows_progress() {
            return None;
        }
        Some(Box::new(|why| {
            if let Some(why) = why {
                eprint(&format!("zg: {why}\n"));
            }
        }))
    }

    /// Returns a callback that shows why job `number` is out of reach: in the status line on a
    /// terminal, else in one line for each outage. `--quiet` does not hide it, because the wait may
    /// never end.
    pub fn outage_status(&self, number: u64) -> Option<OnWaiting> {
        if self.json {
            return None;
        }

        let is_terminal = std::io::stderr().is_terminal();
        let mut is_shown = false;
        Some(Box::new(move |why| {
            let text = why.map(|why| printable(why.as_bytes()));
            match text.map(|why| format!("zg: job {number} is out of reach; {why}")) {
                // A terminal in raw mode starts a new line in the column where the last one ended.
                Some(text) if is_terminal => status_line::show(&format!("\r{text}")),
                Some(text) if !is_shown => eprint(&format!("{text}\n")),
                None if is_shown => status_line::erase(),
                Some(_) | None => {}
            }
            is_shown = why.is_some();
        }))
    }

    /// Prints `{ key: value }` as JSON, or `text` without `--json`.
    pub fn value(&self, key: &str, value: Value, text: impl FnOnce() -> String) {
        self.object(Value::from_iter([(key, value)]), text);
    }

    /// Prints the members of an object as JSON, or `text` without `--json`.
    pub fn object(&self, members: Value, text: impl FnOnce() -> String) {
        if self.json {
            let mut whole = json!({ "schema_version": 1 });
            let object = whole.as_object_mut().expect("the literal is an object");
            if let Value::Object(members) = members {
                object.extend(members);
            }
            print(&whole.to_string());
            return;
        }
        let text = text();
        if !text.is_empty() {
            print(text.trim_end_matches('\n'));
        }
    }

    /// Prints a line for people on standard error; nothing with `--quiet` or `--json`.
    pub fn note(&self, text: &str) {
        if self.shows_progress() {
            eprint(&format!("{}\n", printable(text.as_bytes())));
        }
    }

    /// Formats a state in its color, padded to `width`.
    pub fn state(&self, word: &str, width: usize) -> String {
        let padded = format!("{word:<width$}");
        let code = match word {
            "finished" | "up" => "32",
            "failed" | "aborted" | "lost" => "31",
            "canceled" | "stopping" | "draining" | "unready" => "33",
            "running" => "36",
            _ => return padded,
        };
        if self.color {
            format!("\x1b[{code}m{padded}\x1b[0m")
        } else {
            padded
        }
    }

    /// Formats a table that fits the terminal, if standard output is one. Columns whose header
    /// starts with `>` are numbers, and are right-aligned. The column `STATE` is colored.
    pub fn table(&self, headers: &[&str], rows: &[Vec<String>]) -> String {
        self.table_with_expendable(headers, rows, &[])
    }

    /// Like `table`, but on a narrow terminal the `expendable` columns are dropped first, in the
    /// given order.
    pub fn table_with_expendable(
        &self,
        headers: &[&str],
        rows: &[Vec<String>],
        expendable: &[&str],
    ) -> String {
        let layout = match status_line::columns_of(std::io::stdout()) {
            Some(width) => Layout::within(width, headers, rows, expendable),
            None => Layout::full(headers, rows),
        };
        self.format_table(&layout, headers, rows)
    }

    fn format_table(&self, layout: &Layout, headers: &[&str], rows: &[Vec<String>]) -> String {
        let titles: Vec<String> = headers.iter().map(|it| title(it).to_owned()).collect();

        let mut text = String::new();
        for row in [&titles].into_iter().chain(rows) {
            let mut cells = Vec::new();
            for column in &layout.columns {
                let width = column.width;
                let cell = printable(shortened(&row[column.position], width).as_bytes());
                cells.push(match headers[column.position] {
                    "STATE" => self.state(&cell, width),
                    header if header.starts_with('>') => format!("{cell:>width$}"),
                    _ => padded(&cell, width),
                });
            }
            text += cells.join("  ").trim_end();
            text.push('\n');
        }

        if !layout.omitted.is_empty() {
            let omitted = Vec::from_iter(layout.omitted.iter().map(|at| title(headers[*at])));
            let omitted = printable(omitted.join(", ").as_bytes());
            text += &format!("(also {omitted}; to see all columns, add: | cat)\n");
        }
        text
    }
}

/// Cuts a text to `width` columns of a terminal. If it was wider, it ends in an ellipsis.
pub fn shortened(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }

    let mut used = 0;
    let kept = text.chars().take_while(|character| {
        used += character.width().unwrap_or(1);
        used < width
    });
    kept.chain(['…']).collect()
}

/// Appends spaces to a text until it takes `width` columns of a terminal.
fn padded(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(text.width()))
}

impl Notes for Output {
    fn note(&self, line: &str) {
        Output::note(self, line);
    }

    fn warn(&self, line: &str) {
        eprint(&format!("{line}\n"));
    }

    fn status(&self, line: &str) {
        if self.is_watched() {
            status_line::show(&printable(line.as_bytes()));
        }
    }

    fn ask(&self, question: &str) -> Option<String> {
        crate::prompt::ask(question)
    }

    fn is_watched(&self) -> bool {
        self.shows_progress() && std::io::stderr().is_terminal()
    }

    fn transfer_progress(&self, clock: Clock) -> Option<OnProgress> {
        Output::transfer_progress(self, clock)
    }
}

/// Formats one line for each name and value.
pub fn fields(fields: &[(&str, String)]) -> String {
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    fields
        .iter()
        .map(|(name, value)| format!("{name:<width$}  {value}\n"))
        .collect()
}

/// Formats the progress of a transfer that has moved `moved` bytes in `elapsed`.
fn progress_text(
    done: u64,
    total: Option<u64>,
    moved: u64,
    elapsed: Duration,
    with_bar: bool,
) -> String {
    const BAR_WIDTH: u64 = 24;
    let rate = moved as f64 / elapsed.as_secs_f64().max(0.001);
    let rate_text = format!("{}/s", size_text(rate as u64));
    let Some(total) = total.filter(|total| *total > 0) else {
        return format!("{}  {rate_text}", size_text(done));
    };

    let part = |of: u64| (u128::from(done.min(total)) * u128::from(of) / u128::from(total)) as u64;
    let mut text = String::new();
    if with_bar {
        let filled = part(BAR_WIDTH) as usize;
        text = format!(
            "[{}{}] ",
            "#".repeat(filled),
            "-".repeat(BAR_WIDTH as usize - filled)
        );
    }

    text += &format!(
        "{:>3} %  {} of {}  {rate_text}",
        part(100),
        size_text(done),
        size_text(total)
    );
    if moved > 0 {
        text += &format!("  {:.0} s left", total.saturating_sub(done) as f64 / rate);
    }
    text
}

/// True after a write to standard output has failed.
static PRINT_FAILED: AtomicBool = AtomicBool::new(false);

/// Prints a line on standard output. An error is reported, and `zg` then exits with 1.
pub fn print(text: &str) {
    status_line::erase();
    let mut stdout = std::io::stdout().lock();
    let Err(error) = writeln!(stdout, "{text}").and_then(|()| stdout.flush()) else {
        return;
    };
    // A closed pipe is not an error: its reader does not want more output.
    if error.kind() != ErrorKind::BrokenPipe && !PRINT_FAILED.swap(true, Ordering::Relaxed) {
        eprint(&format!(
            "error: cannot print: {error}. The command itself succeeded\n"
        ));
    }
}

/// True if `print` has failed.
pub fn has_print_failed() -> bool {
    PRINT_FAILED.load(Ordering::Relaxed)
}

/// Writes to standard error. Errors are ignored: they must not stop the command.
pub fn eprint(text: &str) {
    status_line::print_message(text);
}

/// Formats a time in the time zone of this machine or of `$TZ`. A zero time becomes `-`.
pub fn local_time(time: WallTime) -> String {
    formatted_time(time, "%Y-%m-%d %H:%M:%S")
}

/// Like `local_time`, but short enough for a column: Jan 04 13:05.
pub fn local_minute(time: WallTime) -> String {
    formatted_time(time, "%b %d %H:%M")
}

fn formatted_time(time: WallTime, format: &str) -> String {
    let known = DateTime::from_timestamp_micros(time.0 as i64).filter(|_| time != WallTime(0));
    known.map_or_else(
        || "-".into(),
        |time| time.with_timezone(&Local).format(format).to_string(),
    )
}

/// Prints a failure on standard error, and returns its exit code.
pub fn print_failure(failure: &Failure, json: bool) -> ExitCode {
    eprint(&failure.text(json));
    failure.exit_code()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_align_their_columns() {
        let output = Output::new(false, false, true);
        let rows = [
            vec!["1".to_owned(), "häuser".into()],
            vec!["12".into(), "b".into()],
        ];
        assert_eq!(
            output.table(&[">ID", "NAME"], &rows),
            "ID  NAME\n 1  häuser\n12  b\n"
        );
    }

    #[test]
    fn a_narrow_terminal_drops_columns_before_it_cuts_the_last_one() {
        let rows = vec![
            [
                "7",
                "",
                "2026-12-26 10:00:00",
                "python train.py --epochs 100",
            ]
            .map(String::from)
            .to_vec(),
        ];
        let headers = ["J", "NAME", "AT", "COMMAND"];
        assert_eq!(
            table_within(30, &headers, &rows, &["AT"]),
            "J  COMMAND\n7  python train.py --epochs 1…\n"
        );
        assert!(
            table_within(80, &headers, &rows, &["AT"])
                .ends_with("2026-12-26 10:00:00  python train.py --epochs 100\n")
        );
    }

    #[test]
    fn numbers_and_the_first_column_are_never_cut_and_omitted_columns_are_named() {
        let key = "k".repeat(40);
        let rows = [vec![key.clone(), "1.2345678901234567890123456e-05".into()]];
        assert_eq!(
            table_within(70, &["KEY", ">LOSS"], &rows, &[]),
            format!("KEY\n{key}\n(also LOSS; to see all columns, add: | cat)\n")
        );
    }

    fn table_within(
        width: usize,
        headers: &[&str],
        rows: &[Vec<String>],
        expendable: &[&str],
    ) -> String {
        let layout = Layout::within(width, headers, rows, expendable);
        Output::new(false, false, true).format_table(&layout, headers, rows)
    }

    #[test]
    fn progress_shows_the_part_the_rate_and_the_time_left() {
        let elapsed = Duration::from_secs(2);
        let text = progress_text(3 << 20, Some(4 << 20), 2 << 20, elapsed, true);
        assert_eq!(
            text,
            "[##################------]  75 %  3.0 MiB of 4.0 MiB  1.0 MiB/s  1 s left"
        );
        assert_eq!(
            progress_text(0, Some(10), 0, elapsed, false),
            "  0 %  0 B of 10 B  0 B/s"
        );
        assert_eq!(
            progress_text(2048, None, 2048, elapsed, true),
            "2.0 KiB  1.0 KiB/s"
        );
        assert!(
            progress_text(9, Some(5), 1, Duration::ZERO, true).contains("100 %"),
            "more bytes than expected"
        );
    }

    #[test]
    fn a_wide_character_takes_two_columns() {
        assert_eq!(padded("日本", 5), "日本 ");
        assert_eq!(shortened("日本語", 4), "日…");
        assert_eq!(shortened("e\u{301}b", 2), "e\u{301}b");
    }
}
