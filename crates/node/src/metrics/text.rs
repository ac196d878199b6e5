//! Writes metrics in the text format of OpenMetrics.

use std::fmt::{Display, Write};

use wire::record::{DURATION_BOUNDS_US, DurationCounts, Totals};

/// The values of a histogram of durations.
pub struct Buckets {
    /// Upper bounds in seconds, each with the count of its own bucket (not cumulative).
    counts: Vec<(String, u64)>,
    sum_us: u64,
}

impl Buckets {
    /// Creates the buckets from their upper bounds and counts. The last count is for the bucket
    /// without an upper bound.
    pub fn new(bounds_us: &[u64], counts: impl IntoIterator<Item = u64>, sum_us: u64) -> Self {
        let bounds = bounds_us
            .iter()
            .map(|bound| format!("{:?}", *bound as f64 / 1e6));
        Self {
            counts: bounds.chain(["+Inf".to_owned()]).zip(counts).collect(),
            sum_us,
        }
    }
}

/// `Content-Type` of the text.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Builds the text, metric by metric. Each name gets the prefix `ziggurat_`. The suffix `_seconds`
/// or `_bytes` declares a unit.
#[derive(Debug, Default)]
pub struct Metrics {
    pub(super) text: String,
}

impl Metrics {
    /// Adds a value that can rise and fall.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.gauges(name, help, [(String::new(), value)]);
    }

    /// Adds several samples of a gauge, each with its `labels` and its value.
    pub fn gauges<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (String, V)>,
    ) {
        self.family(&format!("ziggurat_{name}"), "gauge", "", help, samples);
    }

    /// Adds a value that only rises while the process runs. `_total` is appended to the names of
    /// its samples.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.counters(name, help, [(String::new(), value)]);
    }

    pub fn counters<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (String, V)>,
    ) {
        self.family(
            &format!("ziggurat_{name}"),
            "counter",
            "_total",
            help,
            samples,
        );
    }

    /// Adds a histogram of durations.
    pub fn histogram(&mut self, name: &str, help: &str, buckets: Buckets) {
        let name = format!("ziggurat_{name}");
        let mut so_far = 0;
        let samples = buckets.counts.into_iter().map(|(bound, count)| {
            so_far += count;
            (labels(&[("le", &bound)]), so_far)
        });
        self.family(&name, "histogram", "_bucket", help, samples);
        let _ = writeln!(
            self.text,
            "{name}_count {so_far}\n{name}_sum {}",
            buckets.sum_us as f64 / 1e6
        );
    }

    /// Adds the cluster's totals since its creation.
    pub fn totals(&mut self, totals: &Totals) {
        let Totals {
            finished,
            failed,
            canceled,
            aborted,
            ..
        } = *totals;
        let ended = [
            ("finished", finished),
            ("failed", failed),
            ("canceled", canceled),
            ("aborted", aborted),
        ];
        let ended = ended.map(|(outcome, count)| (labels(&[("outcome", &outcome)]), count));
        self.counters("chunks_ended", "Chunks that have ended, by outcome.", ended);

        let buckets = |durations: &DurationCounts| {
            Buckets::new(&DURATION_BOUNDS_US, durations.counts, durations.sum_us)
        };
        let help = "Time from the submission of a job to the start of each chunk.";
        self.histogram("chunk_wait_seconds", help, buckets(&totals.waited));
        self.histogram(
            "chunk_run_seconds",
            "Run time of each attempt of a chunk.",
            buckets(&totals.ran),
        );

        self.counter(
            "chunk_cpu_seconds",
            "CPU time of all attempts.",
            totals.cpu_us as f64 / 1e6,
        );
        self.counter(
            "chunk_output_bytes",
            "Size of the stored outputs.",
            totals.output_bytes,
        );
    }

    /// Writes a metric under its full name. Errors are ignored, because writing to a string cannot
    /// fail.
    pub(super) fn family<V: Display>(
        &mut self,
        name: &str,
        kind: &str,
        suffix: &str,
        help: &str,
        samples: impl IntoIterator<Item = (String, V)>,
    ) {
        let to = &mut self.text;
        let _ = writeln!(to, "# TYPE {name} {kind}");
        for unit in ["seconds", "bytes"] {
            if name
                .strip_suffix(unit)
                .is_some_and(|before| before.ends_with('_'))
            {
                let _ = writeln!(to, "# UNIT {name} {unit}");
            }
        }
        let _ = writeln!(to, "# HELP {name} {help}");
        for (labels, value) in samples {
            let _ = writeln!(to, "{name}{suffix}{labels} {value}");
        }
    }

    /// Returns the complete text.
    pub fn finish(mut self) -> String {
        self.text += "# EOF\n";
        self.text
    }
}

/// Formats the labels of a sample.
pub fn labels(pairs: &[(&str, &dyn Display)]) -> String {
    let escaped = |value: &dyn Display| {
        value
            .to_string()
            .replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('\n', r"\n")
    };
    let pairs: Vec<String> = pairs
        .iter()
        .map(|(name, value)| format!("{name}=\"{}\"", escaped(*value)))
        .collect();
    format!("{{{}}}", pairs.join(","))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::metrics::Histogram;

    #[test]
    fn metrics_are_written_as_openmetrics() {
        let mut metrics = Metrics::default();
        metrics.gauge("jobs", "Jobs.", 3);
        metrics.counters(
            "sent_bytes",
            "Sent.",
            [(labels(&[("to", &"a \"b\"\n\\")]), 7)],
        );
        let histogram = Histogram::default();
        histogram.observe(Duration::from_micros(200));
        histogram.observe(Duration::from_secs(60));
        metrics.histogram("write_seconds", "Writes.", histogram.read());

        let text = metrics.finish();
        let start = "# TYPE ziggurat_jobs gauge\n# HELP ziggurat_jobs Jobs.\nziggurat_jobs 3\n\
                     # TYPE ziggurat_sent_bytes counter\n# UNIT ziggurat_sent_bytes bytes\n# HELP ziggurat_sent_bytes Sent.\n\
                     ziggurat_sent_bytes_total{to=\"a \\\"b\\\"\\n\\\\\"} 7\n# TYPE ziggurat_write_seconds histogram\n";
        assert!(text.starts_with(start), "{text}");
        for line in [
            "ziggurat_write_seconds_bucket{le=\"0.0001\"} 0",
            "ziggurat_write_seconds_bucket{le=\"0.0003\"} 1",
            "ziggurat_write_seconds_bucket{le=\"3.0\"} 1",
            "ziggurat_write_seconds_bucket{le=\"+Inf\"} 2",
            "ziggurat_write_seconds_count 2",
            "ziggurat_write_seconds_sum 60.0002",
        ] {
            assert!(
                text.lines().any(|other| other == line),
                "{line} is not in\n{text}"
            );
        }
        assert!(text.ends_with("\n# EOF\n"));
    }
}
