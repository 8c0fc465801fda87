# Three servers for development. In this directory:
#   docker compose run --rm cli init /etc/ordain --development --hosts ordain-1,ordain-2,ordain-3     # once; builds the image
#   docker compose up --wait
name: ordain

x-container: &container
  image: ordain
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    ORDAIN_SET_LEDGER_PROFILE: laptop

x-server: &server
  <<: *container
  volumes: ["config:/etc/ordain:ro", "state:/var/lib/ordain"]
  stop_grace_period: 2m
  healthcheck:
    test: [CMD, /usr/bin/ordain, status, --check, --ignore-services]
    interval: 5s
    start_period: 1m

services:
  ordain-1:
    <<: *server
    command: [serve, --id, "1"]
    ports: ["127.0.0.1:7101:7101/udp"]
  ordain-2:
    <<: *server
    command: [serve, --id, "2"]
    ports: ["127.0.0.1:7103:7101/udp"]
  ordain-3:
    <<: *server
    command: [serve, --id, "3"]
    ports: ["127.0.0.1:7105:7101/udp"]
  # Needs app.key and app.secret; docs/operate/containers.md has the commands that make them.
  gateway:
    <<: *container
    command: [gateway, --key, /etc/ordain/app.key, --secret-file, /etc/ordain/app.secret, --listen, "0.0.0.0:7080"]
    profiles: [gateway]
    volumes: ["config:/etc/ordain:ro"]
    ports: ["127.0.0.1:7080:7080"]
    restart: on-failure
  cli:
    <<: *container
    build:
      context: ../..
      dockerfile: systemd/container/Containerfile
    profiles: [cli]
    volumes: ["config:/etc/ordain"]

volumes:
  config:
  state:
