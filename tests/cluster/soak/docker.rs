//! Containers that a Docker Engine runs for a worker: programs see and do the same as with crun,
//! and no container is left over, whichever process is killed.
//!
//! The engine is started here. That needs dockerd, busybox and root.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use crate::containers::{expect_images_run, use_docker};
use crate::support::{Dev, command_lines, signal, until, wait_until};

/// A Docker Engine. Dropping it stops the daemon and all of its containers.
pub struct Engine {
    daemon: Child,
    pub socket: PathBuf,
    _directory: tempfile::TempDir,
}

impl Engine {
    pub fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let engine = Self {
            daemon: Self::daemon(directory.path()),
            socket: directory.path().join("socket"),
            _directory: directory,
        };
        engine.wait();
        engine
    }

    fn daemon(directory: &Path) -> Child {
        let at = |name: &str| directory.join(name);
        let log = File::options()
            .create(true)
            .append(true)
            .open(at("log"))
            .expect("a log");
        let mut dockerd = Command::new("dockerd");
        dockerd.args([
            "--iptables=false",
            "--ip6tables=false",
            "--bridge=none",
            "--host",
        ]);
        dockerd.arg(format!("unix://{}", at("socket").display()));
        dockerd
            .arg("--data-root")
            .arg(at("data"))
            .arg("--exec-root")
            .arg(at("exec"))
            .arg("--pidfile")
            .arg(at("pid"));
        dockerd
            .stdout(log.try_clone().expect("a log"))
            .stderr(log)
            .spawn()
            .expect("dockerd starts")
    }

    fn wait(&self) {
        until("dockerd answers", || self.docker(&["version"]));
    }

    fn end(&mut self, number: i32) {
        signal(self.daemon.id() as libc::pid_t, number);
        let _ = self.daemon.wait();
    }

    /// Restarts the engine after it was killed. Like a service manager, this first kills the old
    /// engine's containerd.
    fn restart(&mut self) {
        let note = self.socket.with_file_name("exec/containerd/containerd.pid");
        let pid = fs::read_to_string(&note).expect("it had one");
        let pid =
            rustix::process::Pid::from_raw(pid.trim().parse().expect("a number")).expect("a pid");
        // The process may have ended already.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        // Remove the pid file, or the new engine would mistake a zombie for a running containerd.
        fs::remove_file(note).expect("it is there");
        self.daemon = Self::daemon(self.socket.parent().expect("it is in a directory"));
        self.wait();
    }

    /// The output of the `docker` command; `None` if it fails.
    fn docker(&self, arguments: &[&str]) -> Option<String> {
        let mut docker = Command::new("docker");
        let outcome = docker
            .arg("--host")
            .arg(format!("unix://{}", self.socket.display()))
            .args(arguments)
            .output();
        let outcome = outcome.expect("docker starts");
        outcome
            .status
            .success()
            .then(|| String::from_utf8_lossy(&outcome.stdout).trim().to_owned())
    }

    fn containers(&self) -> Vec<String> {
        let listed = self
            .docker(&["ps", "--all", "--format", "{{.Names}}"])
            .expect("it answers");
        listed.lines().map(str::to_owned).collect()
    }

    /// Returns the pids of the slot process that runs a container on this engine, and of its child,
    /// which represents the container.
    fn slot_and_container(&self) -> (libc::pid_t, libc::pid_t) {
        let socket = self.socket.to_str().expect("text");
        let find = || {
            let is_meant = |words: &[String]| {
                ["run", socket]
                    .iter()
                    .all(|word| words.iter().any(|it| it == word))
            };
            let (container, _) = command_lines().find(|(_, words)| is_meant(words))?;
            let stat = fs::read_to_string(format!("/proc/{container}/stat")).ok()?;
            // The name in parentheses is followed by the state and then the parent's pid.
            Some((
                stat.rsplit(')')
                    .next()?
                    .split_whitespace()
                    .nth(1)?
                    .parse()
                    .ok()?,
                container,
            ))
        };
        until("a container runs", find)
    }

    fn expect_containers(&self, count: usize) {
        wait_until(&format!("there are {count} containers"), || {
            self.containers().len() == count
        });
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.end(libc::SIGTERM);
    }
}

