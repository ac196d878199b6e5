//! `zg top`: the workers and unfinished jobs, refreshed every second until `q` is pressed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::thread;
use std::time::Duration as StdDuration;

use client::admin::machine::state_word;
use client::escape::printable;
use client::json;
use client::quantity::{cpus_text, size_text};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::{JobRecord, NodeHealth, NodeRecord, StatusRecord};
use wire::resources::thousandths_text;
use wire::stream::TerminalSize;
use wire::{Instant, Role, WallTime};

use crate::ui::jobs::{LIST_EXPENDABLE, LIST_HEADERS, list_row, used_cpus, used_memory};
use crate::ui::nodes::use_cells;
use crate::ui::progress::JobBar;
use crate::ui::screen::terminal_size;

const INTERVAL: StdDuration = StdDuration::from_secs(1);
/// Maximum number of workers shown. Those with the most running chunks come first.
const WORKERS_MAX: usize = 10;

pub fn execute(context: &Context) -> CommandResult {
    let mut connection = context.connect()?;
    let output = &context.output;
    let mut last: Option<(Instant, u64)> = None;
    let is_live = !output.is_json() && io::stdout().is_terminal();
    let keys = is_live.then(Keyboard::open);

    let style = ProgressStyle::with_template("{msg}").expect("it is valid");
    let screen =
        ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout()).with_style(style);
    let mut bars: BTreeMap<u64, JobBar> = BTreeMap::new();

    loop {
        let status = connection.status()?;
        let nodes = connection.nodes()?;
        let now = connection.clock().now();
        let ended = status.totals.ended();
        let rate = last.map(|(at, before)| {
            ended.saturating_sub(before) as f64 / now.since(at).as_secs_f64().max(0.001)
        });
        last = Some((now, ended));

        let mut jobs = connection.jobs_of(false, true)?;
        jobs.retain(|job| job.num_jobs.is_none());
        jobs.sort_by_key(|job| (Reverse(job.counts.running), job.number));
        let text = text(
            output,
            &status,
            &nodes,
            &jobs,
            rate,
            connection.clock().wall(),
        );
        let Some(keys) = &keys else {
            output.value(
                "top",
                json!({ "status": json::status(&status, &nodes) }),
                || text,
            );
            return Ok(0);
        };

        let TerminalSize { rows, columns } = terminal_size();
        jobs.retain(|job| job.counts.running > 0);
        jobs.truncate(usize::from(rows) / 4);
        bars.retain(|number, _| jobs.iter().any(|job| job.number == *number));
        let lines = text
            .lines()
            .take(usize::from(rows).saturating_sub(jobs.len() + 3));
        let mut shown: String = lines.map(|line| cut(line, columns.into()) + "\n").collect();
        for job in &jobs {
            let bar = bars.entry(job.number).or_default();
            shown += bar.update(job, now, columns.into());
            shown.push('\n');
        }
        screen.set_message(shown + "press q to quit");

        if keys.wants_to_quit(INTERVAL) {
            screen.finish_and_clear();
            return Ok(0);
        }
    }
}

/// Reads single keys from the terminal, until it is dropped.
struct Keyboard {
    /// The original terminal settings, or `None` if standard input is not a terminal.
    before: Option<Termios>,
}

impl Keyboard {
    fn open() -> Self {
        let before = tcgetattr(io::stdin()).ok();
        if let Some(mut settings) = before.clone() {
            // Ctrl-C is read as a key too, so that the settings are restored.
            settings.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &settings);
        }
        Self { before }
    }

    /// Waits for a key, up to `timeout`. Returns true for `q`, Ctrl-C and Ctrl-D.
    fn wants_to_quit(&self, timeout: StdDuration) -> bool {
        if self.before.is_none() {
            thread::sleep(timeout);
            return false;
        }
        let stdin = io::stdin();
        let mut keys = [0; 16];
        if poll(
            &mut [PollFd::new(&stdin, PollFlags::IN)],
            Timespec::try_from(timeout).ok().as_ref(),
        ) == Ok(0)
        {
            return false;
        }
        let count = rustix::io::read(&stdin, &mut keys).unwrap_or(0);
        count == 0 || keys[..count].iter().any(|key| b"qQ\x03\x04".contains(key))
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

fn text(
    output: &Output,
    status: &StatusRecord,
    nodes: &[NodeRecord],
    jobs: &[JobRecord],
    rate: Option<f64>,
    now: WallTime,
) -> String {
    let running = status.chunks_running;
    let waiting = status.chunks_waiting;
    let mut text = format!(
        "{running} chunks running, {waiting} waiting, {} ended",
        status.totals.ended()
    );
    if let Some(rate) = rate {
        text += &format!(", {rate:.1} per second");
    }
    let mut workers: Vec<&NodeRecord> = nodes
        .iter()
        .filter(|node| node.role == Role::Worker)
        .collect();
    workers.sort_by_key(|node| Reverse(node.health.chunks_running));

    let rows: Vec<Vec<String>> = workers
        .iter()
        .take(WORKERS_MAX)
        .copied()
        .map(worker_row)
        .collect();
    let headers = [
        "WORKER",
        "STATE",
        ">RUNNING",
        ">CPUS",
        ">CPUS USED/ASKED",
        ">MEMORY",
        ">MEMORY USED/ASKED",
        ">GPUS",
        ">%CPU",
        ">%MEM",
        ">GPUS BUSY",
    ];
    text += &format!("\n\n{}", output.table(&headers, &rows));
    if workers.len() > WORKERS_MAX {
        text += &format!("and {} more\n", workers.len() - WORKERS_MAX);
    }

    let (last, first) = LIST_HEADERS.split_last().expect("the list has columns");
    let headers = [first, &[">CPUS USED/ASKED", ">MEMORY USED/ASKED", last]].concat();
    text + "\n"
        + &output.table_with_expendable(
            &headers,
            &jobs.iter().map(|job| job_row(job, now)).collect::<Vec<_>>(),
            LIST_EXPENDABLE,
        )
}

fn worker_row(node: &NodeRecord) -> Vec<String> {
    let NodeHealth {
        held,
        load,
        chunks_running,
        machine_use,
        ..
    } = &node.health;
    let [cpu_use, memory_use, gpu_use] = use_cells(*machine_use);
    let gpus = format!("{}/{}", thousandths_text(held.gpus_milli), node.offer.gpus);
    vec![
        printable(node.full_name().as_bytes()),
        state_word(node).to_owned(),
        chunks_running.to_string(),
        cpus_text(node.cpus_milli),
        used_cpus(*load, held.cpus_milli),
        size_text(node.memory),
        used_memory(*load, Some(held.memory)),
        if node.offer.gpus == 0 {
            "-".into()
        } else {
            gpus
        },
        cpu_use,
        memory_use,
        gpu_use,
    ]
}

fn job_row(job: &JobRecord, now: WallTime) -> Vec<String> {
    let mut row = list_row(job, now);
    let running = job.counts.running;
    let memory = job
        .control
        .memory
        .map(|memory| memory.saturating_mul(running));
    let uses = [
        used_cpus(job.load, u64::from(job.cpus_milli) * running),
        used_memory(job.load, memory),
    ];
    row.splice(
        row.len() - 1..row.len() - 1,
        uses.map(|text| if running > 0 { text } else { "-".into() }),
    );
    row
}

/// Truncates a line to `width` characters. Color codes are kept and do not count.
fn cut(line: &str, width: usize) -> String {
    let mut shown = 0;
    let mut is_code = false;
    let mut cut = String::new();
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
