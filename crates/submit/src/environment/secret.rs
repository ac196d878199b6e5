//! Recognizes the environment variables that look secret.
//!
//! This only selects the names about which the user is asked. A wrong guess costs one question, or
//! sends a value that the masters encrypt anyway.

/// A name looks secret if one of its words ends in one of these, without digits and a plural `S`.
#[rustfmt::skip]
const ENDINGS: [&str; 11] = [
    "TOKEN", "SECRET", "PASS", "PASSWD", "PASSWORD", "PASSWORT", "PASSPHRASE", "APIKEY", "ACCESSKEY",
    "CREDENTIAL", "WEBHOOK",
];
/// A name also looks secret if one of its words is one of these.
#[rustfmt::skip]
const WORDS: [&str; 11] = [
    "KEY", "PW", "PWD", "AUTH", "PAT", "COOKIE", "DSN", "SESSION", "CRED", "BEARER", "JWT",
];
/// The prefixes of well-known kinds of tokens and keys.
#[rustfmt::skip]
const TOKEN_PREFIXES: [&str; 14] = [
    "ghp_", "gho_", "ghs_", "github_pat_", "glpat-", "hf_", "sk-", "sk_live_", "xoxb-", "AKIA", "AIza",
    "pypi-", "eyJ", "-----BEGIN",
];
/// Minimum length of a value that can be one of the tokens in `TOKEN_PREFIXES`.
const TOKEN_LENGTH_MIN: usize = 20;
/// Parts of connection strings, signed URLs and headers, in lower case.
#[rustfmt::skip]
const IN_VALUES: [&str; 10] = [
    "password=", "pwd=", "secret=", "token=", "signature=", "sig=", "accountkey=", "apikey=",
    "api_key=", "authorization:",
];

pub(super) fn looks_secret(name: &str, value: &str) -> bool {
    let name = name.to_uppercase();
    // A password may be a number, but a flag or a small count is not a secret.
    let is_password = name
        .rsplit('_')
        .next()
        .is_some_and(|last| last.contains("PASS"));
    let is_number = value.len() < 8 && value.parse::<f64>().is_ok() && !is_password;
    let is_switch = ["", "true", "false", "yes", "no"].contains(&&*value.to_lowercase());
    let is_setting = is_number || is_switch || name.starts_with("GIT_CONFIG_KEY_");
    let is_named = name.split('_').any(is_secret_word) && !is_setting;

    let is_token = value.len() >= TOKEN_LENGTH_MIN
        && TOKEN_PREFIXES.iter().any(|start| value.starts_with(start));
    is_named || is_token || has_password(value)
}

fn is_secret_word(word: &str) -> bool {
    let word = word.trim_end_matches(|last: char| last.is_ascii_digit());
    let singular = word.strip_suffix('S').unwrap_or(word);
    WORDS.contains(&singular)
        || ENDINGS
            .iter()
            .any(|end| word.ends_with(end) || singular.ends_with(end))
}

/// True if a text has a URL with a password, or one of `IN_VALUES`.
fn has_password(value: &str) -> bool {
    let has_in_url = value.split("://").skip(1).any(|rest| {
        let host = rest.split(['/', ' ']).next().unwrap_or_default();
        host.rsplit_once('@')
            .is_some_and(|(user, _)| user.contains(':') || user.len() >= TOKEN_LENGTH_MIN)
    });
    let value = value.to_lowercase();
    has_in_url || IN_VALUES.iter().any(|part| value.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_look_secret_and_settings_do_not() {
        let looks = |line: &str| {
            let (name, value) = line.split_once('=').unwrap();
            looks_secret(name, value)
        };

        for line in [
            "HF_TOKEN=abc",
            "AWS_SECRET_ACCESS_KEY=abc",
            "PGPASSWORD=1234",
            "SSHPASS=abc",
            "BW_SESSION=abc",
            "API_KEYS=a,b",
            "HF_TOKEN2=abc",
            "DB_PASSWORT=abc",
            "ODBC=Server=db;Uid=ann;Pwd=abc",
            "DATA=https://host/a?X-Amz-Signature=abc",
            "wandb_api_key=abc",
            "DATABASE_URL=postgres://ann:abc@host/db",
            "MINE=ghp_0123456789012345678901234567890",
        ] {
            assert!(looks(line), "{line}");
        }
        for line in [
            "MAX_TOKENS=100",
            "LR=0.5",
            "PASS_THRESHOLD=0.5",
            "TOKENIZERS_PARALLELISM=false",
            "PAD_TOKEN=0",
            "KEYBOARD=us",
            "ORIGIN=ssh://git@host/a",
            "MODEL=sk-learn",
        ] {
            assert!(!looks(line), "{line}");
        }
    }
}
