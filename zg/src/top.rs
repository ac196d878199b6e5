//! `zg top`: the workers and unfinished jobs, refreshed every second.

use std::cmp::Reverse;
use std::io::{self, IsTerminal};
use std::thread;
use std::time::Duration as StdDuration;

use client::quantity::cpus_text;
use client::{Connection, shape};
use serde_json::json;
use wire::record::{NodeRecord, StatusRecord};
use wire::{Instant, Role, TerminalSize};

use super::context::{CommandResult, Context};
use super::job::{LIST_HEADERS, list_row};
use super::output::{Output, print, printable};
use super::shell::terminal_size;

const INTERVAL: StdDuration = StdDuration::from_secs(1);
/// Maximum number of workers shown. Those with the most running chunks come first.
const WORKERS_MAX: usize = 10;

pub fn execute(context: &Context) -> CommandResult {
    let mut connection = context.connect()?;
    let output = &context.output;
    let mut last: Option<(Instant, u64)> = None;
    loop {
        let (status, nodes, now) = (connection.status()?, connection.nodes()?, connection.clock().now());
        let ended = status.totals.ended();
        let rate =
            last.map(|(at, before)| ended.saturating_sub(before) as f64 / now.since(at).as_secs_f64().max(0.001));
        last = Some((now, ended));
        let text = text(&mut connection, output, &status, &nodes, rate)?;
        if output.is_json() || !io::stdout().is_terminal() {
            output.value("top", json!({ "status": shape::status(&status, &nodes) }), || text);
            return Ok(0);
        }
        let TerminalSize { rows, columns } = terminal_size();
        let lines = text.lines().take(usize::from(rows).saturating_sub(1));
        // Each line is written over the earlier one, so that nothing flickers.
        let lines: String = lines.map(|line| format!("{}\x1b[K\n", cut(line, columns.into()))).collect();
        print(&format!("\x1b[H{lines}\x1b[J"));
        thread::sleep(INTERVAL);
    }
}

fn text(
    connection: &mut Connection,
    output: &Output,
    status: &StatusRecord,
    nodes: &[NodeRecord],
    rate: Option<f64>,
) -> Result<String, client::ClientError> {
    let (running, waiting) = (status.chunks_running, status.chunks_waiting);
    let mut text = format!("{running} chunks running, {waiting} waiting, {} ended", status.totals.ended());
    if let Some(rate) = rate {
        text += &format!(", {rate:.1} per second");
    }
    let mut workers: Vec<&NodeRecord> = nodes.iter().filter(|node| node.role == Role::Worker).collect();
    workers.sort_by_key(|node| Reverse(node.health.chunks_running));
    let row = |node: &&NodeRecord| {
        let name = printable(node.name.as_bytes());
        vec![name, node.state.word().to_owned(), cpus_text(node.cpus_milli), node.health.chunks_running.to_string()]
    };
    let rows: Vec<Vec<String>> = workers.iter().take(WORKERS_MAX).map(row).collect();
    text += &format!("\n\n{}", output.table(&["WORKER", "STATE", ">CPUS", ">RUNNING"], &rows));
    if workers.len() > WORKERS_MAX {
        text += &format!("and {} more\n", workers.len() - WORKERS_MAX);
    }
    let now = connection.clock().wall();
    let mut jobs = connection.jobs_of(false, true)?;
    jobs.sort_by_key(|job| (Reverse(job.counts.running), job.number));
    let rows: Vec<Vec<String>> =
        jobs.iter().filter(|job| job.num_jobs.is_none()).map(|job| list_row(job, now)).collect();
    text += &format!("\n{}", output.table(LIST_HEADERS, &rows));
    Ok(text)
}

/// Truncates a line to `width` characters. Color codes are kept and do not count.
fn cut(line: &str, width: usize) -> String {
    let (mut shown, mut is_code, mut cut) = (0, false, String::new());
    for c in line.chars() {
        is_code |= c == '\x1b';
        shown += usize::from(!is_code);
        if is_code || shown <= width {
            cut.push(c);
        }
        is_code &= c != 'm';
    }
    cut
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn color_codes_do_not_count_towards_the_width() {
        assert_eq!(cut("a\x1b[32mbc\x1b[0md", 2), "a\x1b[32mb\x1b[0m");
        assert_eq!(cut("ab", 80), "ab");
    }
}
