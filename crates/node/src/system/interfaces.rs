//! The network interfaces of this machine, and their addresses.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

/// Returns the addresses at which other machines may reach this one. IPv4 addresses come first, and
/// within each family, interfaces with a carrier come first.
pub(crate) fn interface_addresses() -> Vec<IpAddr> {
    let mut found = interfaces();
    found.retain(|interface| match interface.ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    });
    found.sort_by_key(|interface| (interface.ip.is_ipv6(), !interface.has_link));
    found.into_iter().map(|interface| interface.ip).collect()
}

/// Returns the name of the network interface that has this address.
pub fn interface_with(ip: IpAddr) -> Option<String> {
    let found = interfaces().into_iter().find(|it| it.ip == ip);
    found.map(|interface| interface.name)
}

/// An address of a network interface that is up.
struct Interface {
    name: String,
    ip: IpAddr,
    has_link: bool,
}

fn interfaces() -> Vec<Interface> {
    let mut found = Vec::new();
    for interface in getifaddrs().into_iter().flatten() {
        if let Some(ip) = interface.address.as_ref().and_then(ip_of)
            && interface.flags.contains(InterfaceFlags::IFF_UP)
        {
            found.push(Interface {
                name: interface.interface_name,
                ip,
                has_link: interface.flags.contains(InterfaceFlags::IFF_RUNNING),
            });
        }
    }
    found
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    match address.as_sockaddr_in() {
        Some(address) => Some(address.ip().into()),
        None => Some(address.as_sockaddr_in6()?.ip().into()),
    }
}
