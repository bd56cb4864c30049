# Three nodes on one machine; see docs/operations/installing.md.
x-node: &node
  build: { context: .., dockerfile: deploy/Containerfile }
  command: [--config, /etc/cratepy/crate.yml, -Cmemory.limit=2gb]
  configs: [{ source: settings, target: /etc/cratepy/crate.yml }]
  environment:
    CLUSTER_SECRET: ${CLUSTER_SECRET:?a long random text}
    CRATEPY_PASSWORD: ${CRATEPY_PASSWORD:?the password of the user admin}
  # A container runs one process for each 2 GiB of memory.limit, up to the number of its processors.
  # A node can exceed that budget for a moment, so keep this limit a quarter higher.
  mem_limit: 2560m
  restart: unless-stopped
  stop_grace_period: 1m

services:
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:4200:4200", "127.0.0.1:5432:5432"]
    volumes: ["data1:/data"]
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:4201:4200", "127.0.0.1:5433:5432"]
    volumes: ["data2:/data"]
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:4202:4200", "127.0.0.1:5434:5432"]
    volumes: ["data3:/data"]

configs:
  settings: { file: crate.yml }

volumes: { data1: {}, data2: {}, data3: {} }
