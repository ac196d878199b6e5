//! `cargo xtask dist`: builds the released program, and the packages that contain it, in
//! `target/dist`.
//!
//! maturin builds the wheel as for `pip install .`, but links against an old glibc with Zig's
//! toolchain. The other packages take their program from that wheel. See decision 0001.

use std::path::{Path, PathBuf};

use crate::{Result, command, execute, is_root, output, root, setup, shell, target, write};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The oldest glibc that the program runs with.
const GLIBC: &str = "2.17";
const ARCHITECTURE: &str = std::env::consts::ARCH;
/// Pins maturin, Zig, and the uv with which tests install the wheel.
const TOOLS: setup::Venv = setup::Venv {
    name: "dist-tools",
    requirements: &["crates/xtask/src/dist/requirements.txt"],
};
/// Prints the licences of the software in the program.
const NOTICES: &str = "crates/xtask/src/dist/notices.py";
/// A linker script that drops debug information.
const NO_DEBUG_INFO: &str = "crates/xtask/src/dist/no_debug_info.ld";

/// The packages. All but the wheel are built by the script of the same name in the directory
/// `dist`.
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

    setup::require(&[
        setup::program("objdump", "binutils"),
        setup::program("make", "make"),
    ])?;
    if names.contains(&"image") {
        setup::require(&[setup::program("mmdebstrap", "mmdebstrap")])?;
    }
    let tools = tools()?;
    let path = format!(
        "{}:{}",
        tools.display(),
        std::env::var("PATH").unwrap_or_default()
    );

    // maturin adds a file of this name to the wheel.
    let notices = root().join("NOTICES");
    write(&notices, output("/usr/bin/python3", &[NOTICES])?)?;

    let out = target()?.join("dist");
    let program = build_wheel(&path, &out)?;
    check_libraries(&program)?;
    check_symbols(&program)?;

    let work = target()?.join("dist-work");
    for name in names.iter().filter(|name| **name != "wheel") {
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
    Ok(Path::new(&TOOLS.python()?).with_file_name(""))
}

/// Builds the wheel in the directory `out`, and returns the path of a copy of its program.
fn build_wheel(path: &str, out: &Path) -> Result<PathBuf> {
    let out = out.to_string_lossy();
    shell(r#"rm -f "$1"/*.whl"#, &[&out])?;

    let mut maturin = command("maturin", &["build", "--release", "--zig", "--out", &out]);
    maturin
        .arg(format!("--target={ARCHITECTURE}-unknown-linux-gnu"))
        .arg(format!(
            "--compatibility=manylinux_{}",
            GLIBC.replace('.', "_")
        ));
    // Cargo asks the linker to strip debug information, and Zig then strips the names of functions
    // too. Profilers and backtraces need them.
    let script = root().join(NO_DEBUG_INFO);
    maturin
        .args(["--", "-Cstrip=none"])
        .arg(format!("-Clink-arg=-Wl,-T,{}", script.display()));
    execute(maturin.env("PATH", path))?;

    let unpacked = target()?.join("dist-wheel");
    let unpack = r#"rm -rf "$2"
        /usr/bin/python3 -m zipfile --extract "$1"/*.whl "$2"
        install "$2"/*.data/scripts/zg "$2/zg""#;
    shell(unpack, &[&out, &unpacked.to_string_lossy()])?;
    Ok(unpacked.join("zg"))
}

/// Fails if the program has no symbol table, which holds the names of its functions.
fn check_symbols(program: &Path) -> Result {
    let sections = output("readelf", &["--sections", &program.to_string_lossy()])?;
    if !sections.contains(".symtab") {
        return Err(format!(
            "{} has no function names, so it cannot be profiled",
            program.display()
        ));
    }
    Ok(())
}

/// Fails if the program needs more than glibc. The rules of manylinux would allow that.
fn check_libraries(program: &Path) -> Result {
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
        None => Ok(()),
    }
}
