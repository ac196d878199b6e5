//! `zg store add`.

use clap::Args;
use client::report::Failure;
use job::store::{check_prefix, secret_name};
use serde_json::json;
use submit::url::AwsProfile;
use terminal::context::{CommandResult, Context};
use wire::secret::{NewSecret, SecretValue};

/// Add or replace the endpoint and credentials for an S3 bucket
///
/// They are read from ~/.aws and the AWS_ environment variables, in the same way as the AWS tools
/// read them. They are used only for transfers of URLs under PREFIX, and are never given to your
/// programs or to another account's workers.
#[derive(Args)]
pub struct AddCommand {
    /// s3://BUCKET or s3://BUCKET/PATH
    prefix: String,
    /// Profile in ~/.aws [default: $AWS_PROFILE, or the default profile]
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
}

impl AddCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let prefix = self.prefix.trim_end_matches('/');
        check_prefix(prefix).map_err(|error| Failure::usage(error.to_string()))?;
        let settings = AwsProfile::read(self.profile.as_deref())?.settings()?;

        context.connect()?.set_secret(NewSecret {
            name: secret_name(prefix),
            value: SecretValue(settings.to_text().into()),
            nodes: Vec::new(),
        })?;

        let output = &context.output;
        if settings.session_token.is_some() {
            output
                .note("zg: these keys are temporary. When they have expired, add the store again");
        }
        let store =
            json!({ "prefix": prefix, "endpoint": settings.endpoint, "key_id": settings.key_id });
        output.value("store", store, || {
            let endpoint = settings.endpoint.as_deref().unwrap_or("Amazon");
            match &settings.key_id {
                Some(key) => format!("added {prefix} at {endpoint}, with the key {key}"),
                None => format!("added {prefix} at {endpoint}, without keys"),
            }
        });
        Ok(0)
    }
}
