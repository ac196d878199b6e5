//! How long does a Python call need to read the files of its program, over a slow link?

fn main() -> std::process::ExitCode {
    bench::run_in_lab("live_files")
}
