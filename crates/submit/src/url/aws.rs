//! Finds the endpoint and credentials that the AWS tools would use on this machine.
//!
//! The AWS configuration files nest settings by indentation, which INI parsers do not support.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use client::report::Failure;
use job::store::StoreSettings;

/// The settings of a file by section and name. A nested name is `OUTER.INNER`.
type Sections = BTreeMap<String, BTreeMap<String, String>>;

/// Settings with which the AWS tools get temporary keys themselves.
const TEMPORARY: [&str; 4] = [
    "role_arn",
    "sso_session",
    "sso_start_url",
    "credential_process",
];

/// The settings of a profile, and the settings that it refers to.
pub struct AwsProfile {
    name: String,
    /// True if a profile was requested explicitly, so that credentials in environment variables are
    /// ignored.
    is_chosen: bool,
    values: BTreeMap<String, String>,
}

impl AwsProfile {
    /// Reads the named profile. The default is `$AWS_PROFILE`, or else the default profile.
    pub fn read(name: Option<&str>) -> Result<Self, Failure> {
        let config = read_file("AWS_CONFIG_FILE", "config")?;
        let credentials = read_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;

        let is_chosen = name.is_some();
        let name = name.map(str::to_owned).or_else(|| variable("AWS_PROFILE"));
        let name = name.unwrap_or_else(|| "default".into());
        let sections = [
            config.get(&name).filter(|_| name == "default"),
            config.get(&format!("profile {name}")),
            credentials.get(&name),
        ];
        if name != "default" && sections.iter().all(Option::is_none) {
            return Err(Failure::usage(format!("~/.aws has no profile '{name}'")));
        }

        let mut values = BTreeMap::new();
        values.extend(sections.into_iter().flatten().flat_map(BTreeMap::clone));
        let services = values.get("services");
        let services = services.and_then(|it| config.get(&format!("services {it}")));
        values.extend(services.cloned().unwrap_or_default());
        Ok(Self {
            name,
            is_chosen,
            values,
        })
    }

    /// Returns `None` for Amazon's default endpoint.
    pub fn endpoint(&self) -> Option<String> {
        let of_file = || {
            self.value("s3.endpoint_url")
                .or_else(|| self.value("endpoint_url"))
        };
        StoreSettings::from_variables(variable)
            .endpoint
            .or_else(of_file)
    }

    pub fn settings(&self) -> Result<StoreSettings, Failure> {
        let mut settings = StoreSettings::from_variables(variable);
        settings.endpoint = self.endpoint();
        settings.region = settings.region.or_else(|| self.value("region"));

        if self.is_chosen || settings.key_id.is_none() {
            if let Some(setting) = TEMPORARY.iter().find(|it| self.value(it).is_some()) {
                let name = &self.name;
                let message = format!("the profile '{name}' gets temporary keys through {setting}");
                return Err(Failure::usage(message).hint(format!(
                    "Export them, and add the store without --profile: \
                     eval \"$(aws configure export-credentials --profile {name} --format env)\""
                )));
            }
            settings.key_id = self.value("aws_access_key_id");
            settings.secret_key = self.value("aws_secret_access_key");
            settings.session_token = self.value("aws_session_token");
        }

        if settings.key_id.is_some() != settings.secret_key.is_some() {
            return Err(Failure::usage("only one of the two AWS keys is set")
                .hint("Set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither"));
        }
        if settings.has_control_character() {
            return Err(Failure::usage(
                "an AWS setting contains a control character",
            ));
        }
        Ok(settings)
    }

    fn value(&self, name: &str) -> Option<String> {
        self.values.get(name).filter(|it| !it.is_empty()).cloned()
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads the file that an environment variable names, or else the file in `~/.aws`. A missing file
/// is treated as empty.
fn read_file(variable_name: &str, name: &str) -> Result<Sections, Failure> {
    let standard = || Some(std::env::home_dir()?.join(".aws").join(name));
    let path = variable(variable_name).map(PathBuf::from).or_else(standard);

    match path.filter(|path| path.exists()) {
        Some(path) => Ok(parse(&crate::local::text(Path::new(&path))?)),
        None => Ok(Sections::new()),
    }
}

fn parse(text: &str) -> Sections {
    let mut sections = Sections::new();
    let mut section = String::new();
    let mut outer = None;

    for line in text
        .lines()
        .filter(|it| !it.trim_start().starts_with(['#', ';']))
    {
        if let Some((name, _)) = line
            .trim()
            .strip_prefix('[')
            .and_then(|it| it.split_once(']'))
        {
            section = Vec::from_iter(name.split_whitespace()).join(" ");
            outer = None;
            continue;
        }
        let Some((name, value)) = line.split_once('=') else {
            continue;
        };

        let name = name.trim().to_lowercase();
        let name = match &outer {
            Some(outer) if line.starts_with([' ', '\t']) => format!("{outer}.{name}"),
            Some(_) | None => {
                outer = value.trim().is_empty().then(|| name.clone());
                name
            }
        };
        sections
            .entry(section.clone())
            .or_default()
            .insert(name, value.trim().into());
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indented_settings_belong_to_the_empty_one_above() {
        let text = "[profile  lab] # ours\ns3 =\n  endpoint_url = http://a\n; b = 1\nRegion=x\n  key = a=b\n";
        let expected = [
            ("key", "a=b"),
            ("region", "x"),
            ("s3", ""),
            ("s3.endpoint_url", "http://a"),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(
            parse(text),
            [("profile lab".to_owned(), expected.into())].into()
        );
    }
}
