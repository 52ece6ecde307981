# `packaging/make home-assistant` adds the program, and sets `version` and `arch` to match it.
name: FlockMQ
slug: flockmq
description: MQTT broker that accepts the users of Home Assistant
version: "0"
arch: [aarch64, amd64]
startup: system
timeout: 90
# A copy of the data directory is consistent only while the node is stopped.
backup: cold
auth_api: true
discovery: [mqtt]
services: ["mqtt:provide"]
map: [ssl, addon_config]
ports:
  1883/tcp: 1883
  8883/tcp: 8883
ports_description:
  1883/tcp: MQTT
  8883/tcp: MQTT over TLS
options:
  logins: []
  ssl: false
  certfile: fullchain.pem
  keyfile: privkey.pem
  log_level: info
schema:
  logins:
    - username: str
      password: password
  ssl: bool
  certfile: str
  keyfile: str
  log_level: list(error|warn|info|debug)
