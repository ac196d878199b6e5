//! `zg service run`.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::TcpStream;
use std::path::Path;

use clap::Args;
use client::Connection;
use client::admin::machine::state_word;
use client::admin::usage::name_in_ledger;
use client::quantity::{parse_duration_ms, parse_size};
use client::report::Failure;
use ledger::{Kind, Rate};
use serde_json::{Value, json};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::NodeRecord;
use wire::{AccountId, Duration, ErrorCode, Role, WallTime};

use super::list::summary;
use super::remove::stop;
use crate::commands::ledger::contracts::signing_account::perform;
use crate::ui::json_text::plain;
use crate::ui::nodes::names_offer;

/// The longest wait for the container's port.
const START_TIME_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The time that a seller has to sign the order, in seconds.
const SIGNING_S: u64 = 3_600;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Reserve a node for a container, start it, and print its address
///
/// The container is restarted whenever it fails. You pay the node's offered price for the time that
/// it is up. Everything in the order is public, except for the values of secrets.
#[derive(Args)]
#[command(after_help = "Example:\n  zg service run --image nginx.tar --port 80 --for 30d")]
pub struct RunCommand {
    /// An image archive, or the repository of a registered task
    #[arg(long)]
    image: String,
    /// Port on which the container listens [default: it listens on $PORT]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// How long the service runs, e.g. 30d
    #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
    seconds: u64,
    /// Number of CPUs
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    cpus: u64,
    /// Memory for the container
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = parse_size)]
    mem: u64,
    /// Directory that persists across restarts of the container, e.g. 10GiB:/data
    #[arg(long, value_name = "SIZE:PATH", value_parser = parse_volume)]
    volume: Option<(u64, String)>,
    /// Set an environment variable; its value is public
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable)]
    env: Vec<(String, String)>,
    /// Pass one of your secrets as an environment variable; the owner of the node can read it
    #[arg(long, value_name = "NAME")]
    secret: Vec<String>,
    /// Name or node_id of an offered node; use OWNER/NAME for another account's node [default: the
    /// cheapest node that belongs to you or the cluster]
    #[arg(long)]
    node: Option<String>,
    /// Command to run [default: the image's command]
    #[arg(last = true)]
    command: Vec<String>,
}

