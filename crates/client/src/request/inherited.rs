//! What a request has taken from the shell that submitted it.
//!
//! A listing has only the names of the inherited environment variables, and names the job that has
//! their values. So it reveals no value, and still submits the same job.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::file_systems::ComputerName;
use wire::job::{Inherited, JobSpec, Variables};
use wire::{ErrorCode, JobId};

use super::{JobRequest, Text, Umask, Variable};
use crate::{ClientError, Connection};

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(default, deny_unknown_fields)]
#[schemars(inline)]
pub struct InheritedRequest {
    /// Names of the environment variables whose values came from the shell
    pub env: BTreeSet<Text>,
    /// Job that has the values of those variables, unless `env` of the request sets them
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values_of: Option<String>,
    /// The default for `umask`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub umask: Option<Umask>,
    /// The default for `stack_limit`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack_limit: Option<u64>,
    /// The only computer that may run the job, because of variables that look secret
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only_on: Option<OnlyOn>,
}

#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct OnlyOn {
    pub host_name: String,
    pub machine_id: Option<String>,
    /// Names of the variables that the user has not allowed to leave that computer
    pub because_of: BTreeSet<String>,
}

impl InheritedRequest {
    /// Returns `None` if the job has inherited nothing.
    pub(super) fn of(spec: &JobSpec) -> Option<Self> {
        let Inherited {
            names,
            umask,
            stack_limit,
            unsettled,
        } = spec.command.inherited.clone();
        let computer = spec.requirements.computer.clone();

        let request = Self {
            env: names.into_iter().map(Text).collect(),
            values_of: None,
            umask: umask.map(Umask),
            stack_limit,
            only_on: computer.map(|computer| OnlyOn {
                host_name: computer.host_name,
                machine_id: computer.machine_id,
                because_of: unsettled,
            }),
        };
        (request != Self::default()).then_some(request)
    }

    /// Returns the record for a job with these variables, and `Requirements::computer`.
    pub(super) fn into_spec(self, variables: &Variables) -> (Inherited, Option<ComputerName>) {
        let names = self.env.into_iter().map(|name| name.0);
        let mut inherited = Inherited {
            names: names.filter(|name| variables.contains_key(name)).collect(),
            umask: self.umask.map(|umask| umask.0),
            stack_limit: self.stack_limit,
            unsettled: BTreeSet::new(),
        };

        let Some(only_on) = self.only_on else {
            return (inherited, None);
        };
        inherited.unsettled = only_on.because_of;
        let computer = ComputerName {
            host_name: only_on.host_name,
            machine_id: only_on.machine_id,
        };
        (inherited, Some(computer))
    }
}

impl JobRequest {
    /// Replaces the inherited values by a reference to `job`, whose request this is.
    pub(super) fn hide_inherited(&mut self, job: String) {
        if let Some(inherited) = &mut self.inherited
            && !inherited.env.is_empty()
        {
            self.env
                .retain(|variable| !inherited.env.contains(&variable.name));
            inherited.values_of = Some(job);
        }
    }
}

impl Connection {
    /// Reverses `JobRequest::hide_inherited`. The values go only to a job of the same account.
    pub(super) fn fetch_inherited(
        &mut self,
        request: &mut JobRequest,
        rerun_of: Option<JobId>,
    ) -> Result<(), ClientError> {
        let Some(inherited) = &mut request.inherited else {
            return Ok(());
        };
        let Some(word) = inherited.values_of.take() else {
            return Ok(());
        };

        let source = self.job(&word).and_then(|job| {
            if rerun_of != Some(job.job) && job.owner != self.own_account()? {
                return Err(ClientError::Refused {
                    code: ErrorCode::NotAllowed,
                    detail: format!("{} owns job {}", job.owner, job.number),
                });
            }
            self.definition(&job)
        });
        let draft = match source {
            Err(ClientError::Refused { code, detail }) => {
                let detail = format!(
                    "{detail}, which has the inherited variables. Remove `inherited`, and set them in `env`"
                );
                return Err(ClientError::Refused { code, detail });
            }
            draft => draft?,
        };

        for variable in &request.env {
            inherited.env.remove(&variable.name);
        }
        let table = request.table.to_table()?;
        let names = job::TemplateNames {
            columns: table.columns(),
            replace: None,
        };
        for (name, value) in draft.spec.command.environment {
            if inherited.env.contains(&Text(name.clone())) {
                let value = Some(Text(names.escape(&value)));
                request.env.push(Variable {
                    name: Text(name),
                    value,
                });
            }
        }
        Ok(())
    }
}
