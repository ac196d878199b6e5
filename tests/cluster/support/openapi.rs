//! Checks responses against the OpenAPI document. Unlike a JSON Schema validator, this also refuses
//! fields that the document does not describe.

use serde_json::Value;

/// Panics unless the document describes this successful response.
pub(super) fn check_response(
    document: &Value,
    method: &str,
    path: &str,
    status: u16,
    body: &Value,
) {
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
