//! How fast do real workloads run compared with `xargs -P` and HyperQueue, locally and across a
//! network?

fn main() -> std::process::ExitCode {
    bench::run_in_lab("real_work")
}
