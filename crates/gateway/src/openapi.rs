//! The OpenAPI document, derived from the list of routes.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use client::ledger::argument::describe;
use ledger::{Kind, action};
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use crate::call::{BodyKind, Route, Success};
use crate::field::{
    ACCOUNT, AGREEMENT, ApiField, COUNT, FieldType, ObjectType, WORKLOAD_ID, derived,
};
use crate::ledger::{self as commands, CommandReplyJson};
use crate::problem::ProblemJson;
use crate::route;

/// Builds the OpenAPI document. `server` is the URL of the gateway as its users see it.
pub fn document(server: &str) -> Value {
    let mut schemas = Schemas::new();
    let mut paths = Map::new();
    for group in route::groups() {
        for route in group.routes {
            let methods = paths.entry(route.path).or_insert_with(|| json!({}));
            methods[route.method.as_str().to_lowercase()] = schemas.operation(route, group.tag);
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Ziggurat",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Runs arrays of programs and containers on many machines. Later versions may add fields to responses.",
        },
        "servers": [{ "url": server }],
        "security": [{ "token": [] }],
        "tags": route::groups().map(|group| json!({ "name": group.tag, "description": group.about })),
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer", "description": "From zg token add" } },
            "schemas": schemas.finish(),
        },
    })
}

/// The named schemas that operations refer to.
struct Schemas {
    /// The schemas of signed commands, and of the requests that `objects!` describes.
    written: BTreeMap<String, Value>,
    responses: SchemaGenerator,
    /// Generates the schemas of requests, in which a nullable field may also be missing.
    requests: SchemaGenerator,
}

