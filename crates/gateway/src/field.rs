//! The types of parameters and bodies, for the OpenAPI document, and typed access to the fields of
//! a request.
//!
//! Responses are Rust types, which derive their schemas. Some requests are described by `objects!`
//! instead, because the ledger's rules prescribe an error code for each invalid field.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value};

use crate::problem::Problem;

/// The type of a JSON value, or of a parameter.
#[derive(Clone, Copy, Debug)]
pub enum FieldType {
    Text,
    /// A string that matches a regular expression.
    Pattern(&'static str),
    /// One of the listed strings.
    Word(&'static [&'static str]),
    /// An integer from a minimum to a maximum.
    Number(i64, u64),
    Flag,
    List(&'static FieldType),
    /// An object with any names, and values of this type.
    Map(&'static FieldType),
    Object(&'static ObjectType),
    /// A Rust type, which derives its schema: see `derived`.
    Derived(fn(&mut SchemaGenerator) -> Schema),
    /// An object with any fields.
    AnyObject,
    /// A value of one of these types.
    Either(&'static [FieldType]),
}

pub const fn derived<T: JsonSchema>() -> FieldType {
    FieldType::Derived(SchemaGenerator::subschema_for::<T>)
}

/// An object with known fields. Generated clients have a class with its name.
#[derive(Debug)]
pub struct ObjectType {
    pub name: &'static str,
    pub fields: &'static [ApiField],
}

/// A field of an object, or a parameter in a path, a query or a header.
#[derive(Clone, Copy, Debug)]
pub struct ApiField {
    pub name: &'static str,
    pub kind: FieldType,
    pub about: &'static str,
    pub is_required: bool,
}

pub const fn optional(name: &'static str, kind: FieldType, about: &'static str) -> ApiField {
    ApiField {
        name,
        kind,
        about,
        is_required: false,
    }
}

pub const fn required(name: &'static str, kind: FieldType, about: &'static str) -> ApiField {
    ApiField {
        name,
        kind,
        about,
        is_required: true,
    }
}

/// Defines request bodies. Each field is `"name": type, "description";` with a `?` after the name if
/// it may be missing.
macro_rules! objects {
    ($($constant:ident $name:literal { $($field:literal $(? $($unused:literal)?)?: $kind:expr, $about:literal;)* })*) => {
        $(const $constant: $crate::field::FieldType = $crate::field::FieldType::Object(&$crate::field::ObjectType {
            name: $name,
            fields: &[$($crate::field::ApiField {
                name: $field,
                kind: $kind,
                about: $about,
                is_required: true $(&& false $($unused)?)?,
            }),*],
        });)*
    };
}

pub(crate) use objects;

pub const TEXTS: FieldType = FieldType::List(&FieldType::Text);
pub const PAIRS: FieldType = FieldType::Map(&FieldType::Text);
/// The name of an account. The thirteenth character has fewer possible values than the others.
pub const ACCOUNT: FieldType =
    FieldType::Pattern("^([a-z1-5.]{0,11}[a-z1-5]|[a-z1-5.]{12}[a-j1-5])$");
/// A public key or a hash.
pub const KEY: FieldType = FieldType::Pattern("^[0-9a-f]{64}$");
pub const SIGNATURE: FieldType = FieldType::Pattern("^[0-9a-f]{128}$");
pub const AGREEMENT: FieldType = FieldType::Pattern("^0x[0-9a-f]{40}$");
pub const WORKLOAD_ID: FieldType = FieldType::Pattern("^[1-9][0-9]{0,8}-[1-9][0-9]{0,8}$");
pub const COUNT: FieldType = FieldType::Number(0, u32::MAX as u64);
pub const NUMBER: FieldType = FieldType::Number(0, u64::MAX);
pub const UUID: FieldType = FieldType::Pattern("^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$");

/// The maximum number of rows in a page of a list.
pub const LIMIT_MAX: u32 = 1000;

/// The fields of a request's JSON body. A field that is null counts as missing.
#[derive(Clone, Default, Debug)]
pub struct JsonBody(pub Map<String, Value>);

impl JsonBody {
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    /// Reads a field; `expected` describes its type in the error message.
    pub fn read<T>(
        &self,
        name: &str,
        expected: &str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let wrong =
            |value: &Value| Problem::field(name, format!("expected {expected}, not {value}"));
        self.get(name)
            .map(|value| read(value).ok_or_else(|| wrong(value)))
            .transpose()
    }

    pub fn text(&self, name: &str) -> Result<Option<String>, Problem> {
        self.read(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    pub fn required_text(&self, name: &str) -> Result<String, Problem> {
        self.text(name)?.ok_or_else(|| missing(name))
    }

    pub fn texts(&self, name: &str) -> Result<Option<Vec<String>>, Problem> {
        let item = |value: &Value| value.as_str().map(str::to_owned);
        self.read(name, "a list of strings", |value| {
            value.as_array()?.iter().map(item).collect()
        })
    }

    pub fn pairs(&self, name: &str) -> Result<Vec<(String, String)>, Problem> {
        let pair =
            |(name, value): (&String, &Value)| Some((name.clone(), value.as_str()?.to_owned()));
        let read = |value: &Value| value.as_object()?.iter().map(pair).collect();
        Ok(self
            .read(name, "an object with strings as values", read)?
            .unwrap_or_default())
    }
}

pub fn missing(name: &str) -> Problem {
    Problem::field(name, "missing")
}

/// Parameters of lists.
pub const LIMIT: ApiField = optional(
    "limit",
    FieldType::Number(1, LIMIT_MAX as u64),
    "Maximum number of rows",
);
pub const AFTER: ApiField = after(NUMBER);
pub const LAST: ApiField = optional("last", FieldType::Flag, "List the newest first");

/// Returns the `after` parameter of a list: the key of the last row of the previous page.
pub const fn after(kind: FieldType) -> ApiField {
    optional(
        "after",
        kind,
        "Continue after this row. The Link header of the previous page has the value",
    )
}
