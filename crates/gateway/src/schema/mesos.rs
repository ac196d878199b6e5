//! The cluster in the format of the Mesos API.

use crate::field::FieldType::{AnyObject, Flag, Float, Integer, List, Map, Nullable, Text};
use crate::field::{PAIRS, objects};
use crate::schema::ledger::LARGE;

objects! {
    pub AGENTS "MesosAgents" {
        "slaves": List(&AGENT), "The workers";
        "recovered_slaves": List(&AGENT), "Always empty";
    }
    AGENT "MesosAgent" {
        "id": Text, "UUID of the worker";
        "hostname": Text, "Name of the worker";
        "port": Integer, "Port of its endpoint, or 5051";
        "pid": Text, "Its address as Mesos writes it";
        "active": Flag, "True if the worker accepts work";
        "registered_time": Nullable(&Float), "Always null";
        "resources": Map(&Float), "cpus, and mem in MiB. disk and gpus are 0";
        "used_resources": Map(&Float), "cpus in use. The others are 0";
        "attributes": PAIRS, "Its account, if it has one";
        "contributions": List(&CONTRIBUTION), "Its work for each researcher";
    }
    CONTRIBUTION "MesosContribution" {
        "type": Text, "worker or dispatcher";
        "researcher": Text, "Account of the researcher";
        "total_time": LARGE, "CPU time in microseconds";
        "unpaid_time": LARGE, "The part that is not paid yet";
    }
    pub STATE "MesosState" {
        "id": Nullable(&Text), "UUID of the cluster";
        "version": Text, "Version of the gateway";
        "leader": Nullable(&Text), "Address of the leading master";
        "activated_slaves": Integer, "Number of workers that accept work";
        "deactivated_slaves": Integer, "Number of the other workers";
        "masters": List(&DISPATCHER), "The load balancers";
        "slaves": List(&AGENT), "The workers";
    }
    DISPATCHER "MesosMaster" {
        "id": Text, "UUID of the load balancer";
        "hostname": Text, "Name of the load balancer";
        "active": Flag, "True if the load balancer is up";
        "attributes": PAIRS, "Its account, if it has one";
        "contributions": List(&CONTRIBUTION), "Its work for each researcher";
    }
    pub TASKS "MesosTasks" {
        "tasks": List(&TASK), "Chunks";
    }
    TASK "MesosTask" {
        "id": Text, "JOB_UUID.CHUNK.ATTEMPT";
        "name": Text, "Name or command of the job";
        "framework_id": Text, "Always ziggurat";
        "slave_id": Nullable(&Text), "UUID of the worker";
        "state": Text, "TASK_STAGING, TASK_RUNNING, TASK_FINISHED, TASK_FAILED or TASK_KILLED";
        "resources": Map(&Float), "Always 1 cpu and 0 mem";
    }
    pub RESPONSE "MesosResponse" {
        "type": Text, "The call";
        "get_agents"?: AnyObject, "The response to GET_AGENTS, as Mesos defines it";
        "get_tasks"?: Map(&List(&TASK)), "The response to GET_TASKS: pending_tasks, tasks and completed_tasks";
    }
}
