# The processes that accept jobs and dispatch their chunks: a master, two load balancers and the gateway.

services:
  cluster:
    extends:
      file: ../process.yml
      service: cluster

  master:
    extends:
      file: ../process.yml
      service: process
    command: zg-master m1/settings.toml
    depends_on: &cluster
      cluster:
        condition: service_completed_successfully

  # The first one to register becomes primary; the other takes over when it is lost.
  loadbalancer-primary:
    extends:
      file: ../process.yml
      service: process
    command: zg-loadbalancer lb1/settings.toml
    depends_on: *cluster

  loadbalancer-auxiliary:
    extends:
      file: ../process.yml
      service: process
    command: zg-loadbalancer lb2/settings.toml
    depends_on: *cluster

  gateway:
    extends:
      file: ../process.yml
      service: process
    command: zg-gateway gateway/settings.toml
    # Lets tasks use images built on this machine. Anyone who compromises the gateway then controls the machine.
    # volumes: [/run/docker.sock:/run/docker.sock]
    depends_on: *cluster
