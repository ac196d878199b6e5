//! `cargo xtask demo`: a cluster on this machine draws the Mandelbrot set.
//!
//! The first job draws 16 strips, each as a chunk of its own; the second joins them. The result
//! must equal the picture that the same program draws without a cluster.

use crate::cluster::{self, DevCluster};
use crate::{Result, output, root, setup};
use serde_json::Value;
use std::io::IsTerminal;
use std::time::Duration;

const STRIPS: usize = 16;
/// An `--input` that concatenates the strips of the last job into the file `picture`.
const JOINED: &str = "job:last/*/strip:picture";
const PROGRAM: &str = "crates/xtask/src/demo/mandelbrot.awk";

pub(crate) fn demo() -> Result {
    setup::install(&[setup::LIBZMQ])?;
    let programs = cluster::build("demo", &["--no-default-features"])?;
    let colour = if std::io::stdout().is_terminal() {
        "colour=1"
    } else {
        "colour=0"
    };
    let draw = format!("awk -v strip=$ZG_CHUNK -v {colour} -f mandelbrot.awk > strip");
    println!(
        "\nA cluster with two workers draws the Mandelbrot set in {STRIPS} strips, and joins them:"
    );
    println!("  zg run --array 1-{STRIPS} --no-input --input mandelbrot.awk -- sh -c '{draw}'");
    println!("  zg run --no-input --input '{JOINED}' -- cat picture\n");

    let (cluster, start_time) =
        timed(|| DevCluster::start(&programs, "demo", &["--workers", "2", "--no-gateway"]))?;
    let (origins, draw_time) = timed(|| draw_strips(&cluster, &draw))?;
    let (picture, join_time) = timed(|| {
        cluster.zg(&[
            "run",
            "--no-input",
            "--input",
            JOINED,
            "--",
            "cat",
            "picture",
        ])
    })?;
    let ((), stop_time) = timed(|| cluster.stop())?;
    let (expected, plain_time) = timed(|| {
        let strip = |strip| {
            output(
                "awk",
                &["-v", &format!("strip={strip}"), "-v", colour, "-f", PROGRAM],
            )
        };
        (1..=STRIPS).map(strip).collect::<Result<String>>()
    })?;

    let lines_per_strip = picture.lines().count().div_ceil(STRIPS).max(1);
    for (number, line) in picture.lines().enumerate() {
        let is_first = number % lines_per_strip == 0;
        let origin = origins
            .get(number / lines_per_strip)
            .filter(|_| is_first)
            .map_or("", String::as_str);
        println!("{line}  {origin}");
    }
    println!();
    for (time, step) in [
        (
            start_time,
            "start the cluster: one master, one load balancer, one storage node, two workers",
        ),
        (draw_time, "draw the strips"),
        (join_time, "join them"),
        (stop_time, "stop the cluster"),
        (
            plain_time,
            "draw the same picture without a cluster, one strip after the other",
        ),
    ] {
        println!("{:5.1} s  {step}", time.as_secs_f64());
    }
    if picture != expected {
        return Err(
            "the cluster's picture differs from the one that was drawn without a cluster"
                .to_owned(),
        );
    }
    println!(
        "\nBoth pictures are identical. To try the same program yourself, with `zg dev` and README.md:"
    );
    println!("  export PATH={}:$PATH", programs.display());
    Ok(())
}

/// Runs the first job. Returns for each strip which worker drew it, and its processor time.
fn draw_strips(cluster: &DevCluster, draw: &str) -> Result<Vec<String>> {
    let (program, array) = (root().join(PROGRAM), format!("1-{STRIPS}"));
    cluster.zg(&[
        "run",
        "--array",
        &array,
        "--no-input",
        "--input",
        &program.to_string_lossy(),
        "--",
        "sh",
        "-c",
        draw,
    ])?;
    let nodes = cluster.json(&["node", "list"])?;
    let chunks = cluster.json(&["chunk", "list", "last"])?;
    let origin = |chunk: &Value| {
        let node = nodes["nodes"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|node| node["id"] == chunk["node"]);
        let worker = text(node.ok_or("a chunk names an unknown worker")?, "name")?;
        let seconds = chunk["cpu_us"]
            .as_f64()
            .ok_or("a finished chunk has no cpu_us")?
            / 1e6;
        Ok(format!("{worker} {seconds:.2} s"))
    };
    chunks["chunks"]
        .as_array()
        .into_iter()
        .flatten()
        .map(origin)
        .collect()
}

fn text<'a>(object: &'a Value, name: &str) -> Result<&'a str> {
    object[name]
        .as_str()
        .ok_or_else(|| format!("zg printed no `{name}` in {object}"))
}

/// Returns a result and how long it took.
#[expect(
    clippy::disallowed_methods,
    reason = "only cores must not read the clock"
)]
fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
    let start = std::time::Instant::now();
    let result = work()?;
    Ok((result, start.elapsed()))
}
