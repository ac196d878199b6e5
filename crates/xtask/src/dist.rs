//! `cargo xtask dist`: builds the released program, and the packages that contain it, in
//! `target/dist`.
//!
//! The program has libzmq and libsodium inside, and is linked against an old glibc with Zig's
//! toolchain. See decision 0001.

use std::path::{Path, PathBuf};

use crate::{Result, command, execute, is_root, output, setup, shell, target, write};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The oldest glibc that the program runs with.
const GLIBC: &str = "2.17";
const ARCHITECTURE: &str = std::env::consts::ARCH;
/// Pins Zig, cargo-zigbuild, and the tools that make and install wheels.
const TOOLS: &str = "crates/xtask/src/dist/requirements.txt";
/// Prints the licences of the software in the program.
const NOTICES: &str = "crates/xtask/src/dist/notices.py";

/// The packages. Each is made by the script of its name in `crates/xtask/src/dist`.
const PACKAGES: [&str; 4] = ["tarball", "deb", "wheel", "image"];

/// Builds the named packages, or all. Returns the directory that has them.
pub(crate) fn dist(names: &[&str]) -> Result<PathBuf> {
    if let Some(name) = names.iter().find(|name| !PACKAGES.contains(name)) {
        return Err(format!(
            "no package '{name}': choose from {}",
            PACKAGES.join(", ")
        ));
    }
    let names = if names.is_empty() { &PACKAGES } else { names };
    if names.contains(&"image") && !is_root()? {
        return Err(
            "only root can build the image. For the others: cargo xtask dist tarball deb wheel"
                .into(),
        );
    }

    setup::install(&["binutils", "make", "python3-venv"])?;
    if names.contains(&"image") {
        setup::install(&["mmdebstrap"])?;
    }
    let tools = tools()?;
    let path = format!(
        "{}:{}",
        tools.display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let program = build(&path)?;

    let notices = target()?.join("NOTICES");
    write(&notices, output("/usr/bin/python3", &[NOTICES])?)?;

    let out = target()?.join("dist");
    let work = target()?.join("dist-work");
    for name in names {
        shell(
            r#"rm -rf "$1"; mkdir -p "$1" "$2""#,
            &[&work.to_string_lossy(), &out.to_string_lossy()],
        )?;
        let mut script = command("sh", &["-eu", &format!("crates/xtask/src/dist/{name}.sh")]);
        script.envs([
            ("version", VERSION),
            ("glibc", GLIBC),
            ("architecture", ARCHITECTURE),
            ("PATH", &path),
        ]);
        script.env("notices", &notices);
        execute(script.envs([("program", &program), ("out", &out), ("work", &work)]))?;
    }

    eprint!("{}", output("ls", &["-lh", &out.to_string_lossy()])?);
    Ok(out)
}

/// Installs `TOOLS`, and returns the directory of their programs.
pub(crate) fn tools() -> Result<PathBuf> {
    Ok(Path::new(&setup::python_packages("dist-tools", &[TOOLS])?).with_file_name(""))
}

/// Builds `zg`, checks what it needs from the system, and returns its path.
fn build(path: &str) -> Result<PathBuf> {
    let triple = format!("{ARCHITECTURE}-unknown-linux-gnu");
    let options = [
        "zigbuild",
        "--locked",
        "--release",
        "--package",
        "zg",
        "--features",
        "static-zmq",
        "--target",
    ];
    execute(
        command("cargo", &options)
            .arg(format!("{triple}.{GLIBC}"))
            .env("PATH", path),
    )?;
    let program = target()?.join(triple).join("release/zg");

    let needs = output(
        "objdump",
        &["--private-headers", &program.to_string_lossy()],
    )?;
    let of_glibc = [
        "libc.",
        "libm.",
        "libdl.",
        "libpthread.",
        "librt.",
        "libutil.",
        "ld-linux",
    ];
    let mut libraries = needs
        .lines()
        .filter_map(|line| line.trim().strip_prefix("NEEDED"))
        .map(str::trim);
    match libraries.find(|library| !of_glibc.iter().any(|prefix| library.starts_with(prefix))) {
        Some(library) => Err(format!(
            "{} needs {library}, which is not part of glibc",
            program.display()
        )),
        None => Ok(program),
    }
}
