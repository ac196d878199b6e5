//! Records of ended chunks move from the masters to storage, and every answer stays the same.

use crate::support::Dev;

const CHUNKS: usize = 120;
/// Chunks per segment (a file of archived records). This gives two full segments and a partial one.
const SEGMENT_CHUNKS: usize = 50;
const SEGMENTS: usize = 3;

/// Returns the output of the commands that show the chunks of a job.
fn answers(dev: &Dev, job: &str) -> Vec<String> {
    let chunk = |selector: &str| format!("{job}.{selector}");
    let (one, some) = (chunk("7"), chunk("[45-55,101]"));
    let queries: [&[&str]; 8] = [
        &["--json", "chunk", "list", job],
        &["--json", "chunk", "list", &one],
        &["--json", "chunk", "list", &some],
        &["chunk", "list", job],
        &["job", "logs", job],
        &["job", "logs", "--stderr", job],
        &["job", "logs", &some],
        &["--json", "job", "info", job],
    ];
    queries
        .iter()
        .map(|query| dev.zg(query).expect_success().text())
        .collect()
}

#[test]
fn answers_about_chunks_are_the_same_wherever_their_records_are() {
    rootless!();
    let dev = Dev::start(2);
    let segments = || {
        dev.list(&["file", "ls", "--all"], "files")
            .iter()
            .filter(|file| file["class"] == "segment")
            .count()
    };
    let script = "echo out $ZG_CHUNK; echo err $ZG_CHUNK >&2; echo $ZG_CHUNK > number; \
                  test $((ZG_CHUNK % 3)) != 0";
    let job = dev.submit(&["--array", &format!("1-{CHUNKS}"), "--", "sh", "-c", script]);
    dev.wait(&job);
    let before = answers(&dev, &job);
    assert_eq!(segments(), 0);
    assert!(
        before[4]
            .lines()
            .eq((1..=CHUNKS).map(|chunk| format!("out {chunk}"))),
        "{}",
        before[4]
    );

    dev.configure(&["master1"], |settings| {
        format!("{settings}\n[records]\nsegment_chunks = {SEGMENT_CHUNKS}\n")
    });
    dev.wait_until("all segments are stored", || segments() == SEGMENTS);
    assert_eq!(answers(&dev, &job), before);
    dev.restart(&["master1"]);
    assert_eq!(answers(&dev, &job), before);
    assert_eq!(segments(), SEGMENTS);

    let array = ["--array", "1-120:3"];
    let input = format!("job:{job}.{{#}}/number");
    let second = dev.submit(&[&array[..], &["--input", &input, "--", "cat", "number"]].concat());
    dev.wait(&second);
    let numbers = dev.zg(&["job", "logs", &second]).expect_success().text();
    let expected = (1..=CHUNKS).step_by(3).map(|chunk| chunk.to_string());
    assert!(numbers.lines().eq(expected), "{numbers}");
}
