//! Everything that the tests share. Start reading at `Dev`, which starts a cluster.

mod command;
mod dev;
mod disk;
mod gate;
mod http;
mod image;
#[macro_use]
mod machine;
mod metrics;
mod network;
mod openapi;
mod operator;
mod people;
mod processes;
mod wait;

pub use command::{CommandOutput, ZG, command, copy_program, role_command, run, run_within, zg};
pub use dev::Dev;
pub use disk::{Directory, SmallDisk, short_directory, with_own_scratch};
pub use gate::Gate;
pub use http::{Http, check_all_lists, curl};
pub use image::an_image;
pub use machine::Machine;
pub use metrics::{address_of, fetch, sample, scrape};
pub use network::{connect, free_port, reserve_zeromq};
pub use operator::Operator;
pub use people::{balance, shell, typed, with_ann_and_bob, worker_of};
pub use processes::{
    Mark, Process, command_lines, descendants, mounts_of, processes_of, signal, try_signal,
};
pub use wait::{SOON, until, wait_for, wait_until};
pub use xtask::PATH;
