//! The latest line of each running chunk, which is shown below the progress bar of its job.
//!
//! A chunk is asked for its line only if it was already running a second earlier, and only if the
//! line fits on the screen. So a job of many short chunks costs its workers nothing.

use client::escape::printable;
use client::{ClientError, Connection, LoadedTable};
use terminal::output::shortened;
use terminal::status_line;
use wire::record::JobRecord;
use wire::{ChunkSet, Duration, Instant};

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const LINES_MAX: usize = 20;

#[derive(Default)]
pub struct RunningLines {
    update_at: Option<Instant>,
    /// The chunks that were running at the last update.
    running: ChunkSet,
    /// The job's table, which is loaded for the first line.
    table: Option<LoadedTable>,
    /// The lines, each after a newline.
    pub text: String,
}

impl RunningLines {
    pub fn update(&mut self, connection: &mut Connection, job: &JobRecord) {
        let now = connection.clock().now();
        if job.counts.running == 0 {
            self.text.clear();
        } else if self.update_at.is_none_or(|at| at <= now) {
            // Ignore errors: the wait for the job reports persistent ones.
            let lines = self.fetch(connection, job).unwrap_or_default();
            self.text = aligned(&lines, status_line::width());
            self.update_at = Some(now + UPDATE_INTERVAL);
        }
    }

    /// Returns the name and the line of each chunk that has written one.
    fn fetch(
        &mut self,
        connection: &mut Connection,
        job: &JobRecord,
    ) -> Result<Vec<(String, String)>, ClientError> {
        let before = std::mem::replace(&mut self.running, connection.running_chunks(job.job)?);
        let lasting = self.running.iter().filter(|chunk| before.contains(*chunk));
        let count_max = LINES_MAX.min(status_line::height() / 2);
        let chunks: Vec<u32> = lasting.take(count_max).collect();

        let mut named = Vec::new();
        for (chunk, line) in chunks.iter().zip(connection.latest_lines(job.job, &chunks)) {
            let Some(line) = line else { continue };
            let table = self
                .table
                .get_or_insert_with(|| connection.table_of(job).unwrap_or_default());

            let number = job.array.number(*chunk);
            let row = printable(&table.name(number).unwrap_or_default());
            let name = format!("{}.{number} {row}", job.number);
            named.push((name.trim_end().to_owned(), printable(line.as_bytes())));
        }
        Ok(named)
    }
}

/// Formats names and lines as two columns. The names get at most a third of `width`.
fn aligned(lines: &[(String, String)], width: usize) -> String {
    let longest = lines.iter().map(|(name, _)| name.chars().count()).max();
    let name_width = longest.unwrap_or(0).min(width / 3).max(1);

    let mut text = String::new();
    for (name, line) in lines {
        text += &format!("\n  {:<name_width$}  {line}", shortened(name, name_width));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_leave_most_of_the_width_to_the_lines() {
        let lines = [("7.9 a", "5%"), ("7.10 data/b.csv", "9%")];
        let lines = lines.map(|(name, line)| (name.to_owned(), line.to_owned()));

        assert_eq!(
            aligned(&lines, 80),
            "\n  7.9 a            5%\n  7.10 data/b.csv  9%"
        );
        assert_eq!(aligned(&lines, 24), "\n  7.9 a     5%\n  7.10 da…  9%");
    }
}
