//! Conversion between JSON and the packed encoding, using the names and types in the table of
//! actions (ledger-rules.md, "Encoding").

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

pub use crate::command::sign;
pub use crate::crypto::{public_key, signature};
pub use crate::json::repeated_name;
pub use crate::kind::{ActionField, ROLES, Type};
pub use crate::text;

use crate::arguments::{self, ArgumentReader};
use crate::packed::{halves_of, pack};
use crate::reply::{ensure, reject, require};
use crate::text::from_hex;
use crate::{Kind, Rejection, Result};

const SIZE_UNIT: &str = "/gib-hour";

/// Formats a price per GiB-hour that is given in smallest units.
pub(crate) fn size_rate_text(units: u64) -> String {
    format!("{}{SIZE_UNIT}", crate::Asset::money(units))
}

/// Packs the arguments of an action.
///
/// A reservation can be given as the object `data_reservation`. Its canonical text then becomes the
/// argument `json`.
pub fn encode(kind: Kind, arguments: &Map<String, Value>) -> Result<Vec<u8>> {
    let mut arguments = arguments.clone();
    if kind == Kind::RegisterReservation
        && let Some(data) = arguments.remove("data_reservation")
    {
        let json = arguments
            .entry("json")
            .or_insert(canonical_json(&data.to_string())?.into());
        let is_same = json
            .as_str()
            .and_then(|json| serde_json::from_str(json).ok())
            == Some(data);
        ensure!(is_same, "json_mismatch", "json and data_reservation differ");
    }

    let fields = kind.action().arguments;
    if let Some(unknown) = arguments
        .keys()
        .find(|name| fields.iter().all(|(known, _)| known != name))
    {
        reject!("field_unknown", "unknown argument '{unknown}'");
    }

    let mut body = Vec::new();
    let mut needed = 0;
    for (place, (name, of)) in fields.iter().enumerate() {
        let value = arguments.remove(*name).or_else(|| of.default());
        let value = require!(value, "field_invalid", "'{name}' is missing");
        let named = |why: Rejection| Rejection {
            message: format!("{name}: {}", why.message),
            ..why
        };
        body.extend(pack_json(&value, of).map_err(named)?);
        if place < kind.first_arguments() || Some(value) != of.default() {
            needed = body.len();
        }
    }

    body.truncate(needed);
    Ok(body)
}

fn pack_json(value: &Value, of: &Type) -> Result<Vec<u8>> {
    Ok(match of {
        Type::U16 => pack(&number::<u16>(value)?),
        Type::U32 => pack(&number::<u32>(value)?),
        Type::U64 => pack(&number::<u64>(value)?),
        Type::Flag => pack(
            &value
                .as_bool()
                .ok_or_else(|| invalid(value, "field_invalid", "true or false"))?,
        ),
        Type::Name => pack(&text_of(value)?.parse::<crate::Name>()?),
        Type::Asset => pack(&text_of(value)?.parse::<crate::Asset>()?),
        Type::Rate => pack(&text_of(value)?.parse::<crate::Rate>()?),
        Type::SizeRate => pack(&size_rate(value)?),
        Type::Money if value.is_number() => pack(&number::<u64>(value)?),
        Type::Money => pack(&crate::Asset::money_units(text_of(value)?)?),
        Type::Text if text_of(value)?.contains('\0') => {
            return Err(invalid(value, "text_invalid", "a string without NUL"));
        }
        Type::Text => pack(&text_of(value)?),
        Type::Bytes => pack(
            &text::from_base64(text_of(value)?)
                .ok_or_else(|| invalid(value, "field_invalid", "base64"))?,
        ),
        Type::Uuid => pack(&halves_of(
            text::from_uuid(text_of(value)?)
                .ok_or_else(|| invalid(value, "field_invalid", "a uuid"))?,
        )),
        Type::Key => pack(
            &from_hex::<32>(text_of(value)?)
                .ok_or_else(|| invalid(value, "pubkey_invalid", "a public key in hex"))?,
        ),
        Type::Hash => pack(
            &from_hex::<32>(text_of(value)?)
                .ok_or_else(|| invalid(value, "field_invalid", "a SHA-256 hash in hex"))?,
        ),
        Type::Signature => pack(
            &from_hex::<64>(text_of(value)?)
                .ok_or_else(|| invalid(value, "signature_malformed", "a signature in hex"))?,
        ),
        Type::Address => {
            let expected = "an address: 0x and 40 hex digits";
            pack(
                &text::from_address(text_of(value)?)
                    .ok_or_else(|| invalid(value, "field_invalid", expected))?,
            )
        }
        Type::Word(words) => vec![word_index(value, words)?],
        Type::Roles => pack(&roles(value)?),
        Type::Optional(_) if value.is_null() => vec![0],
        Type::Optional(of) => [vec![1], pack_json(value, of)?].concat(),
        Type::List(of) => pack_list(value, of)?,
        Type::Or(of, _) => pack_json(value, of)?,
        Type::Pairs => pack_pairs(value)?,
    })
}

