//! How fast are the calls of Python's executor, beside a local pool, Ray and Dask?

fn main() -> std::process::ExitCode {
    bench::run_in_lab("calls")
}