impl Schemas {
    fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        let settings = settings.with_transform(RecursiveTransform(simplify));
        Self {
            written: BTreeMap::new(),
            responses: settings.clone().for_serialize().into_generator(),
            requests: settings.into_generator(),
        }
    }

    fn finish(mut self) -> BTreeMap<String, Value> {
        self.written.extend(self.responses.take_definitions(true));
        self.written.extend(self.requests.take_definitions(true));
        self.written
    }

    fn operation(&mut self, route: &Route, tag: &str) -> Value {
        let mut responses = json!({});
        for success in route.success.iter().chain(route.others) {
            let (status, content) = match *success {
                Success::Json(status, kind) => (status, vec![("application/json", self.of(kind))]),
                Success::Command(status, kind) => {
                    (status, vec![("application/json", self.reply(kind, route))])
                }
                Success::Content(status, types) => (
                    status,
                    types.iter().map(|kind| (*kind, content(kind))).collect(),
                ),
            };
            let response = &mut responses[status.to_string()];
            response["description"] = StatusCode::from_u16(status)
                .ok()
                .and_then(|status| status.canonical_reason())
                .into();
            for (content_type, schema) in content {
                response["content"][content_type] = json!({ "schema": schema });
            }
        }
        let problem =
            json!({ "application/json": { "schema": self.of(derived::<ProblemJson>()) } });
        responses["default"] = json!({ "description": "The request failed", "content": problem });

        let mut operation = json!({
            "operationId": route.id,
            "tags": [tag],
            "summary": route.about,
            "parameters": self.parameters(route),
            "responses": responses,
            "x-scope": route.scope.word(),
        });
        if let BodyKind::Command(kind) = route.body {
            let name = Kind::ALL
                .iter()
                .find(|(known, _)| *known == kind)
                .map_or("", |(_, name)| name);
            operation["description"] =
                format!("A signed command with the action {name}: see encode_command.").into();
        }

        let (content_type, schema) = match route.body {
            BodyKind::Empty => return operation,
            BodyKind::Json(kind) => ("application/json", self.request(kind)),
            BodyKind::Command(kind) => {
                let arguments = commands::body_arguments(kind, route)
                    .copied()
                    .collect::<Vec<_>>();
                (
                    "application/json",
                    self.named(
                        class_name(route, "Arguments"),
                        arguments_object(kind, &arguments),
                    ),
                )
            }
            BodyKind::File | BodyKind::Bytes => (
                "application/octet-stream",
                content("application/octet-stream"),
            ),
        };
        // An empty body is an empty file.
        let is_required = !matches!(route.body, BodyKind::File);
        operation["requestBody"] =
            json!({ "required": is_required, "content": { content_type: { "schema": schema } } });
        operation
    }

    fn parameters(&mut self, route: &Route) -> Vec<Value> {
        let parameter = |field: &ApiField| {
            let is_in_path = route.path_parameters().any(|name| name == field.name);
            let is_header = field.name.starts_with(char::is_uppercase);
            let place = if is_in_path {
                "path"
            } else if is_header {
                "header"
            } else {
                "query"
            };
            let schema = match field.kind {
                // An empty parameter counts as missing.
                FieldType::Pattern(pattern) if !field.is_required => {
                    json!({ "type": "string", "pattern": format!("^$|{pattern}") })
                }
                kind => self.of(kind),
            };
            json!({ "name": field.name, "in": place, "required": field.is_required, "description": field.about, "schema": schema })
        };

        let arguments = route
            .path_parameters()
            .filter(|_| matches!(route.body, BodyKind::Command(_)))
            .map(path_argument);
        arguments
            .chain(route.parameters.iter().copied())
            .collect::<Vec<_>>()
            .iter()
            .map(parameter)
            .collect()
    }

    /// Adds a named schema and returns a reference to it.
    fn named(&mut self, name: String, schema: Value) -> Value {
        let reference = json!({ "$ref": format!("#/components/schemas/{name}") });
        self.written.entry(name).or_insert(schema);
        reference
    }

    fn of(&mut self, kind: FieldType) -> Value {
        match kind {
            FieldType::Text => json!({ "type": "string" }),
            FieldType::Pattern(pattern) => json!({ "type": "string", "pattern": pattern }),
            FieldType::Word(words) => json!({ "type": "string", "enum": words }),
            FieldType::Number(min, max) => {
                let format = if i64::try_from(max).is_ok() {
                    "int64"
                } else {
                    "uint64"
                };
                json!({ "type": "integer", "format": format, "minimum": min, "maximum": max })
            }
            FieldType::Flag => json!({ "type": "boolean" }),
            FieldType::List(item) => json!({ "type": "array", "items": self.of(*item) }),
            FieldType::Map(value) => {
                json!({ "type": "object", "additionalProperties": self.of(*value) })
            }
            FieldType::Derived(schema) => schema(&mut self.responses).into(),
            FieldType::AnyObject => json!({ "type": "object", "additionalProperties": true }),
            FieldType::Either(kinds) => {
                json!({ "anyOf": kinds.iter().map(|kind| self.of(*kind)).collect::<Value>() })
            }
            FieldType::Object(object) => {
                let schema = self.object(object);
                self.named(object.name.to_owned(), schema)
            }
        }
    }

    fn object(&mut self, object: &ObjectType) -> Value {
        object_of(object.fields.iter().map(|field| {
            (
                field.name,
                self.of(field.kind),
                field.about,
                field.is_required,
            )
        }))
    }

    /// Returns the schema of a request body, in which unknown fields are refused.
    fn request(&mut self, kind: FieldType) -> Value {
        if let FieldType::Derived(schema) = kind {
            return schema(&mut self.requests).into();
        }
        let reference = self.of(kind);
        if let FieldType::Object(object) = kind {
            self.written.get_mut(object.name).expect("added above")["additionalProperties"] =
                false.into();
        }
        reference
    }

    /// Returns the schema of the reply to a signed command, with the results of its action.
    fn reply(&mut self, kind: Kind, route: &Route) -> Value {
        let results = kind.action().returns;
        if results.is_empty() {
            return self.of(derived::<CommandReplyJson>());
        }

        let mut schema = CommandReplyJson::json_schema(&mut self.responses);
        RecursiveTransform(simplify).transform(&mut schema);
        let mut schema = Value::from(schema);
        let fields = results
            .iter()
            .map(|(name, of)| (*name, argument(*of), "", true));
        schema["properties"]["result"] = self.named(class_name(route, "Result"), object_of(fields));
        self.named(class_name(route, "Reply"), schema)
    }
}

/// Converts a derived schema to the form that client generators support best.
fn simplify(schema: &mut Schema) {
    // Generated clients would send the defaults, and do not know Rust's integer formats.
    schema.remove("default");
    if schema
        .get("format")
        .and_then(Value::as_str)
        .is_some_and(|format| format.contains("int"))
    {
        schema.insert("format".into(), "int64".into());
    }
    let Some([kind, _null]) = schema
        .get("type")
        .and_then(Value::as_array)
        .map(Vec::as_slice)
    else {
        return;
    };
    let kind = kind.clone();
    let description = schema.remove("description");
    schema.insert("type".into(), kind);
    if let Some(Value::Array(words)) = schema.get_mut("enum") {
        words.retain(|word| !word.is_null());
    }
    *schema = json_schema!({ "anyOf": [schema.clone(), { "type": "null" }] });
    if let Some(description) = description {
        schema.insert("description".into(), description);
    }
}

