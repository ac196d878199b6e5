//! Requests as JSON objects: reading, printing and merging them.

use serde_json::{Map, Value};

use super::JobRequest;
use super::table::take_short_forms;
use crate::ClientError;

impl JobRequest {
    /// Reads a request. A field that is null counts as missing.
    pub fn from_json(mut object: Map<String, Value>) -> Result<Self, ClientError> {
        object.retain(|_, value| !value.is_null());
        let short_forms = take_short_forms(&mut object)?;

        let known = Self::default().fields();
        if let Some(field) = object.keys().find(|field| !known.contains_key(*field)) {
            return Err(ClientError::UnknownField {
                field: field.clone(),
            });
        }
        if object.get("idempotency_key").is_some_and(|key| key == "") {
            return Err(ClientError::field(
                "idempotency_key",
                "it is empty; omit it to submit without a key",
            ));
        }

        let mut request: Self = serde_path_to_error::deserialize(Value::Object(object))
            .map_err(|error| ClientError::field(&error.path().to_string(), error.inner()))?;
        request.table.0.extend(short_forms);
        Ok(request)
    }

    /// The options that are set.
    pub fn to_json(&self) -> Map<String, Value> {
        let mut fields = self.fields();
        fields.retain(|_, value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(pairs) => !pairs.is_empty(),
            Value::Bool(true) | Value::Number(_) | Value::String(_) => true,
        });
        fields
    }

    fn fields(&self) -> Map<String, Value> {
        match serde_json::to_value(self) {
            Ok(Value::Object(fields)) => fields,
            other => unreachable!("a request is an object: {other:?}"),
        }
    }

    /// Adds the options of `base` that this request does not set. The values of repeatable options
    /// are concatenated.
    pub fn over(&self, base: &Self) -> Result<Self, ClientError> {
        let mut base = base.clone();
        base.table
            .0
            .retain(|source| !self.table.0.iter().any(|own| own.collides_with(source)));

        // These options are alternative ways to set the same thing, so setting either one overrides
        // both in `base`.
        if !self.command.is_empty() || self.shell.is_some() {
            base.command.clear();
            base.shell = None;
        }
        for own in &self.env {
            base.env.retain(|variable| variable.name != own.name);
        }

        let mut merged = base.to_json();
        for (name, own) in self.to_json() {
            let is_repeatable = name != "command";
            match (merged.get_mut(&name), own) {
                (Some(Value::Array(items)), Value::Array(own)) if is_repeatable => {
                    items.extend(own)
                }
                (Some(Value::Object(pairs)), Value::Object(own)) => pairs.extend(own),
                (_, own) => drop(merged.insert(name, own)),
            }
        }
        Self::from_json(merged)
    }
}
