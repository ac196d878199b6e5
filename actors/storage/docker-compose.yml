# Two storage nodes, each with its own volume. The first start copies its keys there.

services:
  cluster:
    extends:
      file: ../process.yml
      service: cluster

  storage-primary:
    extends:
      file: ../process.yml
      service: process
    command: sh -c 'cp -n s1/* /data && exec zg-storage /data/settings.toml'
    volumes:
      - primary:/data
    depends_on: &cluster
      cluster:
        condition: service_completed_successfully

  storage-auxiliary:
    extends:
      file: ../process.yml
      service: process
    command: sh -c 'cp -n s2/* /data && exec zg-storage /data/settings.toml'
    volumes:
      - auxiliary:/data
    depends_on: *cluster

volumes:
  primary:
  auxiliary:
