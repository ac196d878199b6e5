//! What share of the cluster do accounts with different chunks get, compared with a real Slurm?

fn main() -> std::process::ExitCode {
    bench::run_in_lab("shares")
}
