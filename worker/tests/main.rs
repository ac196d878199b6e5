//! The tests of the worker, one file for each subject.

mod assignment;
mod credit;
mod health;
mod lease;
mod life;
mod neighbours;
mod range;
mod registration;
mod result;
mod saves;
mod scenario;
mod seed;
mod shell_cache;
mod shell_fetcher;
mod shell_group;
mod shell_integrity;
mod shell_memory;
mod shell_mount;
mod shell_sandbox;
mod shell_seed_load_balancer;
mod shell_slot;
mod shell_stage;
mod shell_trouble;
mod shell_worker;
mod site;
