# Three simulated machines, a to c, each with a node and the standby of another node. See docs/guides/containers.md.
name: orochi

x-environment: &environment
  POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD to the password for the user postgres}
  # Below the volume's root, because cloning and rewinding need room next to it.
  PGDATA: /var/lib/postgresql/orochi
  OROCHI_SHARED_DIR: /var/lib/orochi

x-container: &container
  image: ${OROCHI_IMAGE:-orochi:18}
  pull_policy: never
  user: postgres
  init: true
  environment: *environment

x-server: &server
  <<: *container
  # A superseded primary exits with status 0, and comes back as a standby.
  restart: unless-stopped
  stop_grace_period: 1m
  shm_size: 1gb
  healthcheck:
    test: [CMD, orochi-compose, status]
    interval: 15s
    start_period: 5m

x-standby: &standby
  <<: *server
  depends_on:
    setup: {condition: service_completed_successfully}

# A server is named after its machine and its node, because its role changes.
services:
  a1:
    <<: *server
    command: [orochi-compose, server, a, a1, b1]
    ports: ["127.0.0.1:7301:5432"]
    volumes: ["a1:/var/lib/postgresql", "shared:/var/lib/orochi"]
  b2:
    <<: *server
    command: [orochi-compose, server, b, b2, c2]
    ports: ["127.0.0.1:7302:5432"]
    volumes: ["b2:/var/lib/postgresql", "shared:/var/lib/orochi"]
  c3:
    <<: *server
    command: [orochi-compose, server, c, c3, a3]
    ports: ["127.0.0.1:7303:5432"]
    volumes: ["c3:/var/lib/postgresql", "shared:/var/lib/orochi"]
  setup:
    <<: *container
    command: [orochi-compose, setup, a1, b2, c3]
    depends_on: [a1, b2, c3]
    volumes: ["shared:/var/lib/orochi"]
  b1:
    <<: *standby
    command: [orochi-compose, server, b, b1, a1]
    ports: ["127.0.0.1:7304:5432"]
    volumes: ["b1:/var/lib/postgresql", "shared:/var/lib/orochi"]
  c2:
    <<: *standby
    command: [orochi-compose, server, c, c2, b2]
    ports: ["127.0.0.1:7305:5432"]
    volumes: ["c2:/var/lib/postgresql", "shared:/var/lib/orochi"]
  a3:
    <<: *standby
    command: [orochi-compose, server, a, a3, c3]
    ports: ["127.0.0.1:7306:5432"]
    volumes: ["a3:/var/lib/postgresql", "shared:/var/lib/orochi"]

volumes:
  a1:
  b2:
  c3:
  b1:
  c2:
  a3:
  shared:
