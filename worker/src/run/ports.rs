//! Reserves the ports of members, from their request for a lease until their start.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;

use rustix::rand::{GetRandomFlags, getrandom};
use wire::gang::MemberAddress;
use wire::{Hash, JobId};

use super::RunState;
use crate::host::machine_name;

/// The reserved ports, by job and chunk. The program's port is closed first, so it is free by the
/// time the agent has bound its own port.
pub(super) type MemberPorts = BTreeMap<(JobId, u32), [TcpListener; 3]>;

impl RunState {
    pub(crate) fn bind_ports(
        &mut self,
        job: JobId,
        chunk: u32,
        cpus: u32,
    ) -> io::Result<MemberAddress> {
        let ip = self.host.ip;
        let of_program = gang::agent::listen(ip, 0)?;
        let of_files = gang::agent::listen(ip, 0)?;
        let of_agent = gang::agent::listen(ip, 0)?;

        let mut nonce = Hash::NIL;
        getrandom(&mut nonce.0, GetRandomFlags::empty())?;

        let address = MemberAddress {
            name: self.host.name.to_string(),
            host_name: machine_name(),
            ip: ip.to_string(),
            port: of_agent.local_addr()?.port(),
            free_port: of_program.local_addr()?.port(),
            files_port: of_files.local_addr()?.port(),
            cpus,
            has_sandbox: self.plan_of(job).has_sandbox(),
            nonce,
        };
        self.ports
            .insert((job, chunk), [of_program, of_files, of_agent]);
        Ok(address)
    }

    pub(crate) fn close_ports(&mut self, job: JobId, chunk: u32) {
        self.ports.remove(&(job, chunk));
    }
}
