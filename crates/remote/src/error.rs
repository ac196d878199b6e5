//! Distinguishes temporary outages, which a transfer retries, from permanent errors.

use std::fmt::Display;
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use job::store::add_command;
use tokio::time::{sleep, timeout};

const TIMEOUT_VARIABLE: &str = "ZG_TRANSFER_TIMEOUT";

/// The default for `TIMEOUT_VARIABLE`.
const PATIENCE: Duration = Duration::from_secs(300);

/// A request that makes no progress for this long times out and is sent again.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Substrings of the messages of permanent errors. The libraries have no error type for them.
const LASTING: [&str; 11] = [
    "status code: 400",
    "status code: 404",
    "status code: 405",
    "status code: 410",
    "status code: 451",
    "last modified",
    "redirect",
    "certificate",
    "FileNotFound",
    "NotDirectoryException",
    "Invalid argument",
];
const DENIED: [&str; 3] = [
    "status code: 401",
    "status code: 403",
    "AccessControlException",
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    /// The store did not respond, or reported a server-side error.
    #[error("{0}")]
    Outage(String),
    #[error("{0} does not exist")]
    Missing(String),
    #[error("{0} has changed since it was listed. Submit the job again")]
    Changed(String),
    #[error("{0}")]
    Lasting(String),
}

impl TransferError {
    /// The message on one line, because only the last line of a failure is shown.
    pub(crate) fn line(&self) -> String {
        self.to_string().replace('\n', "\\n")
    }

    pub(crate) fn usage() -> Self {
        Self::Lasting(
            "invalid arguments for a transfer. Use --input, --each-file or --get with a URL".into(),
        )
    }

    pub(crate) fn local(path: &Path, error: std::io::Error) -> Self {
        Self::Lasting(format!("{}: {error}", path.display()))
    }

    pub(crate) fn denied(url: &str, why: impl Display) -> Self {
        let mut text = format!("access to {url} is denied ({why})");
        if url.starts_with("s3:") {
            text += &format!(
                ". To set its endpoint, region and keys: {}",
                add_command(url)
            );
        }
        Self::Lasting(text)
    }

    pub(crate) fn of_store(url: &str, error: object_store::Error) -> Self {
        use object_store::Error::{
            Generic, NotFound, PermissionDenied, Precondition, Unauthenticated,
        };

        let mut why = error.to_string();
        for source in
            std::iter::successors(std::error::Error::source(&error), |source| source.source())
        {
            let text = source.to_string();
            if !why.contains(&text) {
                why = format!("{why}: {text}");
            }
        }
        let why = why.split_whitespace().collect::<Vec<_>>().join(" ");

        let has = |parts: &[&str]| parts.iter().any(|part| why.contains(part));
        match error {
            NotFound { .. } => Self::Missing(url.into()),
            Precondition { .. } => Self::Changed(url.into()),
            _ if matches!(error, PermissionDenied { .. } | Unauthenticated { .. })
                || has(&DENIED) =>
            {
                Self::denied(url, why)
            }
            Generic { .. } if !has(&LASTING) => Self::Outage(format!("cannot reach {url}: {why}")),
            _ => Self::Lasting(format!("{url}: {why}")),
        }
    }
}

pub(crate) fn unusable(url: &str, why: impl Display) -> TransferError {
    TransferError::Lasting(format!("{url}: {why}"))
}

/// Rejects environment variables that would be silently ignored, or would cause an unclear error in
/// the libraries.
pub(crate) fn check_variables() -> Result<(), TransferError> {
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let text = value.to_string_lossy();
        let why = match &*name {
            TIMEOUT_VARIABLE if text.parse::<u64>().is_err() => {
                format!("must be a number of seconds, not '{text}'")
            }
            "SSL_CERT_FILE" | "SSL_CERT_DIR" if !Path::new(&value).exists() => {
                format!(
                    "names {text}, which does not exist on this worker. Transfers cannot access \
                     your project directory"
                )
            }
            _ => continue,
        };
        return Err(TransferError::Lasting(format!("{name} {why}")));
    }
    Ok(())
}

fn patience() -> Duration {
    let seconds = std::env::var(TIMEOUT_VARIABLE)
        .ok()
        .and_then(|text| text.parse().ok());
    seconds.map_or(PATIENCE, Duration::from_secs)
}

/// Waits for one step of a request.
pub(crate) async fn answer<T>(
    url: &str,
    step: impl Future<Output = object_store::Result<T>>,
) -> Result<T, TransferError> {
    let limit = SILENCE_MAX.min(patience()).max(Duration::from_secs(1));
    match timeout(limit, step).await {
        Ok(answer) => answer.map_err(|error| TransferError::of_store(url, error)),
        Err(_) => Err(TransferError::Outage(format!(
            "{url} has not responded for {} s",
            limit.as_secs()
        ))),
    }
}

/// Retries `attempt` during outages. Fails once `ZG_TRANSFER_TIMEOUT` has passed since the first
/// outage.
pub(crate) async fn patiently<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, TransferError>,
) -> Result<T, TransferError> {
    // Only the first outage is logged.
    static NOTED: Once = Once::new();

    let mut since = None;
    let mut pause = PAUSE_MIN;
    let patience = patience();
    loop {
        let why = match attempt().await {
            Err(TransferError::Outage(why)) => why,
            done => return done,
        };
        NOTED.call_once(|| eprintln!("zg: {why}; trying again for {} s", patience.as_secs()));
        let since = since.get_or_insert_with(tokio::time::Instant::now);
        if since.elapsed() >= patience {
            return Err(TransferError::Outage(why));
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}
