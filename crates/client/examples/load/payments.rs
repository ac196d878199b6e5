//! Records and pays work time during faults.
//!
//! One client records time and another pays for it, both without pause. If a payment that is sent
//! again to the next leader took effect twice, it would also pay the time recorded in between. The
//! total paid would then exceed the sum of the amounts in the answers.

use client::cluster::key::{self, Secret};
use client::{ClientError, Cluster, Connection};
use ledger::action::{self, text};
use ledger::{Asset, Kind, Name, Reply};
use serde_json::{Value, json};
use wire::Duration;

use crate::history::{HistoryLine, print_line};
use crate::state::Client;

/// The account whose work time is recorded and paid.
const OPERATOR: &str = "operator";
const RESEARCHER: &str = "researcher";
const RESEARCHERS_KEY: Secret = [7; 32];
const FUND: &str = "100000000000.0000 ZIG";
/// One unit for each microsecond.
const PAY: &str = "360000 ZIG/cpu-hour";
/// Maximum time in one record, in microseconds. A microsecond costs the smallest unit.
const TIME_MAX: u64 = 1_000;
/// How long to wait for the ledger, which the masters create after the first election.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(30);

/// The keys of the two accounts.
pub struct Accounts {
    ledger: [u8; 16],
    operator: Secret,
}

impl Accounts {
    /// Creates a research protocol with a fund.
    pub fn open(cluster: &Cluster) -> Result<Self, ClientError> {
        let mut connection = Connection::open(cluster.clone())?;
        let deadline = connection.clock().now() + LEDGER_TIMEOUT;
        let ledger = loop {
            match connection.ledger_uuid() {
                Err(_) if connection.clock().now() < deadline => {
                    std::thread::sleep(Duration::from_millis(100))
                }
                answered => break answered?,
            }
        };
        let accounts = Self {
            ledger,
            operator: key::load(&cluster.dir, name(OPERATOR))?,
        };

        let pubkey = text::hex(&action::public_key(&RESEARCHERS_KEY));
        let protocol = json!({
            "title": "Pi", "owner": RESEARCHER, "researcher": RESEARCHER, "fundaccount": RESEARCHER, "fund": FUND,
            "tokencontract": "zgtoken", "dispatcher_pay": PAY, "pay": PAY, "pay_by_hand": true,
        });
        let token = json!({ "contract": "zgtoken", "issuer": OPERATOR, "maximum_supply": FUND });

        for (signer, kind, arguments) in [
            (OPERATOR, Kind::CreateToken, token),
            (
                RESEARCHER,
                Kind::RegisterAccount,
                json!({ "account": RESEARCHER, "pubkey": pubkey, "roles": [] }),
            ),
            (
                OPERATOR,
                Kind::IssueToken,
                json!({ "contract": "zgtoken", "to": RESEARCHER, "quantity": FUND }),
            ),
            (
                OPERATOR,
                Kind::ConnectRegistry,
                json!({ "registry_contract": "clusterreg" }),
            ),
            (
                RESEARCHER,
                Kind::GrantCode,
                json!({ "account": RESEARCHER, "code": "clusterreg" }),
            ),
            (RESEARCHER, Kind::AddProtocol, protocol),
            (
                OPERATOR,
                Kind::RegisterDispatcher,
                json!({ "dispatcher": OPERATOR, "researcher": RESEARCHER }),
            ),
        ] {
            let command = accounts.sign(&connection, signer, kind, &arguments)?;
            connection
                .command(&command)?
                .outcome
                .map_err(ClientError::Ledger)?;
        }
        Ok(accounts)
    }

