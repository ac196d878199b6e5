//! The project's own tools: `cargo xtask COMMAND`. Each command has a file of its own.

mod cluster;
mod demo;
mod dist;
mod lint;
mod manual;
mod mutants;
mod nemesis;
mod other_builds;
mod reference;
mod release;
mod screenshot;
mod setup;
mod soak;
mod sources;
mod steps;
mod test;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const USAGE: &str = "usage: cargo xtask COMMAND

  demo        start a cluster on this machine and run a sweep of a small project on it
  test [FILTER]
              run the tests, or only those of a crate, or those whose name contains FILTER
                --ci        also run the second tier: root, other workers, the browser, Slurm
                --no-skips  fail if this machine lacks something that a test needs
  lint        run rustfmt, tidy, ruff, mypy, ESLint, tsc, cargo-deny, clippy and rustdoc
  soak [PART] run the checks that take long, depend on chance, or need other systems (as root)

  tidy        check the layout: dependencies between crates, pure cores, files, documents
  setup       install what `test --ci` and the benchmarks need
  reference   update the generated pages of the manual
  manual      build the manual in target/manual
  screenshot  update doc/guides/dashboard.png
  dist        build packages in target/dist: tarball, deb, wheel, image (as root) [default: all]
  release     record this commit as a release, in tests/releases/VERSION";

/// An error is a message for the user.
type Result<T = (), E = String> = std::result::Result<T, E>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

    let result = match arguments[..] {
        ["help"] | [.., "--help" | "-h"] => {
            println!("{USAGE}\n");
            println!("Parts of soak. Further words go to nextest, pytest or the nemesis.");
            println!("{}\n{}", soak::usage(), nemesis::USAGE);
            Ok(())
        }
        ["demo"] => demo::demo(),
        ["test", ref words @ ..] => test::test(words),
        ["lint"] => lint::lint(),
        ["soak", ref words @ ..] => soak::soak(words),
        ["release"] => release::release(),
        ["tidy"] => tidy::tidy(),
        ["nemesis-inside", ref options @ ..] => nemesis::run_inside(options),
        ["setup"] => setup::for_ci(),
        ["screenshot"] => screenshot::screenshot(),
        ["dist", ref names @ ..] => dist::dist(names).map(drop),
        ["manual"] => manual::manual(),
        ["reference"] => reference::reference(),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("error: {message}");
            ExitCode::FAILURE
        }
    }
}

/// The root of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("this crate is crates/xtask")
}

fn own_path() -> Result<PathBuf> {
    std::env::current_exe().map_err(|error| format!("cannot get the path of this program: {error}"))
}

/// Returns Cargo's target directory, derived from this program's path: `TARGET/PROFILE/xtask`.
fn target() -> Result<PathBuf> {
    let program = own_path()?;
    program
        .ancestors()
        .nth(2)
        .map(Path::to_owned)
        .ok_or(format!(
            "{} is not in a target directory",
            program.display()
        ))
}

/// The directory of the programs that `cargo build` makes.
fn programs() -> Result<PathBuf> {
    Ok(target()?.join("debug"))
}

/// A command that runs in the root of the repository.
fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root());

    // `cargo run` has set these environment variables for xtask. Some build scripts watch them, so
    // a plain `cargo build` and ours would keep invalidating each other's packages.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Cargo with these words. It gets no settings of its own, so it shares its build with plain Cargo.
fn cargo(arguments: &str) -> Command {
    command("cargo", &arguments.split(' ').collect::<Vec<_>>())
}

fn line_of(command: &Command) -> String {
    let words = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| word.to_string_lossy());
    words.collect::<Vec<_>>().join(" ")
}

/// Prints a command and runs it in the root of the repository, in this terminal.
fn run(program: &str, arguments: &[&str]) -> Result {
    execute(&mut command(program, arguments))
}

/// Prints a command and runs it in this terminal.
fn execute(command: &mut Command) -> Result {
    let line = line_of(command);
    eprintln!("+ {line}");
    let status = command
        .status()
        .map_err(|error| format!("cannot start `{line}`: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("`{line}` failed ({status})"))
    }
}

/// Runs a command in the root of the repository and returns its standard output.
fn output(program: &str, arguments: &[&str]) -> Result<String> {
    output_of(&mut command(program, arguments))
}

/// Runs a command and returns its standard output.
fn output_of(command: &mut Command) -> Result<String> {
    let line = line_of(command);
    let output = command
        .output()
        .map_err(|error| format!("cannot start `{line}`: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!(
            "`{line}` failed ({}): {}",
            output.status,
            errors.trim()
        ));
    }
    String::from_utf8(output.stdout).map_err(|_| format!("the output of `{line}` is not UTF-8"))
}

/// Runs a shell script, which stops at the first command that fails. `$1` is its first argument.
fn shell(script: &str, arguments: &[&str]) -> Result {
    output("sh", &[&["-euc", script, "sh"], arguments].concat()).map(drop)
}

fn is_root() -> Result<bool> {
    Ok(output("id", &["-u"])?.trim() == "0")
}

/// Reads a file by its absolute path, or its path in the repository.
fn read(path: impl AsRef<Path>) -> Result<String> {
    let path: PathBuf = root().join(path);
    std::fs::read_to_string(&path)
        .map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn write(path: impl AsRef<Path>, text: impl AsRef<[u8]>) -> Result {
    let path = path.as_ref();
    std::fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}
