//! Everything that the tests share. Start reading at `Dev`, which starts a cluster.

mod command;
mod dev;
mod disk;
mod http;
mod image;
mod metrics;
mod network;
mod openapi;
mod operator;
mod people;
mod processes;
mod wait;

pub use command::{CommandOutput, PATH, ZG, copy_program, path_with_zg, role_command, run, zg};
pub use dev::Dev;
pub use disk::{Folder, SmallDisk, short_folder, with_own_scratch};
pub use http::{Http, check_all_lists, curl};
pub use image::an_image;
pub use metrics::{address_of, fetch, sample, scrape};
pub use network::{connect, free_port, isolate_network, reserve_zeromq};
pub use operator::Operator;
pub use people::{balance, shell, typed, with_ann_and_bob, worker_of};
pub use processes::{
    Mark, Process, command_lines, descendants, mounts_of, processes_of, signal, try_signal,
};
pub use wait::{SOON, until, wait_for};
