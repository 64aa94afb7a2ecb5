# Three nodes:  docker compose up --build --wait
# Clients on this machine connect to localhost:9092,localhost:9102,localhost:9112.
# Containers in the same network connect to node1:19092,node2:19092,node3:19092.
# The schema registry is at http://127.0.0.1:8081 (8091, 8101); for containers at http://node1:8081 (node2, node3).
# For a link that logs you in to the console:  docker compose exec node1 chronik console
# Commands that change nodes run in a container, too:  docker compose exec node1 chronik rebalance
# For clients on other machines, set CHRONIK_ADVERTISED_HOST to the name of this machine.
name: chronik

x-node: &node
  image: chronik:latest
  pull_policy: never  # node1 builds it for all
  restart: unless-stopped
  stop_grace_period: 30s

x-environment: &environment
  CHRONIK_CLUSTER_ENABLED: "true"
  CHRONIK_SEED_NODES: 1@node1:9093,2@node2:9093,3@node3:9093
  CHRONIK_DATA_DIR: /var/lib/chronik/data
  CHRONIK_KAFKA_SETUP: "true"
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTAINERS:PLAINTEXT
  CHRONIK_SCHEMA_REGISTRY_PORT: "8081"
  CHRONIKCTL_BOOTSTRAP_SERVERS: 127.0.0.1:19092  # the first listener names addresses of the host
  CHRONIK_ADMIN_TOKEN: ${CHRONIK_ADMIN_TOKEN:-}  # if set, `chronik --token` can change nodes from anywhere
  CHRONIK_WAL_PROFILE: ${CHRONIK_WAL_PROFILE:-high}
  CHRONIK_LOG: ${CHRONIK_LOG:-info}

services:
  node1:
    <<: *node
    build:
      context: .
      dockerfile: deploy/Dockerfile
      args:
        REVISION: ${REVISION:-}  # for `chronik version`
    environment:
      <<: *environment
      CHRONIK_NODE_ID: "1"
      CHRONIK_ADVERTISED_NODE_ADDR: node1:9093
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTAINERS://:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://${CHRONIK_ADVERTISED_HOST:-localhost}:9092,CONTAINERS://node1:19092
      CHRONIK_ADMIN_PORT: "8080"
    ports: ["9092:9092", "8080:8080", "127.0.0.1:8081:8081"]
    volumes: ["node1:/var/lib/chronik"]

  node2:
    <<: *node
    environment:
      <<: *environment
      CHRONIK_NODE_ID: "2"
      CHRONIK_ADVERTISED_NODE_ADDR: node2:9093
      KAFKA_LISTENERS: PLAINTEXT://:9102,CONTAINERS://:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://${CHRONIK_ADVERTISED_HOST:-localhost}:9102,CONTAINERS://node2:19092
      CHRONIK_ADMIN_PORT: "8090"
    ports: ["9102:9102", "8090:8090", "127.0.0.1:8091:8081"]
    volumes: ["node2:/var/lib/chronik"]

  node3:
    <<: *node
    environment:
      <<: *environment
      CHRONIK_NODE_ID: "3"
      CHRONIK_ADVERTISED_NODE_ADDR: node3:9093
      KAFKA_LISTENERS: PLAINTEXT://:9112,CONTAINERS://:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://${CHRONIK_ADVERTISED_HOST:-localhost}:9112,CONTAINERS://node3:19092
      CHRONIK_ADMIN_PORT: "8100"
    ports: ["9112:9112", "8100:8100", "127.0.0.1:8101:8081"]
    volumes: ["node3:/var/lib/chronik"]

volumes:
  node1:
  node2:
  node3:
