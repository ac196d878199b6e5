//! The account that signs a command, and the arguments that are computed with its key.

use std::io::Read;
use std::path::Path;

use client::admin::usage::name_in_ledger;
use client::cluster::key::{self, Secret};
use client::report::Failure;
use client::{Connection, escaped};
use ledger::action::text::{base64, from_uuid, hex};
use ledger::action::{self, Type, canonical_json};
use ledger::{Asset, Kind, MarketRules, Name, Reply, Symbol};
use serde_json::{Map, Value, json};
use wire::AccountId;
use wire::query::GetOwnAccount;

use crate::ui::json_text::plain;

pub struct SigningAccount {
    pub name: Name,
    pub secret: Secret,
}

impl SigningAccount {
    /// Loads the key of an account. A missing key is created and authorized first if the account
    /// belongs to this login, or if it is the operators' account and the user is an operator.
    pub fn open(connection: &mut Connection, name: Name) -> Result<Self, Failure> {
        let dir = connection.cluster().dir.clone();
        let own = connection.ask(&GetOwnAccount)?;
        let is_of_operators = name == name_in_ledger(AccountId::First) && own.is_operator();
        if name == name_in_ledger(own.account) || is_of_operators {
            let account = Self {
                name,
                secret: key::make(&dir, name)?,
            };
            if connection
                .signing_key(name, &account.secret)?
                .is_none_or(|key| key["login"].is_null())
            {
                register(connection, name, Map::new())?;
            }
        }
        Ok(Self {
            name,
            secret: key::load(&dir, name)?,
        })
    }

    /// Fills in the computed arguments, signs the action and sends it to the ledger.
    pub fn act(
        &self,
        connection: &mut Connection,
        kind: Kind,
        mut arguments: Map<String, Value>,
    ) -> Result<Reply, Failure> {
        read_files(&mut arguments)?;
        if let Some(job) = arguments
            .get_mut("job")
            .filter(|job| from_uuid(&plain(job)).is_none())
        {
            *job = connection.job(&plain(job))?.job.to_string().into();
        }
        add_decimals(connection, kind, &mut arguments);
        self.sign_arguments(connection, kind, &mut arguments)?;
        let body = encode(kind, &arguments)?;
        Ok(connection.sign(self.name, &self.secret, kind, &body)?)
    }

    /// The ledger's record of the account.
    pub fn info(&self, connection: &mut Connection) -> Result<Value, Failure> {
        Ok(connection.view(&format!("accounts/{}", self.name))?.body)
    }

    /// Adds the signature argument that some actions take. Unlike the command's own signature, it
    /// stays in the ledger's state.
    fn sign_arguments(
        &self,
        connection: &mut Connection,
        kind: Kind,
        arguments: &mut Map<String, Value>,
    ) -> Result<(), Failure> {
        let (signature, tid) = match kind {
            // The reservation is for another customer, whose signature must be passed as an
            // argument.
            Kind::RegisterReservation if arguments.contains_key("customer_tid") => return Ok(()),
            Kind::RegisterReservation => ("customer_signature", Some("customer_tid")),
            Kind::SignProvision | Kind::SignFarmer | Kind::SignDelete => ("signature", Some("tid")),
            Kind::SignCustomer | Kind::SetResult => ("signature", None),
            _ => return Ok(()),
        };
        if let Some(tid) = tid.filter(|tid| !arguments.contains_key(*tid)) {
            arguments.insert(tid.into(), self.info(connection)?["tid"].clone());
        }
        if arguments.contains_key(signature) {
            return Ok(());
        }

        let reservation = match arguments.get("reservation_id") {
            Some(id) => {
                connection
                    .view(&format!("reservations/{}", escaped(&plain(id))))?
                    .body
            }
            None => Value::Null,
        };
        let text = signed_text(kind, arguments, &reservation);
        arguments.insert(
            signature.into(),
            hex(&action::signature(&self.secret, text.as_bytes())).into(),
        );
        Ok(())
    }
}

