# One worker per machine. Set WORKER to use a name other than w1, as in `WORKER=w2 docker-compose up -d`.

services:
  cluster:
    extends:
      file: ../process.yml
      service: cluster

  worker:
    extends:
      file: ../process.yml
      service: process
    command: zg-worker ${WORKER:-w1}/settings.toml
    # It mounts inputs, limits the memory of each chunk and starts containers inside its own.
    privileged: true
    devices:
      - /dev/fuse
    depends_on:
      cluster:
        condition: service_completed_successfully