fn invalid(value: &Value, code: &'static str, expected: &str) -> Rejection {
    Rejection::new(code, format!("{value} is not {expected}"))
}

fn text_of(value: &Value) -> Result<&str> {
    value
        .as_str()
        .ok_or_else(|| invalid(value, "field_invalid", "a string"))
}

/// Reads a price per GiB-hour, in smallest units.
fn size_rate(value: &Value) -> Result<u64> {
    let hourly = text_of(value)?
        .strip_suffix(SIZE_UNIT)
        .filter(|amount| amount.contains(' '));
    let Some(hourly) = hourly else {
        let expected = format!("a rate such as '0.1 ZIG{SIZE_UNIT}'");
        return Err(invalid(value, "rate_invalid", &expected));
    };
    crate::Asset::money_units(hourly)
}

fn word_index(value: &Value, words: &[&str]) -> Result<u8> {
    let text = value.as_str().unwrap_or_default();
    let Some(index) = words.iter().position(|it| it.eq_ignore_ascii_case(text)) else {
        let expected = format!("one of {}", words.join(", "));
        return Err(invalid(value, "field_invalid", &expected));
    };
    Ok(index as u8)
}

fn pack_list(value: &Value, of: &Type) -> Result<Vec<u8>> {
    let items = value
        .as_array()
        .ok_or_else(|| invalid(value, "field_invalid", "a list"))?;

    let mut packed = pack(&(items.len() as u32));
    for item in items {
        packed.extend(pack_json(item, of)?);
    }
    Ok(packed)
}

fn pack_pairs(value: &Value) -> Result<Vec<u8>> {
    let pairs = value
        .as_object()
        .ok_or_else(|| invalid(value, "field_invalid", "an object of strings"))?;

    let mut packed = pack(&(pairs.len() as u32));
    for (name, text) in pairs {
        packed.extend(pack(name));
        packed.extend(pack_json(text, &Type::Text)?);
    }
    Ok(packed)
}

/// Reads a number, or a string of digits: many JSON parsers lose precision above 2^53.
fn number<T: TryFrom<u64>>(value: &Value) -> Result<T> {
    let digits = value
        .as_str()
        .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    let number = digits.map_or_else(|| value.as_u64(), |digits| digits.parse().ok());
    let number = number.and_then(|number| T::try_from(number).ok());
    let bits = 8 * size_of::<T>();
    Ok(require!(
        number,
        "field_invalid",
        "{value} is not a whole number from 0 to 2^{bits} - 1"
    ))
}

fn roles(value: &Value) -> Result<u16> {
    let Some(words) = value.as_array() else {
        return number(value);
    };
    words.iter().try_fold(0, |bits, word| {
        let index = ROLES.iter().position(|known| word == known);
        Ok(bits
            | 1 << require!(
                index,
                "roles_invalid",
                "{word} is not one of {}",
                ROLES.join(", ")
            ))
    })
}

