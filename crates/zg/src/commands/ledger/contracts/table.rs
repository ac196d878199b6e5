//! The table of all ledger commands: `zg task`, the subcommands of `zg ledger`, and the offer
//! commands of `zg node`.
//!
//! A new ledger action needs a line here, and its arguments in `ledger::action`.

use ledger::Kind;
use ledger::action::{ActionField, Type};

/// The commands that share a prefix, such as `zg ledger market`.
pub struct CommandGroup {
    pub name: &'static str,
    pub about: &'static str,
    pub commands: &'static [CommandSpec],
}

pub struct CommandSpec {
    pub name: &'static str,
    pub operation: Operation,
    /// The positional arguments, separated by spaces. All others are options.
    pub positional: &'static str,
    pub about: &'static str,
}

pub enum Operation {
    /// Creates a key and registers an account for it.
    OpenAccount,
    /// Signs an action and sends it to the ledger.
    Act(Kind),
    /// Exchanges endpoints with the other side of an agreement.
    Meet,
    /// Shows what a purchase would cost.
    Quote,
    /// Shows the object at a path. Names in braces are arguments.
    Show(&'static str),
    /// Shows a list as a table. The fields are the list's path, the names of its filters, and the
    /// table's columns; the last two are separated by spaces. Columns with a '>' are right-aligned.
    List(&'static str, &'static str, &'static str),
}

pub use Operation::{List, Show};

impl CommandSpec {
    /// All arguments, positional or not.
    pub fn arguments(&self) -> Vec<ActionField> {
        match self.operation {
            Operation::OpenAccount => {
                let arguments = Kind::RegisterAccount.action().arguments.iter();
                arguments
                    .filter(|(name, _)| !["pubkey", "roles"].contains(name))
                    .copied()
                    .collect()
            }
            Operation::Act(kind) => kind.action().arguments.to_vec(),
            Operation::Meet => vec![("agreement", TEXT), ("endpoint", TEXT)],
            Operation::Quote => {
                let filters =
                    ["redundancy", "max_price", "app_type", "workers"].map(|name| (name, TEXT));
                [("length", Type::U64)].into_iter().chain(filters).collect()
            }
            Show(_) => self.path_arguments().collect(),
            List(_, filters, _) => {
                let filter = |name| (name, if name == "idle" { Type::Flag } else { TEXT });
                self.path_arguments()
                    .chain(filters.split_whitespace().map(filter))
                    .collect()
            }
        }
    }

    /// The arguments in the path of a view.
    pub fn path_arguments(&self) -> impl Iterator<Item = ActionField> {
        let path = match self.operation {
            Show(path) | List(path, ..) => path,
            Operation::OpenAccount | Operation::Act(_) | Operation::Meet | Operation::Quote => "",
        };
        path.split('{')
            .skip(1)
            .filter_map(|part| part.split_once('}'))
            .map(|(name, _)| (name, Type::Text))
    }
}

const fn act(
    name: &'static str,
    kind: Kind,
    positional: &'static str,
    about: &'static str,
) -> CommandSpec {
    CommandSpec {
        name,
        operation: Operation::Act(kind),
        positional,
        about,
    }
}

const fn view(name: &'static str, operation: Operation, about: &'static str) -> CommandSpec {
    CommandSpec {
        name,
        operation,
        positional: "",
        about,
    }
}

const TEXT: Type = Type::Optional(&Type::Text);

// One command per line, where it fits.
#[rustfmt::skip]
pub const OF_TASKS: [CommandSpec; 7] = [
    act("add", Kind::CreateTask, "repository", "Register a container image as a task"),
    view("list", List("tasks", "", ">task_id name owner status repository >size"), "List all tasks"),
    view("info", Show("tasks/{task_id}"), "Show a task"),
    act("run", Kind::RunTask, "task_id command", "Run a task as a new job"),
    act("refresh", Kind::RefreshTask, "task_id repository",
            "Import the image of a task again, or replace it; on failure, the old image is kept"),
    act("remove", Kind::RemoveTask, "task_id", "Remove a task; the results of its runs are kept"),
    act("set-status", Kind::SetTaskStatus, "task_id status", "Set a task's status (run by gateways)"),
];

#[rustfmt::skip]
pub const OF_NODES: [CommandSpec; 2] = [
    act("offer", Kind::OfferNode, "node", "Offer one of your workers to other accounts, or replace its offer"),
    act("withdraw", Kind::UnregisterMarketWorker, "node", "Withdraw the offer of a worker; existing rentals continue"),
];

#[rustfmt::skip]
pub const GROUPS: [CommandGroup; 5] = [
    CommandGroup { name: "account", about: "Manage accounts, their permissions and their balances", commands: &[
        CommandSpec { name: "add", operation: Operation::OpenAccount, positional: "account",
            about: "Create a key and register an account for it; safe to repeat" },
        act("register", Kind::RegisterAccount, "account pubkey", "Register an account for an existing public key"),
        act("roles", Kind::SetRoles, "account roles", "Set the roles of an account; without ROLES, show them"),
        act("grant", Kind::GrantCode, "code", "Allow a contract to spend from an account"),
        act("revoke", Kind::RevokeCode, "code", "Stop a contract from spending from an account"),
        view("list", List("accounts", "", "account >tid roles email host"), "List all accounts"),
        view("info", Show("accounts/{account}"), "Show an account"),
        view("balances", List("accounts/{account}/balances", "", "contract >balance"), "List an account's balances"),
        view("history", List("accounts/{account}/history", "", "epoch work customer account role >quantity >rate >sum"),
            "List what an account has earned and paid for each piece of work"),
        view("earnings", List("earnings", "customer account", "customer account >protocols >agreements >reservations >sum >due"),
            "List earnings and amounts due, by account and customer"),
        view("grants", List("accounts/{account}/grants", "", "code"), "List contracts that may spend from an account"),
        act("transfer", Kind::Transfer, "to quantity", "Transfer money to another account"),
        act("create-token", Kind::CreateToken, "maximum_supply", "Create a new currency token"),
        act("issue", Kind::IssueToken, "to quantity", "Issue new money to an account"),
        act("retire", Kind::RetireToken, "quantity", "Remove money from circulation"),
        view("token", Show("tokens/{contract}/{symbol}"), "Show the supply of a currency token"),
    ] },
    CommandGroup { name: "protocol", about: "Manage research protocols, which fund and price work", commands: &[
        act("add", Kind::AddProtocol, "title fund", "Create a research protocol that pays for work"),
        act("fund", Kind::FundProtocol, "quantity", "Add money to the fund of a research protocol"),
        act("remove", Kind::DeleteProtocol, "researcher",
            "Pay all amounts due, delete a research protocol, and return the rest of its fund"),
        view("list", List("protocols", "owner researcher",
            "owner researcher >fund >pay >dispatcher_pay title"), "List all research protocols"),
        view("info", Show("protocols/{owner}"), "Show the research protocol of an account"),
    ] },
    CommandGroup { name: "contract", about: "Record work in the jobs contract, and pay for it", commands: &[
        act("start", Kind::StartPackage, "name", "Start a contract package, e.g. workloadmanager for reservations"),
        act("connect", Kind::ConnectRegistry, "registry_contract",
            "Connect the registry contract, which pays for recorded work; `x` disconnects it"),
        view("registry", Show("contracts/jobs/reg"), "Show the connected registry contract"),
        act("add-worker", Kind::RegisterWorker, "worker researcher", "Add a researcher's worker, and admit its node"),
        act("remove-worker", Kind::DeleteWorker, "worker researcher", "Dismiss a worker's nodes, or remove the worker if it has none"),
        act("add-dispatcher", Kind::RegisterDispatcher, "dispatcher researcher", "Set the dispatcher that a protocol pays"),
        act("remove-dispatcher", Kind::DeleteDispatcher, "dispatcher researcher", "Remove a protocol's dispatcher"),
        act("add-job", Kind::NewJob, "researcher worker time", "Record a job of a worker"),
        act("remove-job", Kind::RemoveJob, "researcher worker time", "Remove a recorded job; its time still counts"),
        act("add-time", Kind::UpdateDispatcher, "researcher dispatcher time", "Record a dispatcher's time"),
        act("payout", Kind::Payout, "contributor type", "Pay a worker or dispatcher for all unpaid time"),
        view("workers", List("contracts/jobs/workers", "worker researcher",
            "worker researcher >total_time >unpaid_time"), "List workers and their time"),
        view("dispatchers", List("contracts/jobs/dispatchers", "dispatcher researcher",
            "dispatcher researcher >total_time >unpaid_time"), "List dispatchers and their time"),
        view("jobs", List("contracts/jobs/jobs", "worker researcher", "worker researcher >time"), "List recorded jobs"),
        view("shards", Show("contracts/jobs/shards"), "Show the hashes of all job records"),
        act("push-cold", Kind::PushCold, "shard file digest", "Move the records of a shard to a stored file"),
        act("load-cold", Kind::LoadCold, "shard file content", "Load the records of a shard from a stored file"),
    ] },
    CommandGroup { name: "market", about: "Sell and buy time on workers", commands: &[
        act("register", Kind::RegisterMarketWorker, "name", "Offer a worker at a price per block; an existing offer keeps its buyers"),
        act("price", Kind::ChangePrice, "price", "Change the price of an offer"),
        act("leave", Kind::UnregisterMarketWorker, "", "Withdraw an offer"),
        view("workers", List("market/workers", "account to min_length max_price app_type idle",
            "account node >cpus >memory >disk >cpu_price >price to busy >uptime >reputation/score node_id"), "List all offers"),
        view("worker", Show("market/workers/{account}"), "Show an offer and the worker's reputation"),
        CommandSpec { name: "quote", operation: Operation::Quote, positional: "length",
            about: "Show the price of workers and their testers" },
        act("buy", Kind::BuyContract, "length value", "Buy time on workers"),
        act("extend", Kind::ExtendAgreement, "agreement length", "Extend an agreement by a number of blocks"),
        act("end", Kind::EndAgreement, "agreement", "End an agreement that you bought, or leave one"),
        view("agreements", List("market/agreements", "client worker tester state",
            "address client state >redundancy >price >start >end >escrow"), "List all agreements"),
        view("agreement", Show("market/agreements/{agreement}"), "Show an agreement"),
        CommandSpec { name: "meet", operation: Operation::Meet, positional: "agreement",
            about: "Exchange endpoints between the client and the workers of an agreement" },
        act("attach", Kind::AttachJob, "agreement job", "Set the job that an agreement's workers run"),
        act("acknowledge", Kind::Acknowledge, "agreement endpoint dtport port",
            "Accept an agreement (run by its workers)"),
        act("ports", Kind::SetPorts, "agreement dtport port", "Change a worker's ports in an agreement"),
        view("check", Show("market/check"), "Show the command that workers and testers run as a check"),
        act("set-check", Kind::SetCheck, "command", "Set the check command; its input is $CHECK_SEED (run by operators)"),
    ] },
    CommandGroup { name: "reservation", about: "Reserve capacity of nodes for workloads", commands: &[
        act("add", Kind::RegisterReservation, "json", "Create and sign a reservation from a JSON file"),
        view("list", List("reservations", "node_id state epoch",
            ">id >customer_tid next_action >epoch data_reservation/description"), "List all reservations"),
        view("info", Show("reservations/{reservation}"), "Show a reservation"),
        act("sign-customer", Kind::SignCustomer, "reservation_id", "Sign a reservation as its customer"),
        act("sign-provision", Kind::SignProvision, "reservation_id", "Approve the provisioning of a reservation"),
        act("sign-farmer", Kind::SignFarmer, "reservation_id", "Accept an order (run by the nodes' owner)"),
        act("sign-delete", Kind::SignDelete, "reservation_id", "Withdraw an unsigned order, or approve ending a reservation early"),
        act("extend", Kind::ExtendReservation, "reservation_id seconds", "Extend a reservation"),
        view("workloads", List("reservations/workloads", "node_id epoch",
            "workload_id type user >created >duration to_delete"),
            "List the workloads that nodes have to deploy or delete"),
        view("workload", Show("reservations/workloads/{workload}"), "Show a workload"),
        act("set-result", Kind::SetResult, "global_workload_id category state",
            "Report the result of a workload (run by the node)"),
        act("remove-workload", Kind::DeleteWorkload, "workload_id", "Report a deleted workload (run by the node)"),
    ] },
];
