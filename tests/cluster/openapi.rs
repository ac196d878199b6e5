//! Checks responses against the OpenAPI document. Unlike a JSON Schema validator, this also refuses fields that the
//! document does not describe.

use std::sync::OnceLock;

use serde_json::Value;

use crate::dev::Dev;
use crate::gateway::Http;

pub static DOCUMENT: OnceLock<Value> = OnceLock::new();

/// Panics unless the document describes this successful response.
pub fn check_response(document: &Value, method: &str, path: &str, status: u16, body: &Value) {
    let segments: Vec<&str> = path.split('?').next().unwrap_or(path).split('/').collect();
    let is_match = |template: &&String| {
        template.split('/').count() == segments.len()
            && template
                .split('/')
                .zip(&segments)
                .all(|(known, segment)| known == *segment || known.starts_with('{'))
    };
    let templates = document["paths"]
        .as_object()
        .expect("it has paths")
        .keys()
        .filter(is_match);
    let Some(template) = templates.min_by_key(|template| template.matches('{').count()) else {
        return;
    };
    let response =
        &document["paths"][template][method.to_lowercase()]["responses"][status.to_string()];
    if let Err(why) = check(
        document,
        &response["content"]["application/json"]["schema"],
        body,
    ) {
        panic!("{method} {template} responded with {status}, but not as documented: {why}\n{body}");
    }
}

fn check(document: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    if let Some(reference) = schema["$ref"].as_str() {
        return check(
            document,
            document.pointer(&reference[1..]).expect("a known schema"),
            value,
        );
    }
    if let Some(choices) = schema["anyOf"].as_array() {
        let errors: Vec<String> = choices
            .iter()
            .filter_map(|choice| check(document, choice, value).err())
            .collect();
        return if errors.len() < choices.len() {
            Ok(())
        } else {
            Err(errors.join("; "))
        };
    }
    match (schema["type"].as_str().unwrap_or_default(), value) {
        ("null", Value::Null) | ("boolean", Value::Bool(_)) | ("number", Value::Number(_)) => {
            Ok(())
        }
        ("integer", Value::Number(number)) if number.is_i64() => Ok(()),
        ("string", Value::String(_))
            if schema["enum"]
                .as_array()
                .is_none_or(|words| words.contains(value)) =>
        {
            Ok(())
        }
        ("array", Value::Array(items)) => items
            .iter()
            .try_for_each(|item| check(document, &schema["items"], item)),
        ("object", Value::Object(fields)) => {
            let mut required = schema["required"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str);
            if let Some(name) = required.find(|name| !fields.contains_key(*name)) {
                return Err(format!("{name} is missing"));
            }
            fields.iter().try_for_each(|(name, field)| {
                match schema["properties"]
                    .get(name)
                    .unwrap_or(&schema["additionalProperties"])
                {
                    Value::Bool(true) => Ok(()),
                    Value::Bool(false) | Value::Null => Err(format!("{name} is not described")),
                    schema => {
                        check(document, schema, field).map_err(|why| format!("{name}: {why}"))
                    }
                }
            })
        }
        _ => Err(format!("{value} is not {schema}")),
    }
}

/// Reads all lists, and the lists of each account. Run it after other cases, so that the lists are not empty.
pub fn all_lists_match_the_openapi_document(dev: &Dev) {
    let http = Http::of(dev);
    let accounts = http.get("/api/v1/accounts").json();
    let accounts: Vec<&str> = accounts
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|row| row["account"].as_str())
        .collect();
    let document = http.get("/openapi.json").json();
    for (path, methods) in document["paths"].as_object().expect("it has paths") {
        let Some(parameters) = methods["get"]["parameters"].as_array() else {
            continue;
        };
        let required = parameters
            .iter()
            .filter(|parameter| parameter["required"] == true);
        match required
            .filter_map(|parameter| parameter["name"].as_str())
            .collect::<Vec<_>>()[..]
        {
            [] => assert_eq!(http.get(path).status, 200, "{path}"),
            ["account"] => accounts
                .iter()
                .for_each(|account| drop(http.get(&path.replace("{account}", account)))),
            _ => {}
        }
    }
    http.get("/api/v1/tokens/zgtoken/ZIG");
}

pub fn every_option_of_a_job_is_a_field_of_its_request(dev: &Dev) {
    // These options have no field of the same name: `agreement` needs a signed command, `put` is a second job, and
    // the others only concern the client's own machine.
    let others = "agreement each_line each_file each_row software no_input env_all resume dry_run store_only file wait follow get \
                  put merge force label keep_order ignore_failures cluster json quiet color help";
    let document = Http::of(dev).get("/openapi.json").json();
    let help = dev.zg(&["submit", "--help"]).text();
    let options = help
        .lines()
        .filter(|line| line.starts_with("  -") || line.starts_with("      --"))
        .filter_map(|line| line.split_once("--"));
    let options: Vec<String> = options
        .filter_map(|(_, rest)| Some(rest.split([' ', '[']).next()?.replace('-', "_")))
        .collect();
    let fields = &document["components"]["schemas"]["JobRequest"]["properties"];
    let is_missing = |option: &&String| {
        fields.get(option).is_none() && !others.split(' ').any(|other| other == *option)
    };
    assert!(options.contains(&"image".to_owned()), "{help}");
    assert_eq!(
        options.iter().filter(is_missing).collect::<Vec<_>>(),
        [""; 0]
    );
}