/// The names of the roles in the bit set `roles`.
pub(crate) fn role_names(roles: u16) -> Vec<&'static str> {
    let has = |(index, _): &(usize, &str)| roles >> index & 1 == 1;
    ROLES
        .into_iter()
        .enumerate()
        .filter(has)
        .map(|(_, word)| word)
        .collect()
}

/// The canonical JSON of a reservation, which its customer signs: keys sorted, no spaces
/// (ledger-rules.md, "Reservation fields").
pub fn canonical_json(text: &str) -> Result<String> {
    crate::json::parse(text).map(|value| value.to_string())
}

/// Unpacks the result of an action.
pub fn result(kind: Kind, packed: &[u8]) -> Result<Value> {
    unpack_fields(kind.action().returns, packed)
}

/// Unpacks the arguments of an action.
pub fn decode(kind: Kind, body: &[u8]) -> Result<Value> {
    let fields = kind.action().arguments;
    // The default of each appended argument is one zero byte.
    let padded =
        (0..=fields.len() - kind.first_arguments()).map(|count| [body, &vec![0; count]].concat());
    padded
        .map(|body| unpack_fields(fields, &body))
        .reduce(Result::or)
        .expect("there is at least one")
}

fn unpack_fields(fields: &[ActionField], packed: &[u8]) -> Result<Value> {
    let field = |from: &mut ArgumentReader<'_>, (name, of): &ActionField| {
        ((*name).to_owned(), unpack_json(of, from))
    };
    arguments::unpack(packed, |from| {
        fields
            .iter()
            .map(|it| field(from, it))
            .collect::<Map<_, _>>()
            .into()
    })
}

fn unpack_json(of: &Type, from: &mut ArgumentReader<'_>) -> Value {
    match of {
        Type::U16 => from.u16().into(),
        Type::U32 => from.u32().into(),
        Type::U64 => number_json(from.u64()),
        Type::Flag => from.bool().into(),
        Type::Name => from.name().to_string().into(),
        Type::Asset => from.asset().to_string().into(),
        Type::Rate => from.rate().to_string().into(),
        Type::SizeRate => size_rate_text(from.u64()).into(),
        Type::Money => crate::Asset::money(from.u64()).to_string().into(),
        Type::Text => from.any_text().into(),
        Type::Bytes => text::base64(from.bytes()).into(),
        Type::Uuid => text::uuid(from.uuid()).into(),
        Type::Key | Type::Hash => text::hex(&from.array::<32>()).into(),
        Type::Signature => text::hex(&from.array::<64>()).into(),
        Type::Address => text::address(from.array()).into(),
        Type::Word(words) => words
            .get(usize::from(from.word(words.len())))
            .copied()
            .into(),
        Type::Roles => role_names(from.u16()).into(),
        Type::Optional(of) => from.optional(|from| unpack_json(of, from)).into(),
        Type::List(of) => from.list(1, |from| unpack_json(of, from)).into(),
        Type::Or(of, _) => unpack_json(of, from),
        Type::Pairs => {
            let pairs = from.list(8, |from| {
                (from.any_text().to_owned(), from.any_text().into())
            });
            Value::Object(pairs.into_iter().collect())
        }
    }
}

/// An integer, sent as a string if it exceeds 2^53, where many JSON parsers lose precision.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum LargeNumber {
    Exact(u64),
    Text(String),
}

impl From<u64> for LargeNumber {
    fn from(number: u64) -> Self {
        const EXACT_MAX: u64 = (1 << 53) - 1;
        if number > EXACT_MAX {
            Self::Text(number.to_string())
        } else {
            Self::Exact(number)
        }
    }
}

pub(crate) fn number_json(number: u64) -> Value {
    serde_json::json!(LargeNumber::from(number))
}
