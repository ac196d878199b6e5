//! The project's own tools: `cargo xtask COMMAND`. Each command has a file of its own.

mod cluster;
mod demo;
mod dist;
mod manual;
mod mutants;
mod nemesis;
mod release;
mod screenshot;
mod setup;
mod test;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const USAGE: &str = "usage: cargo xtask COMMAND

  demo        start a cluster on this machine and draw a picture with it
  test        run the tests, as CI does
  tools       run the Python packages, tools for Slurm and generated API clients against a cluster (as root), as CI does
  release-check
              run the checks that take more than a minute each (as root); with names, only those of tests/deploy
  release     record this commit as a release, in tests/releases/VERSION
  tidy        check what the compiler does not: dependencies between crates, pure cores, names, documents, format
  mutants     check that the simulator finds known bugs; with a bug's number, trace the seed that finds it
  nemesis     kill, pause and disconnect the processes of a real cluster under load, and check its guarantees (as root):
              --seconds S     how long to inject faults [default: 120]
              --faults LIST   kill,pause,partition,oneway,diskfull, or single faults such as kill-leader [default: all]
              --seed N        seed for the choice of faults [default: random]
              --out DIR       where to write the report
              --programs DIR  use the binaries in DIR instead of building them
              --from COMMIT   begin with that commit, upgrade and downgrade under load, and restore a backup
  setup       install what the tests need: Debian packages, schemathesis, cargo-nextest, clippy, rustfmt
  dist        build the released program, and in target/dist: tarball, deb, wheel, image (as root) [default: all]
  manual      build the manual in target/manual
  screenshot  update doc/web-page.png and doc/terminal.svg
  reference   update doc/reference and doc/wire.md";

/// An error is a message for the user.
type Result<T = (), E = String> = std::result::Result<T, E>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments[..] {
        ["demo"] => demo::demo(),
        ["test"] => test::test(),
        ["tools"] => test::tools(),
        ["release-check", ref parts @ ..] => test::release_check(parts),
        ["release"] => release::release(),
        ["tidy"] => tidy::tidy(),
        ["mutants", ref options @ ..] => mutants::mutants(options),
        ["nemesis", ref options @ ..] => nemesis::nemesis(options),
        ["nemesis-inside", ref options @ ..] => nemesis::run_inside(options),
        ["setup"] => setup::toolchain().and_then(|()| setup::packages()),
        ["screenshot"] => screenshot::screenshot(),
        ["dist", ref names @ ..] => dist::dist(names).map(drop),
        ["manual"] => manual::manual(),
        ["reference"] => test::reference(),
        ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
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

/// A command that runs in the root of the repository.
fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root());
    command
}

/// Cargo with the settings that are fastest for building everything and then running it: not incremental, no debug
/// information, and one codegen unit, which lets the compiler inline across a whole crate.
fn cargo(arguments: &str) -> Command {
    let mut cargo = command("cargo", &arguments.split(' ').collect::<Vec<_>>());
    cargo
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "false");
    cargo.env("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1");
    cargo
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
