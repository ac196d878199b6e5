//! How fast are calls through the Python executor, compared with a local pool, Ray and Dask?

fn main() -> std::process::ExitCode {
    bench::run_in_lab("calls")
}