/// Pads amounts such as `50 ZIG` to the number of decimals of their token. The ledger reports any
/// other problems with them.
fn add_decimals(connection: &mut Connection, kind: Kind, arguments: &mut Map<String, Value>) {
    let contract = ["contract", "tokencontract"]
        .iter()
        .find_map(|name| arguments.get(*name));
    let contract =
        contract.map_or_else(|| MarketRules::default().token.contract.to_string(), plain);
    let amounts = kind
        .action()
        .arguments
        .iter()
        .filter(|(_, of)| *of == Type::Asset && kind != Kind::CreateToken);

    for (name, _) in amounts {
        let Some(Value::String(text)) = arguments.get_mut(*name) else {
            continue;
        };
        let Ok(amount) = text.parse::<Asset>() else {
            continue;
        };
        let Some((number, letters)) = text.split_once(' ') else {
            continue;
        };

        let token = connection
            .view(&format!(
                "tokens/{}/{}",
                escaped(&contract),
                escaped(letters)
            ))
            .ok();
        // The market's token is created by its first issue.
        let known = token
            .and_then(|token| Some(plain(&token.body["supply"]).parse::<Asset>().ok()?.symbol));
        let symbol =
            known.or(Some(Symbol::MONEY).filter(|money| money.code() == amount.symbol.code()));

        let missing = symbol.map_or(0, |symbol| {
            symbol.precision().saturating_sub(amount.symbol.precision())
        });
        let point = if missing > 0 && !number.contains('.') {
            "."
        } else {
            ""
        };
        *text = format!("{number}{point}{} {letters}", "0".repeat(missing));
    }
}

/// The text that the signature argument covers (ledger-rules.md, "Signed bytes").
fn signed_text(kind: Kind, arguments: &Map<String, Value>, reservation: &Value) -> String {
    let argument = |name: &str| arguments.get(name).map(plain).unwrap_or_default();
    let id = plain(&reservation["id"]);
    let json = plain(&reservation["json"]);
    match kind {
        Kind::SignProvision => format!("{id}{json}provision{}", argument("tid")),
        Kind::SignFarmer => format!("{id}{json}farmer{}", argument("tid")),
        Kind::SignDelete => format!("{id}{json}delete{}", argument("tid")),
        Kind::SignCustomer => json,
        Kind::SetResult => {
            let state = if argument("state").eq_ignore_ascii_case("OK") {
                '\u{1}'
            } else {
                '\0'
            };
            format!("{state}{}{}", argument("message"), argument("data_json"))
        }
        _ => argument("json"),
    }
}

pub fn encode(kind: Kind, arguments: &Map<String, Value>) -> Result<Vec<u8>, Failure> {
    action::encode(kind, arguments).map_err(|rejection| Failure::from(rejection).exit(2))
}

/// Replaces file names with the files' contents. An `order` is the name of a file with the order's
/// JSON.
fn read_files(arguments: &mut Map<String, Value>) -> Result<(), Failure> {
    if let Some(content) = arguments.get_mut("content") {
        *content = base64(&read(&plain(content))?).into();
    }
    if let Some(order) = arguments.remove("order") {
        arguments.insert("json".into(), canonical_json(&order.to_string())?.into());
    } else if let Some(json) = arguments.get_mut("json") {
        let path = plain(json);
        let text = String::from_utf8(read(&path)?)
            .map_err(|_| Failure::usage(format!("{path} is not UTF-8 text")))?;
        // Canonicalize the JSON: the ledger detects repeated orders by comparing their bytes.
        *json = canonical_json(text.trim())
            .map_err(|why| Failure::from(why).exit(2))?
            .into();
    }
    Ok(())
}

