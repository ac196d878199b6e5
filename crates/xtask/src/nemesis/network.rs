//! A network of machines, as network namespaces: each has an address and a link to a router, which
//! can drop traffic between any two of them.

use crate::{Result, output, shell};
use std::path::Path;
use std::process::Command;

/// Creates a router, and a machine for each argument. The router's link to a machine has the
/// machine's name.
const CREATE: &str = r#"
mkdir -p /run/netns
mount -t tmpfs nemesis /run/netns
ip netns add router
nsenter --net=/run/netns/router sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
nsenter --net=/run/netns/router nft '
    add table inet nemesis
    add set inet nemesis cut { type ifname . ifname; }
    add chain inet nemesis pass { type filter hook forward priority 0; }
    add rule inet nemesis pass iifname . oifname @cut drop'
number=0
for name do
    ip netns add $name
    ip link add eth0 netns $name type veth peer name $name netns router
    ip -n router address add 10.77.$number.1/24 dev $name
    ip -n router link set $name up
    ip -n $name address add 10.77.$number.2/24 dev eth0
    ip -n $name link set eth0 up
    ip -n $name link set lo up
    ip -n $name route add default via 10.77.$number.1
    number=$((number + 1))
done"#;

/// Creates machines with these names.
pub(super) fn create(names: &[&str]) -> Result {
    shell(CREATE, names)
}

/// The address of a machine, by its position in the names given to `create`.
pub(super) fn address(position: usize) -> String {
    format!("10.77.{position}.2")
}

/// Drops all traffic from each machine of `from` to each of `to`, until `heal`.
pub(super) fn cut(from: &[&str], to: &[&str]) -> Result {
    let pairs = from
        .iter()
        .flat_map(|from| to.iter().map(move |to| (from, to)))
        .filter(|(from, to)| from != to);
    let pairs: Vec<String> = pairs
        .map(|(from, to)| format!("\"{from}\" . \"{to}\""))
        .collect();
    nft(&format!(
        "add element inet nemesis cut {{ {} }}",
        pairs.join(", ")
    ))
}

pub(super) fn heal() -> Result {
    nft("flush set inet nemesis cut")
}

/// Runs a command of nftables on the router.
fn nft(command: &str) -> Result {
    output("nsenter", &["--net=/run/netns/router", "nft", command]).map(drop)
}

/// Returns a command that runs a program on a simulated machine. The wrappers `exec` the program,
/// so it has the pid of the spawned child. The kernel kills it when this process ends.
pub(super) fn command(name: &str, program: &Path) -> Command {
    let mut command = xtask::isolated_command("nsenter", &super::machines::dir());
    command
        .arg(format!("--net=/run/netns/{name}"))
        .args(["--", "setpriv", "--pdeathsig", "KILL", "--"])
        .arg(program);
    command
}
