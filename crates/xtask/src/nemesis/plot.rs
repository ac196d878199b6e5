//! A plot of throughput over time with all faults, as SVG.

use super::fault::Kind;
use super::history::LoadHistory;
use std::fmt::Write;

const WIDTH: f64 = 1200.0;
const HEIGHT: f64 = 360.0;
/// Margins around the curve, for the scales and the legend.
const LEFT: f64 = 60.0;
const RIGHT: f64 = 15.0;
const TOP: f64 = 15.0;
const BOTTOM: f64 = 75.0;
/// The curve has one value for each interval of this length.
const BIN_US: u64 = 250_000;

pub(super) fn plot(history: &LoadHistory) -> String {
    let (begun, ended) = history.span();
    let bins = ((ended.saturating_sub(begun)) / BIN_US + 1) as usize;
    let mut counts = vec![0_u64; bins];
    for submit in history.submits() {
        counts[((submit.ended - begun) / BIN_US) as usize] += 1;
    }
    let per_second = 1e6 / BIN_US as f64;
    let highest = round_up(
        counts
            .iter()
            .max()
            .map_or(1.0, |count| *count as f64 * per_second)
            .max(1.0),
    );
    let seconds = bins as f64 / per_second;
    let x = |second: f64| LEFT + second / seconds * (WIDTH - LEFT - RIGHT);
    let y = |rate: f64| HEIGHT - BOTTOM - rate / highest * (HEIGHT - TOP - BOTTOM);

    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"{WIDTH}\" height=\"{HEIGHT}\" fill=\"white\"/>\n"
    );
    let mut add =
        |element: String| writeln!(svg, "{element}").expect("writing to a String never fails");
    for step in 0..=4 {
        let rate = highest * f64::from(step) / 4.0;
        let (left, right, y) = (LEFT, WIDTH - RIGHT, y(rate));
        add(format!(
            "<path d=\"M{left} {y:.1}H{right}\" stroke=\"#ddd\"/>"
        ));
        add(format!(
            "<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{rate:.0}</text>",
            LEFT - 6.0,
            y + 4.0
        ));
    }
    let step = round_up(seconds / 12.0);
    for tick in 0..=(seconds / step) as usize {
        let second = tick as f64 * step;
        add(format!(
            "<text x=\"{:.1}\" y=\"{}\" text-anchor=\"middle\">{second} s</text>",
            x(second),
            HEIGHT - BOTTOM + 17.0
        ));
    }
    for injection in &history.faults {
        let (color, height) = (color(injection.fault.kind), HEIGHT - TOP - BOTTOM);
        let [from, to] = [injection.begun, injection.ended.min(ended)]
            .map(|at| x(at.saturating_sub(begun) as f64 / 1e6));
        let width = (to - from).max(1.5);
        add(format!(
            "<rect x=\"{from:.1}\" y=\"{TOP}\" width=\"{width:.1}\" height=\"{height}\" fill=\"{color}\" opacity=\"0.5\"/>"
        ));
    }
    let mut curve = String::new();
    for (bin, count) in counts.iter().enumerate() {
        let (from, to) = (x(bin as f64 / per_second), x((bin + 1) as f64 / per_second));
        let (verb, y) = (
            if bin == 0 { 'M' } else { 'L' },
            y(*count as f64 * per_second),
        );
        write!(curve, "{verb}{from:.1} {y:.1}H{to:.1}").expect("writing to a String never fails");
    }
    add(format!(
        "<path d=\"{curve}\" fill=\"none\" stroke=\"#222\"/>"
    ));
    add(format!(
        "<text x=\"{LEFT}\" y=\"{}\">acknowledged jobs per second, and faults:</text>",
        HEIGHT - 50.0
    ));
    for (place, kind) in Kind::ALL.into_iter().enumerate() {
        let (x, y) = (LEFT + place as f64 * 232.0, HEIGHT - 16.0);
        add(format!(
            "<path d=\"M{x} {:.1}h18\" stroke=\"{}\" stroke-width=\"6\"/>",
            y - 4.0,
            color(kind)
        ));
        add(format!(
            "<text x=\"{}\" y=\"{y}\">{}</text>",
            x + 24.0,
            kind.name()
        ));
    }
    svg + "</svg>\n"
}

fn color(kind: Kind) -> &'static str {
    match kind {
        Kind::Kill => "#d62728",
        Kind::Pause => "#ff9f1c",
        Kind::Partition => "#1f77b4",
        Kind::OneWay => "#7fc8f8",
        Kind::DiskFull => "#8c564b",
        Kind::Switch => "#2ca02c",
    }
}

/// Rounds up to 1, 2, 5, 10, 20, and so on.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|step| step * power);
    steps
        .into_iter()
        .find(|step| *step >= value)
        .unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plot_contains_all_faults_and_intervals() {
        let text = "submit 0 10000 1 1 a 1 1\nharm 20000 kill-leader m1\nharm 30000 over\nsubmit 15000 915000 2 2 b 2 1\n\
            harm 500000 pause-leader m1\n";
        let svg = plot(&LoadHistory::parse(text, "").unwrap());
        assert_eq!(svg.matches("opacity").count(), 2, "{svg}");
        assert_eq!(svg.matches("fill=\"none\"").count(), 1);
        let curve = svg
            .lines()
            .find(|line| line.contains("fill=\"none\""))
            .unwrap();
        assert_eq!(curve.matches('H').count(), 4, "{curve}");
    }

    #[test]
    fn scales_end_at_round_numbers() {
        assert_eq!(
            [0.3, 1.0, 7.0, 12.0, 130.0].map(round_up),
            [0.5, 1.0, 10.0, 20.0, 200.0]
        );
    }
}