fn read(path: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read = match path {
        "-" => std::io::stdin().read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    read.map_err(|error| Failure::unreadable(Path::new(path), &error))?;
    Ok(bytes)
}

/// Creates a key, and either registers an account for it or adds it to this login's account. The
/// key is kept on disk, so a lost response does not matter: repeating the call finds the same
/// account.
pub fn register(
    connection: &mut Connection,
    name: Name,
    mut arguments: Map<String, Value>,
) -> Result<Value, Failure> {
    let dir = connection.cluster().dir.clone();
    let path = key::path_of(&dir, name);
    let had_key = path.exists();
    let secret = key::make(&dir, name)?;
    let pubkey = hex(&action::public_key(&secret));

    arguments.extend([
        ("account".into(), name.to_string().into()),
        ("pubkey".into(), pubkey.as_str().into()),
    ]);
    let account = SigningAccount { name, secret };
    let kind = Kind::RegisterAccount;
    let reply = connection.sign(name, &account.secret, kind, &encode(kind, &arguments)?)?;

    let tid = match reply.outcome {
        Ok(returned) => action::result(kind, &returned)?["tid"].clone(),
        Err(rejection) => match account.info(connection) {
            Ok(info) if connection.signing_key(name, &account.secret)?.is_some() => {
                info["tid"].clone()
            }
            Ok(_) if rejection.code == "pubkey_exists" => {
                let hint = format!(
                    "Delete {}; the next command makes a new key",
                    path.display()
                );
                return Err(Failure::from(rejection).hint(hint));
            }
            Ok(_) => {
                if !had_key {
                    // The new key is useless, but harmless if it cannot be removed.
                    let _ = std::fs::remove_file(&path);
                }
                let message = format!("account '{name}' already exists with a different key");
                return Err(
                    Failure::of_ledger("account_exists", message).hint("Choose another name")
                );
            }
            Err(_) if rejection.code == "registration_closed" => {
                let hint = format!(
                    "An operator can register it: zg ledger account register {name} {pubkey}"
                );
                return Err(Failure::from(rejection).hint(hint));
            }
            Err(_) => return Err(rejection.into()),
        },
    };
    Ok(json!({ "account": name.to_string(), "tid": tid, "pubkey": pubkey, "key": path }))
}

/// Authorizes the signing key of a new login, so that its account can be paid. Errors are ignored:
/// the cluster may have no ledger yet, and the first signed command tries again.
pub fn register_person(connection: &mut Connection, account: AccountId) {
    let _ = SigningAccount::open(connection, name_in_ledger(account));
}

/// Signs an action as the account of this login, and returns its result. `arguments` is an object.
pub fn perform(
    connection: &mut Connection,
    kind: Kind,
    arguments: Value,
) -> Result<Value, Failure> {
    let name = name_in_ledger(connection.own_account()?);
    let Value::Object(arguments) = arguments else {
        unreachable!("arguments have names")
    };
    let reply = SigningAccount::open(connection, name)?.act(connection, kind, arguments)?;
    Ok(action::result(kind, &reply.outcome?)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reservation_signatures_match_their_test_vectors() {
        let json = r#"{"description":"demo","expiration_provisioning":1700000600,"expiration_reservation":1700003600,"signing_request_delete":{"quorum_min":1,"signers":[42]},"signing_request_provision":{"quorum_min":1,"signers":[42]},"volumes":[{"farmer_tid":43,"node_id":"AzXW61LgzhJTXN1so7rBR5auU2oCSzRyNEqFxPkZct3G","size":10,"type":"SSD","workload_id":1}]}"#;
        let reservation = json!({ "id": 7, "json": json });
        let result =
            json!({"state":"OK","message":"deployed","data_json":"{\"path\":\"/vol/7-1\"}"});
        for (n, kind, arguments, signature) in [
            (
                41,
                Kind::RegisterReservation,
                json!({ "json": json }),
                "c6e0f751fd65813330b781016ea5dabc",
            ),
            (
                41,
                Kind::SignCustomer,
                json!({}),
                "c6e0f751fd65813330b781016ea5dabc",
            ),
            (
                42,
                Kind::SignProvision,
                json!({"tid":42}),
                "41e0522408e7b71ff2d1a12d18dbf236",
            ),
            (
                43,
                Kind::SignFarmer,
                json!({"tid":43}),
                "d396af15cfb80c37d660b442b714428d",
            ),
            (
                42,
                Kind::SignDelete,
                json!({"tid":"42"}),
                "3a5c83500b837af3e84e7a8ac2af3c4f",
            ),
            (
                44,
                Kind::SetResult,
                result,
                "38c1eec5755079611c88d1c78b271d14",
            ),
        ] {
            let text = signed_text(kind, arguments.as_object().unwrap(), &reservation);
            let signed = hex(&action::signature(&[n; 32], text.as_bytes()));
            assert!(signed.starts_with(signature), "{kind:?}");
        }
    }
}
