# Three nodes for development: docker compose -f deploy/compose.yaml up --build
# Clients on the host use localhost:19092, and those in this network ottla-1:9092. Nobody has to log in.
# The schema registry is at http://localhost:18081, and in this network at http://ottla-1:8081.
name: ottla

x-node: &node
  image: ottla
  pull_policy: never
  stop_grace_period: 45s
  healthcheck:
    test: [CMD, ottla, cluster, health, --wait=1s, --timeout, 4s]
    interval: 10s

x-options: &options
  OTTLA_CLUSTER_ID: b3R0bGEtY29tcG9zZS0wMQ
  OTTLA_PROCESS_ROLES: broker,controller
  OTTLA_LISTENERS: NETWORK://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093,HOST://0.0.0.0:9094
  OTTLA_LISTENER_SECURITY_PROTOCOL_MAP: NETWORK:PLAINTEXT,CONTROLLER:PLAINTEXT,HOST:PLAINTEXT
  OTTLA_INTER_BROKER_LISTENER_NAME: NETWORK
  OTTLA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  OTTLA_CONTROLLER_QUORUM_VOTERS: 1@ottla-1:9093,2@ottla-2:9093,3@ottla-3:9093
  OTTLA_SCHEMA_REGISTRY_LISTENER: 0.0.0.0:8081
  # Without this the console would serve no other machine, and the host is one.
  OTTLA_HTTP_CLIENT_LISTENER: HOST

services:
  ottla-1:
    <<: *node
    # Only here: several builds of one tag collide.
    build: { context: .., dockerfile: deploy/Containerfile }
    pull_policy: build
    environment:
      <<: *options
      OTTLA_NODE_ID: "1"
      OTTLA_ADVERTISED_LISTENERS: NETWORK://ottla-1:9092,HOST://localhost:19092
    ports: ["127.0.0.1:19092:9094", "127.0.0.1:18092:8092", "127.0.0.1:18081:8081"]
    volumes: ["data-1:/var/lib/ottla"]
  ottla-2:
    <<: *node
    environment:
      <<: *options
      OTTLA_NODE_ID: "2"
      OTTLA_ADVERTISED_LISTENERS: NETWORK://ottla-2:9092,HOST://localhost:29092
    ports: ["127.0.0.1:29092:9094", "127.0.0.1:28092:8092", "127.0.0.1:28081:8081"]
    volumes: ["data-2:/var/lib/ottla"]
  ottla-3:
    <<: *node
    environment:
      <<: *options
      OTTLA_NODE_ID: "3"
      OTTLA_ADVERTISED_LISTENERS: NETWORK://ottla-3:9092,HOST://localhost:39092
    ports: ["127.0.0.1:39092:9094", "127.0.0.1:38092:8092", "127.0.0.1:38081:8081"]
    volumes: ["data-3:/var/lib/ottla"]

volumes:
  data-1:
  data-2:
  data-3:
