//! Which shares do accounts with different chunks get, beside a real Slurm?

fn main() -> std::process::ExitCode {
    bench::run_in_lab("shares")
}
