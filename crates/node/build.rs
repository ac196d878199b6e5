//! With the feature `static-zmq`, compiles libzmq with CURVE. Otherwise the system's library is
//! linked.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "static-zmq")]
    compile_libzmq();
    #[cfg(not(feature = "static-zmq"))]
    link_libzmq();
}

/// Checks for the library first. Otherwise a missing library would be reported only at the end of
/// the whole build.
#[cfg(not(feature = "static-zmq"))]
fn link_libzmq() {
    use std::env::var;

    let linker = var("RUSTC_LINKER").unwrap_or("cc".to_owned());
    let trial = std::process::Command::new(linker)
        .args(["-shared", "-lzmq", "-o"])
        .arg(var("OUT_DIR").expect("Cargo sets it") + "/trial.so")
        .status();
    if trial.is_ok_and(|status| !status.success()) {
        println!(
            "cargo::error=cannot link libzmq. Install libzmq3-dev (Debian, Ubuntu), zeromq-devel \
             (Fedora, RHEL) or zeromq (Arch), add its directory to LIBRARY_PATH, or compile it \
             with --features static-zmq"
        );
    }
    println!("cargo::rustc-link-lib=zmq");
}

#[cfg(feature = "static-zmq")]
fn compile_libzmq() {
    // Without these, libzmq opens its descriptors without close-on-exec, and every child process
    // inherits them.
    const CLOSE_ON_EXEC: &str = "-DZMQ_HAVE_SOCK_CLOEXEC -DHAVE_ACCEPT4 -DZMQ_HAVE_EVENTFD -DZMQ_HAVE_EVENTFD_CLOEXEC \
                                 -DZMQ_IOTHREAD_POLLER_USE_EPOLL_CLOEXEC -DZMQ_HAVE_O_CLOEXEC";
    let flags = format!(
        "{} {CLOSE_ON_EXEC}",
        std::env::var("CXXFLAGS").unwrap_or_default()
    );
    // SAFETY: this process has no other thread yet.
    unsafe { std::env::set_var("CXXFLAGS", flags) };
    let dir = |name| std::env::var(name).expect("libsodium-sys-stable sets it");
    let sodium = zeromq_src::LibLocation::new(dir("DEP_SODIUM_LIB"), dir("DEP_SODIUM_INCLUDE"));
    zeromq_src::Build::new()
        .with_libsodium(Some(sodium))
        .build();
}