#[test]
#[ignore = "soak"]
fn a_docker_engine_runs_images_as_crun_does_and_no_container_outlives_its_chunk_or_its_worker() {
    as_root!(
        Program("dockerd"),
        Program("docker"),
        Program("/bin/busybox")
    );
    let mut engine = Engine::start();
    let dev = Dev::start(1);
    use_docker(&dev, "worker1", &engine.socket);
    expect_images_run(&dev, "docker");

    // Files written to the image's own directories stay inside the engine, so they cannot be
    // outputs.
    let lost = dev.zg(&[
        "run",
        "--image",
        "entry.tar",
        "--output",
        "*.txt",
        "--",
        "echo x > x.txt",
    ]);
    lost.expect_error(126, &["/srv", "$ZG_OUTPUT_DIR"]);

    let busy = "BEGIN { for (i = 0; i < 20000000; i++) n += i }";
    dev.zg(&["run", "--image", "image.tar", "--", "awk", busy])
        .expect_success();
    let chunk = dev.chunks("last")[0].clone();
    assert!(
        chunk["cpu_us"]
            .as_u64()
            .is_some_and(|cpu_us| cpu_us > 100_000),
        "{chunk}"
    );
    engine.expect_containers(0);

    let submit = || {
        dev.submit(&[
            "--image",
            "image.tar",
            "--",
            "sh",
            "-c",
            "echo begun; sleep 1000; exit",
        ])
    };
    // The process of a slot dies. The worker removes its container, and the chunk runs again.
    let job = submit();
    engine.expect_containers(1);
    let (slot, _) = engine.slot_and_container();
    signal(slot, libc::SIGKILL);
    dev.wait_until("the next attempt starts", || {
        dev.chunks(&job)[0]["attempt"] == 2
    });
    dev.zg(&["job", "cancel", &job]).expect_success();
    engine.expect_containers(0);

    // The engine dies while its container keeps running. The chunk fails, but its output so far is
    // kept. The slot becomes free once both the engine and the container have exited.
    let job = submit();
    dev.wait_until("the container writes", || {
        dev.zg(&["job", "logs", &job]).text().contains("begun")
    });
    engine.end(libc::SIGKILL);
    dev.wait(&job);
    let chunk = dev.chunks(&job)[0].clone();
    assert_eq!(
        (&chunk["state"], &chunk["signal"]),
        (&"failed".into(), &9.into()),
        "{chunk}"
    );
    let logs = dev.zg(&["job", "logs", "--stderr", &job]);
    assert!(logs.text().contains("the container is lost"), "{logs:?}");

    // A chunk that arrives while the engine is down waits for it.
    let early = dev.submit(&["--image", "image.tar", "--", "true"]);
    std::thread::sleep(Duration::from_secs(3));
    engine.restart();
    dev.expect_finished(&early);
    engine.expect_containers(0);

    // Worker, slot and container process die at once. The worker removes the container when it is
    // back, and runs the chunk again.
    submit();
    engine.expect_containers(1);
    let began = engine.docker(&["ps", "--quiet", "--no-trunc"]);
    let (slot, container) = engine.slot_and_container();
    dev.signal("worker1", libc::SIGSTOP);
    signal(slot, libc::SIGKILL);
    signal(container, libc::SIGKILL);
    assert_eq!(
        engine.containers().len(),
        1,
        "the container keeps running in the engine"
    );

    dev.restart(&["worker1"]);
    dev.wait_until("only the next attempt's container runs", || {
        let now = engine.docker(&["ps", "--all", "--quiet", "--no-trunc"]);
        now != began && now.is_some_and(|now| now.lines().count() == 1)
    });
    dev.zg(&["job", "cancel", "last"]).expect_success();
    engine.expect_containers(0);
}
