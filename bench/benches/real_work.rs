//! How fast is real work, beside `xargs -P` and HyperQueue, also across a network?

fn main() -> std::process::ExitCode {
    bench::run_in_lab("real_work")
}
