# Settings shared by the services of all three directories.

services:
  process:
    # `cargo xtask dist image` makes it.
    image: ziggurat:0.4.0-dev
    # Processes bind the addresses by which others reach their machine.
    network_mode: host
    restart: unless-stopped
    volumes:
      - /srv/zg:/srv/zg
    working_dir: /srv/zg
    environment:
      ZG_CLUSTER: /srv/zg

  # Creates a single-machine cluster, unless cluster files already exist.
  cluster:
    extends:
      service: process
    restart: "no"
    command:
      - sh
      - -c
      - >-
        ls */settings.toml >/dev/null 2>&1 || zg cluster init .
        --master m1=127.0.0.1
        --loadbalancer lb1=127.0.0.1 --loadbalancer lb2=127.0.0.1:7102
        --storage s1=127.0.0.1 --storage s2=127.0.0.1:7203
        --worker w1=127.0.0.1 --gateway gateway=127.0.0.1
