//! Two real mounts of one directory, used by the programs in `programs.py`.
//!
//! A program finds the mounts at `a` and `b`, and the server's own directory at `real`.

use std::fs::{self, File};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread;

use live::{Connection, FileServer, Layout, Mount, MountSources, Route, Unrestricted};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount,
};

const PROGRAMS: &str = include_str!("programs.py");

/// Mounts the server's files at `directory/name`, and returns the server's end of the stream.
fn mount_at(directory: &Path, name: &str, server: &Arc<FileServer>) -> UnixStream {
    let (near, far) = UnixStream::pair().expect("a socket");
    let session = server.session(Arc::new(Unrestricted));
    let served = far.try_clone().expect("a socket");
    thread::spawn(move || session.serve(&served, &served));
    let connection = Arc::new(Connection::new(near.try_clone().expect("a socket")));
    let receiving = connection.clone();
    thread::spawn(move || receiving.receive_replies(near));

    let point = directory.join(name);
    let own = directory.join(format!("own-{name}"));
    fs::create_dir(&point).expect("a directory");
    for inner in ["env", "input", "home"] {
        fs::create_dir_all(own.join(inner)).expect("a directory");
    }

    let device = File::options().read(true).write(true).open("/dev/fuse");
    let device = device.expect("it was probed");
    let options = format!(
        "fd={},rootmode=40000,user_id=0,group_id=0",
        device.as_raw_fd()
    );
    let options = std::ffi::CString::new(options).expect("it has no NUL");
    mount("live", &point, "fuse", MountFlags::empty(), &*options).expect("we are root");

    let layout = Layout {
        served: "".into(),
        home: Some("home".into()),
        routes: vec![
            ("env".into(), Route::Private),
            ("input".into(), Route::ReadOnly),
        ],
        bytecode: "bytecode".into(),
    };
    let sources = MountSources {
        server: connection,
        own: File::open(&own).expect("it exists").into(),
        snapshot: File::open(&own).expect("it exists").into(),
    };
    thread::spawn(move || Mount::new(device.into(), layout, sources).serve());
    far
}

fn run(program: &str) {
    // SAFETY: this changes only the mounts of this thread, and of the threads that it starts.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0);
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change("/", private).expect("we are root");

    let temporary = tempfile::tempdir().expect("a directory");
    let directory = temporary.path();
    fs::create_dir(directory.join("real")).expect("a directory");
    let root = File::open(directory.join("real")).expect("it exists");
    let server = FileServer::new(root.into());
    mount_at(directory, "a", &server);
    let stream_of_b = mount_at(directory, "b", &server);

    // The program cuts mount `b` off by writing a byte to its standard input.
    let (mut requests, of_program) = UnixStream::pair().expect("a socket");
    thread::spawn(move || {
        let _ = std::io::Read::read(&mut requests, &mut [0]);
        stream_of_b.shutdown(Shutdown::Both)
    });
    let status = Command::new("/usr/bin/python3")
        .args(["-Bc", &format!("{PROGRAMS}\n{program}()")])
        .current_dir(directory)
        .stdin(std::os::fd::OwnedFd::from(of_program))
        .status();

    for name in ["a", "b"] {
        let flags = UnmountFlags::FORCE | UnmountFlags::DETACH;
        unmount(directory.join(name), flags).expect("it is mounted");
    }
    assert!(status.expect("Python starts").success());
}

macro_rules! programs {
    ($($name:ident,)*) => {$(
        #[test]
        fn $name() {
            xtask::needs!(Root, Fuse, PythonModule("sqlite3"));
            run(stringify!($name));
        }
    )*};
}

programs! {
    an_open_sees_what_was_closed_before,
    a_directory_that_is_replaced_elsewhere_leads_to_the_new_one,
    an_open_file_outlives_its_name,
    appends_lose_no_line,
    only_one_process_creates_a_name,
    locks_exclude_other_mounts_and_local_programs,
    a_signal_ends_the_wait_for_a_lock,
    a_database_keeps_all_rows,
    only_a_sole_writer_can_map_a_file,
    a_lost_mount_frees_its_locks_and_reports_no_error,
    private_paths_stay_with_their_mount,
    random_operations_equal_those_on_a_local_directory,
}