    /// Signs a command. It takes effect only once, even if its bytes are sent repeatedly.
    fn sign(
        &self,
        connection: &Connection,
        signer: &str,
        kind: Kind,
        arguments: &Value,
    ) -> Result<Vec<u8>, ClientError> {
        let arguments = arguments.as_object().expect("an object");
        let body = action::encode(kind, arguments).map_err(ClientError::Ledger)?;
        let secret = if signer == OPERATOR {
            &self.operator
        } else {
            &RESEARCHERS_KEY
        };
        Ok(action::sign(
            self.ledger,
            name(signer),
            connection.clock().wall().0,
            kind,
            &body,
            secret,
        ))
    }
}

fn name(text: &str) -> Name {
    text.parse().expect("a valid account name")
}

impl Client<'_> {
    /// Records work time until the test is over.
    pub fn count_time(&mut self, accounts: &Accounts) {
        while !self.is_over() {
            let time = 1 + self.random_below(TIME_MAX);
            let arguments =
                json!({ "researcher": RESEARCHER, "dispatcher": OPERATOR, "time": time });
            self.command(
                accounts,
                "count",
                OPERATOR,
                Kind::UpdateDispatcher,
                &arguments,
                |_| time,
            );
        }
    }

    /// Pays for the recorded time until the test is over.
    pub fn pay(&mut self, accounts: &Accounts) {
        let arguments = json!({
            "owner": RESEARCHER, "funder": RESEARCHER, "researcher": RESEARCHER, "contributor": OPERATOR, "type": "dispatcher",
        });
        while !self.is_over() {
            self.command(
                accounts,
                "pay",
                RESEARCHER,
                Kind::Payout,
                &arguments,
                |returned| {
                    let paid = action::result(Kind::Payout, returned).expect("a valid result");
                    let paid: Asset = paid["quantity"]
                        .as_str()
                        .and_then(|text| text.parse().ok())
                        .expect("an amount");
                    paid.amount as u64
                },
            );
        }
    }

    /// Sends the same command until it is answered or the test is over.
    fn command(
        &mut self,
        accounts: &Accounts,
        verb: &'static str,
        signer: &str,
        kind: Kind,
        arguments: &Value,
        amount: impl Fn(&[u8]) -> u64,
    ) {
        let command = accounts
            .sign(&self.connection, signer, kind, arguments)
            .expect("valid arguments");

        let begun = self.shared.clock.now();
        loop {
            let is_last = self.is_over();
            match self.connection.command(&command) {
                Ok(Reply {
                    is_replayed,
                    outcome,
                    ..
                }) => {
                    let (amount, how) = match &outcome {
                        Ok(returned) => {
                            (amount(returned), if is_replayed { "before" } else { "now" })
                        }
                        // No time was recorded since the last payment.
                        Err(why) if why.code == "nothing_to_pay" => return,
                        Err(why) => (0, why.code.as_ref()),
                    };
                    return print_line(&HistoryLine::Ledger {
                        verb,
                        begun,
                        ended: self.shared.clock.now(),
                        amount,
                        how,
                    });
                }
                // The command may have taken effect even though no answer arrived.
                Err(why) if is_last => return eprintln!("no answer to a command: {why}"),
                Err(why) => eprintln!("sending a command again: {why}"),
            }
        }
    }
}

/// Prints the ledger's final sums.
pub fn print_books(connection: &mut Connection) -> Result<(), ClientError> {
    let time = connection
        .view(&format!(
            "contracts/jobs/dispatchers/{OPERATOR}/{RESEARCHER}"
        ))?
        .body;
    let balances = connection
        .view(&format!("accounts/{OPERATOR}/balances"))?
        .body;
    let paid = balances[0]["balance"]
        .as_str()
        .and_then(|text| text.parse::<Asset>().ok());
    let [Some(counted), Some(unpaid)] =
        [&time["total_time"], &time["unpaid_time"]].map(Value::as_u64)
    else {
        return Err(ClientError::Protocol(format!("no recorded time: {time}")));
    };
    print_line(&HistoryLine::Books {
        counted,
        unpaid,
        paid: paid.map_or(0, |paid| paid.amount as u64),
    });
    Ok(())
}
