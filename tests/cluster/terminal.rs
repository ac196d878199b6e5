//! The output that a user sees in a terminal.

use std::io::Write;
use std::process::{Child, Stdio};

use crate::support::{Dev, Directory, command, run, short_directory, until, wait_for, zg};

/// A command in a terminal of its own, which `script` provides.
struct Terminal {
    child: Child,
    directory: Directory,
}

impl Terminal {
    fn start(cluster: Option<&Dev>, columns: usize, line: &str) -> Self {
        let directory = short_directory();
        let line = format!("stty cols {columns} rows 40; exec zg {line}");
        let mut script = command("script");
        script
            .args(["--quiet", "--return", "--command", &line, "/dev/null"])
            .current_dir(directory.path())
            .env("TERM", "xterm");
        script.envs(cluster.map(|dev| ("ZG_CLUSTER", &dev.cluster)));
        let screen = std::fs::File::create(directory.path().join("screen")).expect("a file");
        Self {
            child: script
                .stdin(Stdio::piped())
                .stdout(screen)
                .spawn()
                .expect("script is installed"),
            directory,
        }
    }

    /// All lines that were drawn so far, without control sequences.
    fn lines(&self) -> Vec<String> {
        let bytes = std::fs::read(self.directory.path().join("screen")).expect("it is there");
        let text = String::from_utf8_lossy(&bytes);
        let mut parts = text.split("\x1b[");
        let first = parts.next().unwrap_or_default();
        let rest =
            parts.filter_map(|part| Some(part.split_once(|it: char| it.is_ascii_alphabetic())?.1));
        [first]
            .into_iter()
            .chain(rest)
            .flat_map(|part| part.split(['\r', '\n']))
            .map(str::to_owned)
            .collect()
    }

    /// Waits for a line with this text, and returns it.
    fn expect(&self, text: &str) -> String {
        until(&format!("a line has '{text}'"), || {
            self.lines().into_iter().find(|line| line.contains(text))
        })
    }

    fn press(&mut self, key: u8) {
        self.child
            .stdin
            .as_mut()
            .expect("it is piped")
            .write_all(&[key])
            .expect("it reads");
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{:#?}", self.lines());
        }

        // Both calls fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn top_is_readable_and_ends_on_a_key() {
    rootless!(Program("script"));
    let dev = Dev::start(1);
    let job = dev.submit(&["--array", "1-2", "--", "sleep", "1234"]);
    let mut terminal = Terminal::start(Some(&dev), 80, "top");
    terminal.expect("sleep 1234");
    assert!(
        terminal
            .expect("0/2, 2 running")
            .contains(&format!("job {job} "))
    );
    terminal.press(b'q');
    assert!(wait_for(&mut terminal.child).success());
    dev.zg(&["job", "cancel", &job]).expect_success();
}

#[test]
#[ignore = "ci"]
fn a_temporary_cluster_asks_before_it_drops_results() {
    rootless!(Program("script"));
    let mut terminal = Terminal::start(None, 200, "dev --workers 1 --no-gateway");
    let ready = terminal.expect("ready: ZG_CLUSTER=");
    let cluster = ready.split_once('=').expect("it has a path").1.trim();
    run(&mut zg(&["--cluster", cluster, "run", "--", "true"])).expect_success();
    terminal.press(3);
    terminal.expect("stopping deletes the results of 1 job");
    terminal.expect("press Ctrl-C again");
    run(&mut zg(&["--cluster", cluster, "job", "info", "1"])).expect_success();
    terminal.press(3);
    assert!(wait_for(&mut terminal.child).success());
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_run_shows_a_bar_and_a_summary_at_any_width() {
        as_root!(Program("script"));
        let dev = Dev::start(1);
        for columns in [40, 200] {
            let line = "run -j 2 --param n=1-12 --shell 'sleep 0.2; echo > o; [ {n} != 3 ] || { echo bad >&2; exit 4; }'";
            let mut terminal = Terminal::start(Some(&dev), columns, line);
            assert_eq!(wait_for(&mut terminal.child).code(), Some(1));
            for text in [
                "bad",
                "chunk 3 (3) failed",
                "11 of 12 chunks",
                "peak memory",
                "1 x `bad`",
                "--resume",
            ] {
                terminal.expect(text);
            }
            let bars: Vec<String> = terminal
                .lines()
                .into_iter()
                .filter(|line| line.contains("#-"))
                .collect();
            assert!(
                bars.iter().any(|bar| bar.contains("/12, 1 failed")),
                "{bars:#?}"
            );
            assert!(
                bars.iter().all(|bar| bar.chars().count() <= columns),
                "{bars:#?}"
            );
            assert!(
                columns == 40
                    || bars
                        .iter()
                        .any(|bar| bar.contains(" left") && bar.contains("/s")),
                "{bars:#?}"
            );
        }
    }
}
