//! The tests of the load balancer, one file for each subject.

mod dispatch;
mod link;
mod placement;
mod protocol;
mod scenario;
mod shell_loadbalancer;
mod watch;