impl RunCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;

        let offer = self.choose_offer(connection, output)?;
        let image = self.stored_image(connection)?;
        let order = self.order(&image, &offer["node_id"], connection.clock().wall());
        let id = perform(
            connection,
            Kind::RegisterReservation,
            json!({ "order": order }),
        )?["id"]
            .as_u64()
            .unwrap_or(0);

        let path = format!("reservations/{id}");
        let price = plain(&connection.view(&path)?.body["price"]);
        let node = plain(&offer["node"]);
        let seller = plain(&offer["account"]);
        output.note(&format!(
            "service {id} is on {node} of {seller}, for {price}. To end it: zg service remove {id}"
        ));
        if offer["sign_orders"] == true {
            output.note(&format!(
                "waiting for {seller} to run: zg ledger reservation sign-farmer {id}"
            ));
        }

        let deadline = connection.clock().now() + START_TIME_MAX;
        loop {
            let service = summary(&connection.view(&path)?.body);
            let state = plain(&service["state"]);
            let address = plain(&service["address"]);
            if state == "running" && answers(&address) {
                output.value("service", service, || address);
                return Ok(0);
            }

            if state == "failing" || state == "ended" {
                // Nobody should pay for a service that has never worked. It may have ended already.
                let _ = stop(connection, id);
                let why = match plain(&service["message"]) {
                    why if why.is_empty() => "its order was withdrawn, or has expired".into(),
                    why => why,
                };
                let message = format!("service {id} did not start, and was ended: {why}");
                return Err(Failure::new(ErrorCode::InvalidRequest, message).exit(1));
            }

            if deadline <= connection.clock().now() {
                let why = if state == "running" {
                    format!("nothing answers at {address}")
                } else {
                    format!("it is {state}")
                };
                let hint = format!(
                    "The service keeps running. Check --port, see zg service list, or end it: zg service remove {id}"
                );
                return Err(Failure::new(
                    ErrorCode::InvalidRequest,
                    format!("service {id} is not ready: {why}"),
                )
                .hint(hint)
                .exit(1));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the offer of `--node`, or else the cheapest offer of the cluster or this account
    /// that has enough capacity. Another account's node is used only if the customer names it,
    /// because the node receives the image and the secrets.
    fn choose_offer(&self, connection: &mut Connection, output: &Output) -> Result<Value, Failure> {
        let account = connection.own_account()?;
        let own = name_in_ledger(account).to_string();
        let cluster = ledger::OPERATOR_ACCOUNT;
        let mut workers = connection.nodes()?;
        workers.retain(|node| {
            node.role == Role::Worker && node.offer.runs_containers && state_word(node) == "up"
        });
        let is_usable = |offer: &Value| {
            workers
                .iter()
                .any(|node| offer["node_uuid"] == node.node.to_string())
        };
        let is_wanted = |offer: &Value| match &self.node {
            Some(word) => names_offer(word, account, offer),
            None => offer["account"] == own || offer["account"] == cluster,
        };

        let mut offers = connection.view_all(&format!("market/workers?to={own}"))?;
        offers.retain(|offer| is_wanted(offer) && is_usable(offer));
        if self.node.is_some() && offers.len() > 1 {
            return Err(Failure::usage("several nodes have this name")
                .hint("Use the node_id in: zg ledger market workers"));
        }
        let price = |offer: &&Value| {
            plain(&offer["cpu_price"])
                .parse::<Rate>()
                .map_or(i64::MAX, |rate| rate.hourly().amount)
        };
        let found = offers
            .iter()
            .filter(|offer| self.node.is_some() || self.has_capacity(offer))
            .min_by_key(price);
        if let Some(offer) = found {
            return Ok(offer.clone());
        }
        self.offer_own_worker(connection, output, account, &workers)
    }

    /// Offers one of the account's own `workers` to the account itself, and returns the offer.
    fn offer_own_worker(
        &self,
        connection: &mut Connection,
        output: &Output,
        account: AccountId,
        workers: &[NodeRecord],
    ) -> Result<Value, Failure> {
        let own = name_in_ledger(account).to_string();
        let offered = connection.view_all(&format!("market/workers?account={own}"))?;
        let unoffered = workers.iter().find(|node| {
            node.account.unwrap_or_default() == account
                && self
                    .node
                    .as_ref()
                    .is_none_or(|word| node.node_name().matches(word, account))
                && u64::from(node.cpus_milli / 1_000) >= self.cpus
                && node.memory >= self.mem
                && offered
                    .iter()
                    .all(|offer| offer["node_uuid"] != node.node.to_string())
        });
        let Some(node) = unoffered else {
            let message = "none of the nodes offered to you is up, can run containers, and has enough free resources for this service";
            let hint = "See zg ledger market workers, and name a node with --node OWNER/NAME. Its owner offers it with: zg node offer";
            return Err(Failure::new(ErrorCode::Impossible, message).hint(hint));
        };

        let uuid = node.node.to_string();
        perform(
            connection,
            Kind::OfferNode,
            json!({ "node": uuid, "to": [own], "disk": self.disk() }),
        )?;
        output.note(&format!(
            "{} is now offered to {own} only, for free",
            node.name
        ));

        let offer = connection
            .view_all(&format!("market/workers?to={own}"))?
            .into_iter()
            .find(|offer| offer["node_uuid"] == uuid);
        offer.ok_or_else(|| {
            Failure::new(
                ErrorCode::NodeUnknown,
                format!("the offer of {} was withdrawn", node.name),
            )
        })
    }

    /// The size of the volume in GiB.
    fn disk(&self) -> u64 {
        self.volume.as_ref().map_or(0, |(size, _)| *size)
    }

    fn has_capacity(&self, offer: &Value) -> bool {
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let needs = [
            ("cpus", "cpu", self.cpus),
            ("memory", "memory", self.mem.div_ceil(MIB)),
            ("disk", "disk", self.disk()),
        ];
        let fits = |(total, reserved, need): &(&str, &str, u64)| {
            number(&offer["reserved"][reserved]) + need <= number(&offer[total])
        };
        offer["agreement"].is_null() && needs.iter().all(fits)
    }

    /// Stores the image if it is a local file, and returns its name in the order.
    fn stored_image(&self, connection: &mut Connection) -> Result<String, Failure> {
        let path = Path::new(&self.image);
        if !path.is_file() {
            return Ok(self.image.clone());
        }
        Ok(format!("file:{}", connection.put_file(path)?.file))
    }

    fn order(&self, image: &str, node: &Value, now: WallTime) -> Value {
        let mut environment: BTreeMap<String, String> = self.env.iter().cloned().collect();
        environment.extend(self.port.map(|port| ("PORT".to_owned(), port.to_string())));
        let mounts = self
            .volume
            .iter()
            .map(|(_, path)| json!({ "volume_id": "-2", "mountpoint": path }));
        let volumes = self
            .volume
            .iter()
            .map(|(size, _)| json!({ "workload_id": 2, "node_id": node, "size": size }));

        let container = json!({
            "workload_id": 1,
            "node_id": node,
            "flist": image,
            "entrypoint": if self.command.is_empty() { String::new() } else { json!(self.command).to_string() },
            "environment": environment,
            "secret_environment": self.secret.iter().map(|name| (name, name)).collect::<BTreeMap<_, _>>(),
            "capacity": { "cpu": self.cpus, "memory": self.mem.div_ceil(MIB) },
            "volumes": mounts.collect::<Value>(),
        });

        let now_s = now.0 / 1_000_000;
        json!({
            // The time makes the order differ from an earlier one for the same service.
            "description": format!("{}, ordered at {}", self.image, now.rfc3339()),
            "containers": [container],
            "volumes": volumes.collect::<Value>(),
            "expiration_provisioning": now_s + SIGNING_S.min(self.seconds),
            "expiration_reservation": now_s.saturating_add(self.seconds),
        })
    }
}

pub fn parse_seconds(text: &str) -> Result<u64, Failure> {
    let seconds = parse_duration_ms(text)? / 1_000;
    if seconds == 0 {
        Err(Failure::usage("it must be at least 1s"))
    } else {
        Ok(seconds)
    }
}

/// Parses a volume to its size in GiB and its path.
fn parse_volume(text: &str) -> Result<(u64, String), Failure> {
    let (size, path) = text
        .split_once(':')
        .filter(|(_, path)| path.starts_with('/'))
        .ok_or_else(|| Failure::usage("use a form such as 10GiB:/data"))?;
    Ok((parse_size(size)?.div_ceil(GIB).max(1), path.into()))
}

fn parse_variable(text: &str) -> Result<(String, String), Failure> {
    text.split_once('=')
        .map(|(name, value)| (name.into(), value.into()))
        .ok_or_else(|| Failure::usage("use NAME=VALUE"))
}

/// Returns true if a program listens behind this address. The worker accepts every connection, and
/// closes it if no program is listening.
fn answers(address: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(address) else {
        return false;
    };
    let read = stream
        .set_read_timeout(Some(POLL_INTERVAL))
        .and_then(|()| stream.read(&mut [0]));
    read.map_or_else(
        |error| error.kind() == std::io::ErrorKind::WouldBlock,
        |length| length > 0,
    )
}
