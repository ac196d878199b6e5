//! Descriptions of the arguments of ledger actions, for the command line and the OpenAPI document.

use ledger::action::Type;

/// Describes an argument by its name and type. Empty if it is unknown.
pub fn describe(name: &str, of: &Type) -> &'static str {
    match name {
        "account" => "Name of the account",
        "agreement" => "Address of the agreement, 0x…",
        "app_type" => "Kind of work",
        "category" => "Kind of workload",
        "client" => "Account that bought the agreement",
        "command" => "Command to run [default: the image's command, or the built-in check]",
        "code" => "Name of the contract, e.g. clusterreg",
        "content" => "Content of the stored file; - reads standard input",
        "contract" | "tokencontract" => "Contract of the currency token",
        "contributor" => "Account to pay",
        "cpus" => "Number of CPUs to admit; no more are used or paid for [default: all]",
        "customer" => "Account that pays",
        "customer_signature" => {
            "The customer's signature of the canonical JSON, if another account signs the command"
        }
        "customer_tid" => "Number of the customer's account, if another account signs the command",
        "data_json" => "Additional data as a JSON object",
        "datadir" => {
            "URL of the data, or UUID of a stored directory; the protocol's jobs find it at `datadir`"
        }
        "description" => "Description of the account",
        "digest" => "Hash, 64 hex digits",
        "disk" => "Disk space for the volumes of reservations, in GiB [default: 0]",
        "disk_price" => "Price of reserved volumes, e.g. '0.001 ZIG/gib-hour' [default: free]",
        "dispatcher" => "Account of the dispatcher",
        "dispatcher_pay" => {
            "Additional pay for the dispatcher, by default the cluster, e.g. '0.1 ZIG/cpu-hour'"
        }
        "dtport" => "Port for data",
        "email" => "Email address",
        "endpoint" => "Endpoint of this worker, e.g. tcp://10.0.0.5:7021",
        "epoch" => "List only entries created after this time, in seconds since 1970",
        "error" => "Error message",
        "expires" => "Expiry time in seconds since 1970; 0 = never",
        "file" => "UUID of the stored file",
        "from" => "Account to transfer from",
        "fund" => "Amount to set aside for payments; it is locked immediately, e.g. '500.0000 ZIG'",
        "fundaccount" => "Account that provides the fund. The unspent amount is returned to it",
        "funder" => "Account that pays: the protocol's fund account",
        "global_workload_id" | "workload" | "workload_id" => {
            "The workload, as RESERVATION-NUMBER, e.g. 7-1"
        }
        "host" => "Host name of the account's machine",
        "idempotency_key" => "Key that makes repeating the command safe: it takes effect only once",
        "idle" => "List only workers without an agreement",
        "import" => "Number of the image import",
        "issuer" => "Account that may issue the token",
        "job" => "UUID of the job",
        "json" => "File with the reservation in JSON; - reads standard input",
        "length" => "Number of blocks; a block lasts about a second",
        "max_length" => "Maximum length of an agreement in blocks",
        "max_price" => "Maximum price of a worker per block, e.g. '0.001 ZIG'",
        "maximum_supply" => "Maximum supply, e.g. '1000000.0000 ZIG'",
        "memo" => "Reason for the transfer",
        "memory_price" => "Price of rented memory, e.g. '0.1 ZIG/gib-hour' [default: free]",
        "message" => "Human-readable message",
        "min_length" => "List only workers that accept agreements of this many blocks",
        "name" => "Name",
        "node" => "Name of the node [default: the only one]",
        "node_id" => "The node, as shown by zg ledger market workers",
        "note" => "Purpose of the token",
        "on_behalf_of" => "Account to act for (gateways and operators only)",
        "owner" => "Owner of the protocol",
        "parameters" => "Set an environment variable",
        "pay" => "Payment for each hour that a CPU is reserved, e.g. '1 ZIG/cpu-hour'",
        "pay_by_hand" => "Pay only when payout is called, instead of every minute",
        "port" => "Port of the endpoint",
        "price" if *of != Type::Money => {
            "Minimum price for a CPU, e.g. '1 ZIG/cpu-hour' [default: free]"
        }
        "price" => "Price per block (about a second), e.g. '0.001 ZIG'",
        "pubkey" => "Public key of the account, 64 hex digits",
        "quantity" => "Amount, e.g. '12.3456 ZIG'",
        "redundancy" => "Number of workers that do the same work [default: 1]",
        "registry_contract" => "Account of the registry contract",
        "reservation" | "reservation_id" => "Number of the reservation",
        "repository" => "Image to register, e.g. johncosta/redis, or file:UUID for a stored file",
        "researcher" => "Researcher that the work is for",
        "roles" => "Roles of the account; `none` removes all",
        "scope" => "Permissions of the token",
        "seconds" => "Time to add, in seconds",
        "shard" => "Number of the shard",
        "sign_orders" => {
            "Wait for your signature on each order, instead of accepting all at these prices"
        }
        "signature" => "Signature made elsewhere [default: made with the signing account's key]",
        "size" => "Size of the image in bytes",
        "state" | "status" => "State",
        "symbol" => "Symbol of the currency token, e.g. ZIG",
        "task_id" => "Number of the task",
        "tester" if *of == Type::Flag => {
            "Also act as a tester, which runs short checks alongside rented workers"
        }
        "tester" => "Account of a tester",
        "tid" => "Number of the account that made the signature [default: the signing account's]",
        "time" => "Duration in microseconds",
        "times" => "Number of times to run the task",
        "title" => "Title of the research",
        "to" if *of != Type::Name => "Projects and accounts that the node serves [default: all]",
        "to" => "Account that receives the money",
        "type" => "Role to pay for: worker or dispatcher",
        "value" => "Maximum total price, e.g. '0.2 ZIG'; the rest is returned",
        "worker" => "Account of the worker",
        "workers" => "Accounts to buy time from, one per redundant run [default: the cheapest]",
        _ => "",
    }
}
