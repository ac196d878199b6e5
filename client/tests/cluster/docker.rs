//! Containers that a Docker Engine runs for a worker: programs see and do the same as with crun, and no container is
//! left over, whichever process is killed.
//!
//! The engine is started here. Without dockerd, busybox or root, the test is skipped with a message.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use crate::containers::{can_run_containers, expect_images_run, use_docker};
use crate::dev::{Dev, until};
use crate::processes::{command_lines, signal};

/// A Docker Engine. Dropping it ends it with all of its containers.
struct Engine {
    daemon: Child,
    socket: PathBuf,
    _folder: tempfile::TempDir,
}

impl Engine {
    /// `None` if this machine cannot run one.
    fn start() -> Option<Self> {
        let is_there = Command::new("dockerd").arg("--version").output().is_ok();
        if !is_there || !can_run_containers() {
            eprintln!("skipped: there is no dockerd here");
            return None;
        }
        let folder = tempfile::tempdir().expect("a folder");
        let engine =
            Self { daemon: Self::daemon(folder.path()), socket: folder.path().join("socket"), _folder: folder };
        engine.wait();
        Some(engine)
    }

    fn daemon(folder: &Path) -> Child {
        let at = |name: &str| folder.join(name);
        let log = File::options().create(true).append(true).open(at("log")).expect("a log");
        let mut dockerd = Command::new("dockerd");
        dockerd.args(["--iptables=false", "--ip6tables=false", "--bridge=none", "--host"]);
        dockerd.arg(format!("unix://{}", at("socket").display()));
        dockerd.arg("--data-root").arg(at("data")).arg("--exec-root").arg(at("exec")).arg("--pidfile").arg(at("pid"));
        dockerd.stdout(log.try_clone().expect("a log")).stderr(log).spawn().expect("dockerd starts")
    }

    fn wait(&self) {
        assert!(
            until(|| self.docker(&["version"])).is_some(),
            "{}",
            fs::read_to_string(self.socket.with_file_name("log")).unwrap_or_default()
        );
    }

    fn end(&mut self, number: i32) {
        signal(self.daemon.id() as libc::pid_t, number);
        let _ = self.daemon.wait();
    }

    /// Starts again after a kill, as a service manager does it: first, every process that the engine had started is
    /// gone.
    fn restart(&mut self) {
        let note = self.socket.with_file_name("exec/containerd/containerd.pid");
        let pid = fs::read_to_string(&note).expect("it had one");
        // SAFETY: kill takes no pointers. It may have ended by itself.
        unsafe { libc::kill(pid.trim().parse().expect("a pid"), libc::SIGKILL) };
        // A zombie would count as alive.
        fs::remove_file(note).expect("it is there");
        self.daemon = Self::daemon(self.socket.parent().expect("it is in a folder"));
        self.wait();
    }

    /// The output of the `docker` command; `None` if it fails.
    fn docker(&self, arguments: &[&str]) -> Option<String> {
        let mut docker = Command::new("docker");
        let said = docker.arg("--host").arg(format!("unix://{}", self.socket.display())).args(arguments).output();
        let said = said.expect("docker starts");
        said.status.success().then(|| String::from_utf8_lossy(&said.stdout).trim().to_owned())
    }

    fn containers(&self) -> Vec<String> {
        let listed = self.docker(&["ps", "--all", "--format", "{{.Names}}"]).expect("it answers");
        listed.lines().map(str::to_owned).collect()
    }

    /// The process of the slot that runs a container here, and its child that stands for the container.
    fn slot_and_container(&self) -> (libc::pid_t, libc::pid_t) {
        let socket = self.socket.to_str().expect("text");
        let find = || {
            let is_meant = |words: &[String]| ["run", socket].iter().all(|word| words.iter().any(|it| it == word));
            let (container, _) = command_lines().find(|(_, words)| is_meant(words))?;
            let stat = fs::read_to_string(format!("/proc/{container}/stat")).ok()?;
            // Behind the name in brackets: the state, then the parent.
            Some((stat.rsplit(')').next()?.split_whitespace().nth(1)?.parse().ok()?, container))
        };
        until(find).expect("a container runs")
    }

    fn expect_containers(&self, count: usize) {
        let found = until(|| (self.containers().len() == count).then_some(()));
        assert!(found.is_some(), "{count} expected: {:?}", self.containers());
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.end(libc::SIGTERM);
    }
}

#[test]
fn a_docker_engine_runs_images_as_crun_does_and_no_container_outlives_its_chunk_or_its_worker() {
    let Some(mut engine) = Engine::start() else { return };
    let dev = Dev::start(1);
    use_docker(&dev, "worker1", &engine.socket);
    expect_images_run(&dev, "docker");
    // Files in the image's own directories stay in the engine.
    let lost = dev.zg(&["run", "--image", "entry.tar", "--output", "*.txt", "--", "echo x > x.txt"]);
    lost.expect_error(126, &["/srv", "$ZG_OUTPUT_DIR"]);
    let busy = "BEGIN { for (i = 0; i < 20000000; i++) n += i }";
    dev.zg(&["run", "--image", "image.tar", "--", "awk", busy]).expect_success();
    let chunk = dev.chunks("last")[0].clone();
    assert!(chunk["cpu_us"].as_u64().is_some_and(|cpu_us| cpu_us > 100_000), "{chunk}");
    engine.expect_containers(0);

    let submit = || dev.submit(&["--image", "image.tar", "--", "sh", "-c", "echo begun; sleep 1000; exit"]);
    // The process of a slot dies, and the worker removes its container.
    let job = submit();
    engine.expect_containers(1);
    let (slot, _) = engine.slot_and_container();
    signal(slot, libc::SIGKILL);
    dev.wait(&job);
    engine.expect_containers(0);

    // The engine dies, and its container goes on alone. Its output so far is kept, and the slot is free when both are
    // gone.
    let job = submit();
    dev.wait_until("the container writes", || dev.zg(&["job", "logs", &job]).text().contains("begun"));
    engine.end(libc::SIGKILL);
    dev.wait(&job);
    let chunk = dev.chunks(&job)[0].clone();
    assert_eq!((&chunk["state"], &chunk["signal"]), (&"failed".into(), &9.into()), "{chunk}");
    let logs = dev.zg(&["job", "logs", "--stderr", &job]);
    assert!(logs.text().contains("the container is lost"), "{logs:?}");
    // A chunk that comes meanwhile waits for the engine.
    let early = dev.submit(&["--image", "image.tar", "--", "true"]);
    std::thread::sleep(Duration::from_secs(3));
    engine.restart();
    dev.expect_finished(&early);
    engine.expect_containers(0);

    // Worker, slot and container process die at once. The worker removes the container when it is back, and runs the
    // chunk again.
    submit();
    engine.expect_containers(1);
    let began = engine.docker(&["ps", "--quiet", "--no-trunc"]);
    let (slot, container) = engine.slot_and_container();
    dev.signal("worker1", libc::SIGSTOP);
    signal(slot, libc::SIGKILL);
    signal(container, libc::SIGKILL);
    assert_eq!(engine.containers().len(), 1, "an engine's container goes on by itself");
    dev.restart(&["worker1"]);
    dev.wait_until("only the next attempt's container runs", || {
        let now = engine.docker(&["ps", "--all", "--quiet", "--no-trunc"]);
        now != began && now.is_some_and(|now| now.lines().count() == 1)
    });
    dev.zg(&["job", "cancel", "last"]).expect_success();
    engine.expect_containers(0);
    dev.stop();
}