/// Returns the schema of an object. Each field has a name, a schema and a description, and is
/// required or not.
fn object_of<'a>(fields: impl Iterator<Item = (&'a str, Value, &'a str, bool)>) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for (name, mut schema, about, is_required) in fields {
        if !about.is_empty() {
            schema["description"] = about.into();
        }
        properties.insert(name.to_owned(), schema);
        required.extend(is_required.then_some(name));
    }
    json!({ "type": "object", "required": required, "properties": properties })
}

/// Returns the schema of a body that is not JSON.
fn content(content_type: &str) -> Value {
    if content_type.contains("text") {
        json!({ "type": "string" })
    } else {
        json!({ "type": "string", "format": "binary" })
    }
}

/// Returns a name such as `RegisterAccountArguments` for the route `register_account`.
fn class_name(route: &Route, suffix: &str) -> String {
    route
        .id
        .split('_')
        .map(|word| word[..1].to_uppercase() + &word[1..])
        .collect::<String>()
        + suffix
}

/// Describes a parameter in the path of a signed command.
fn path_argument(name: &'static str) -> ApiField {
    let (kind, argument) = match name {
        "agreement" => (AGREEMENT, name),
        "gwid" => (WORKLOAD_ID, "workload_id"),
        "reservation_id" => (COUNT, name),
        "name" => (FieldType::Text, name),
        _ => (ACCOUNT, name),
    };
    ApiField {
        name,
        kind,
        about: describe(argument, &action::Type::Text),
        is_required: true,
    }
}

/// Returns the schema of the arguments of a signed command.
fn arguments_object(kind: Kind, arguments: &[action::ActionField]) -> Value {
    let mut schema = object_of(arguments.iter().map(|(name, of)| {
        // Adapt the command line's help texts, which mention files and defaults that do not apply
        // to the API.
        let about = match *name {
            "json" => "The reservation as JSON text",
            "content" => "Content of the stored file, in base64",
            _ => describe(name, of)
                .split(" [default")
                .next()
                .unwrap_or_default(),
        };
        (
            *name,
            argument(*of),
            about,
            of.default().is_none() && *name != "json",
        )
    }));
    if kind == Kind::RegisterReservation {
        let about = "The reservation as an object, instead of json";
        schema["properties"]["data_reservation"] =
            json!({ "type": "object", "additionalProperties": true, "description": about });
    }
    schema["additionalProperties"] = false.into();
    schema
}

fn argument(kind: action::Type) -> Value {
    use action::Type;
    match kind {
        Type::U16 | Type::U32 => json!({ "type": "integer", "format": "int64" }),
        // Many JSON parsers lose precision above 2^53, so larger numbers are strings.
        Type::U64 | Type::Money => {
            json!({ "anyOf": [{ "type": "integer", "format": "int64" }, { "type": "string" }] })
        }
        Type::Flag => json!({ "type": "boolean" }),
        Type::Word(words) => json!({ "type": "string", "enum": words }),
        Type::Roles => {
            json!({ "type": "array", "items": { "type": "string", "enum": action::ROLES } })
        }
        Type::List(item) => json!({ "type": "array", "items": argument(*item) }),
        Type::Pairs => json!({ "type": "object", "additionalProperties": { "type": "string" } }),
        Type::Optional(inner) | Type::Or(inner, _) => argument(*inner),
        Type::Name
        | Type::Asset
        | Type::Rate
        | Type::SizeRate
        | Type::Text
        | Type::Bytes
        | Type::Uuid
        | Type::Key
        | Type::Hash
        | Type::Signature
        | Type::Address => json!({ "type": "string" }),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_operation_has_a_unique_id_a_response_and_described_parameters() {
        let document = document("/");
        let mut ids = BTreeSet::new();
        for route in route::all() {
            assert!(ids.insert(route.id), "{} is there twice", route.id);
            // This route is always refused.
            assert!(
                route.success.is_some() || route.id == "pay_protocol",
                "{}",
                route.id
            );

            let operation = &document["paths"][route.path][route.method.as_str().to_lowercase()];
            let parameters = operation["parameters"].as_array().expect("a list");
            assert!(
                parameters
                    .iter()
                    .all(|parameter| parameter["description"] != ""),
                "{}",
                route.id
            );

            let in_path = parameters
                .iter()
                .filter(|parameter| parameter["in"] == "path" && parameter["required"] == true);
            let in_path: Vec<&str> = in_path
                .filter_map(|parameter| parameter["name"].as_str())
                .collect();
            assert_eq!(
                in_path,
                route.path_parameters().collect::<Vec<_>>(),
                "{}",
                route.id
            );
        }
    }
}
