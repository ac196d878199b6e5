//! A plot of throughput over time with all faults, as SVG.

use super::fault::Kind;
use super::history::LoadHistory;

const WIDTH: f64 = 1200.0;
const HEIGHT: f64 = 360.0;
/// Margins around the curve, for the scales and the legend.
const LEFT: f64 = 60.0;
const RIGHT: f64 = 15.0;
const TOP: f64 = 15.0;
const BOTTOM: f64 = 75.0;
/// The curve has one value for each interval of this length.
const BIN_US: u64 = 250_000;
const BINS_PER_SECOND: f64 = 1e6 / BIN_US as f64;

/// The ends of both axes.
struct Scale {
    seconds: f64,
    rate_max: f64,
}

impl Scale {
    fn x(&self, second: f64) -> f64 {
        LEFT + second / self.seconds * (WIDTH - LEFT - RIGHT)
    }

    fn y(&self, rate: f64) -> f64 {
        HEIGHT - BOTTOM - rate / self.rate_max * (HEIGHT - TOP - BOTTOM)
    }
}

pub(super) fn plot(history: &LoadHistory) -> String {
    let (begun, ended) = history.span();
    let bins = (ended.saturating_sub(begun) / BIN_US + 1) as usize;
    let mut rates = vec![0.0; bins];
    for submit in history.submits() {
        rates[((submit.ended - begun) / BIN_US) as usize] += BINS_PER_SECOND;
    }

    let scale = Scale {
        seconds: bins as f64 / BINS_PER_SECOND,
        rate_max: round_up(rates.iter().copied().fold(1.0, f64::max)),
    };

    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{WIDTH}\" height=\"{HEIGHT}\" fill=\"white\"/>\n"
    );
    svg += &axes(&scale);
    svg += &faults(history, &scale);
    svg += &curve(&rates, &scale);
    svg += &legend();
    svg + "</svg>\n"
}

fn axes(scale: &Scale) -> String {
    let mut svg = String::new();
    for step in 0..=4 {
        let rate = scale.rate_max * f64::from(step) / 4.0;
        let y = scale.y(rate);
        let right = WIDTH - RIGHT;
        svg += &format!("<path d=\"M{LEFT} {y:.1}H{right}\" stroke=\"#ddd\"/>\n");
        svg += &label(LEFT - 6.0, y + 4.0, "end", &format!("{rate:.0}"));
    }

    let step = round_up(scale.seconds / 12.0);
    let y = HEIGHT - BOTTOM + 17.0;
    for tick in 0..=(scale.seconds / step) as usize {
        let second = tick as f64 * step;
        svg += &label(scale.x(second), y, "middle", &format!("{second} s"));
    }
    svg
}

fn faults(history: &LoadHistory, scale: &Scale) -> String {
    let (begun, ended) = history.span();
    let height = HEIGHT - TOP - BOTTOM;

    let mut svg = String::new();
    for injection in &history.faults {
        let [from, to] = [injection.begun, injection.ended.min(ended)]
            .map(|at| scale.x(at.saturating_sub(begun) as f64 / 1e6));
        let width = (to - from).max(1.5);
        let color = color(injection.fault.kind);
        svg += &format!(
            "<rect x=\"{from:.1}\" y=\"{TOP}\" width=\"{width:.1}\" height=\"{height}\" \
             fill=\"{color}\" opacity=\"0.5\"/>\n"
        );
    }
    svg
}

fn curve(rates: &[f64], scale: &Scale) -> String {
    let mut path = String::new();
    for (bin, rate) in rates.iter().enumerate() {
        let from = scale.x(bin as f64 / BINS_PER_SECOND);
        let to = scale.x((bin + 1) as f64 / BINS_PER_SECOND);
        let verb = if bin == 0 { 'M' } else { 'L' };
        path += &format!("{verb}{from:.1} {:.1}H{to:.1}", scale.y(*rate));
    }
    format!("<path d=\"{path}\" fill=\"none\" stroke=\"#222\"/>\n")
}

fn legend() -> String {
    let title = "acknowledged jobs per second, and faults:";
    let mut svg = label(LEFT, HEIGHT - 50.0, "start", title);

    let y = HEIGHT - 20.0;
    for (place, kind) in Kind::ALL.into_iter().enumerate() {
        let x = LEFT + place as f64 * (WIDTH - LEFT) / Kind::ALL.len() as f64;
        let color = color(kind);
        svg += &format!("<path d=\"M{x} {y}h18\" stroke=\"{color}\" stroke-width=\"6\"/>\n");
        svg += &label(x + 24.0, y + 4.0, "start", kind.name());
    }
    svg
}

fn label(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>\n")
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
