# Three nodes behind HAProxy, which terminates TLS on port 8883. In this directory:
#
#     ./make-secrets
#     docker compose up --wait
#     docker compose exec node1 flockmq users add phone
#
# To restore a backup into new volumes, start with `WAIT_FOR_RESTORE=true docker compose up -d`; see docs/backup.md.
name: flockmq

x-node: &node
  build: ../..
  restart: unless-stopped
  # This is longer than cluster.drain_timeout.
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: { nofile: 262144 }
  configs: [{ source: node, target: /etc/flockmq/flockmq.toml }]
  secrets: [cluster, token]

services:
  node1:
    <<: *node
    environment:
      FLOCKMQ__NODE__NAME: node1
      FLOCKMQ__NODE__WAIT_FOR_RESTORE: ${WAIT_FOR_RESTORE:-false}
      FLOCKMQ__CLUSTER__LISTEN: 172.29.83.11:7946
      FLOCKMQ_TOKEN_FILE: /run/secrets/token
    networks: { flock: { ipv4_address: 172.29.83.11 } }
    volumes: ["node1:/var/lib/flockmq"]
    ports: ["127.0.0.1:8080:8080"]
  node2:
    <<: *node
    environment:
      FLOCKMQ__NODE__NAME: node2
      FLOCKMQ__NODE__WAIT_FOR_RESTORE: ${WAIT_FOR_RESTORE:-false}
      FLOCKMQ__CLUSTER__LISTEN: 172.29.83.12:7946
      FLOCKMQ_TOKEN_FILE: /run/secrets/token
    networks: { flock: { ipv4_address: 172.29.83.12 } }
    volumes: ["node2:/var/lib/flockmq"]
    ports: ["127.0.0.1:8081:8080"]
  node3:
    <<: *node
    environment:
      FLOCKMQ__NODE__NAME: node3
      FLOCKMQ__NODE__WAIT_FOR_RESTORE: ${WAIT_FOR_RESTORE:-false}
      FLOCKMQ__CLUSTER__LISTEN: 172.29.83.13:7946
      FLOCKMQ_TOKEN_FILE: /run/secrets/token
    networks: { flock: { ipv4_address: 172.29.83.13 } }
    volumes: ["node3:/var/lib/flockmq"]
    ports: ["127.0.0.1:8082:8080"]
  haproxy:
    image: haproxy:3.2-alpine
    restart: unless-stopped
    cap_drop: [ALL]
    # HAProxy derives its connection limit and its memory use from this number.
    ulimits: { nofile: 262144 }
    # The default signal of the image would wait for MQTT clients to leave.
    stop_signal: SIGTERM
    depends_on: [node1, node2, node3]
    environment:
      FLOCKMQ_PEM: /run/secrets/pem
      FLOCKMQ_NODE1: 172.29.83.11:1883
      FLOCKMQ_NODE2: 172.29.83.12:1883
      FLOCKMQ_NODE3: 172.29.83.13:1883
      FLOCKMQ_HTTP1: "8080"
      FLOCKMQ_HTTP2: "8080"
      FLOCKMQ_HTTP3: "8080"
    configs: [{ source: haproxy, target: /usr/local/etc/haproxy/haproxy.cfg }]
    secrets: [pem]
    networks: { flock: { ipv4_address: 172.29.83.10 } }
    ports: ["8883:8883"]

# The addresses are fixed, so that the nodes trust the PROXY header of HAProxy alone.
networks:
  flock: { ipam: { config: [{ subnet: 172.29.83.0/24 }] } }

volumes: { node1: {}, node2: {}, node3: {} }

configs:
  node: { file: node.toml }
  haproxy: { file: ../../config/haproxy.cfg }

secrets:
  cluster: { file: secrets/cluster }
  token: { file: secrets/token }
  pem: { file: secrets/server.pem }
