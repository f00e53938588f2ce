# Three nodes on one machine, with TLS and a password that the first start creates: docs/operate/packages.md
#
#   docker compose up --build --wait
#   docker compose exec node1 flotilla status

name: flotilla

x-container: &container
  image: localhost/flotilla
  # The image is built here, and is in no registry.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    certs:
      condition: service_completed_successfully
  environment:
    FLOTILLA_PEERS: 1=node1:7101,2=node2:7101,3=node3:7101
    FLOTILLA_CERTS: /etc/flotilla/certs
    FLOTILLA_PASSWORD_FILE: /etc/flotilla/certs/password
  healthcheck:
    # BusyBox ignores no_proxy, so `-Y off` keeps the check away from an http_proxy.
    test: [CMD, wget, -q, -Y, "off", -O, "-", "http://127.0.0.1:7201/readyz"]
    interval: 5s
    start_period: 1m
  # A node sizes its memtables and caches by the limit. Without one, each would plan with the whole machine.
  mem_limit: 2g
  restart: unless-stopped
  stop_grace_period: 1m
  ulimits:
    nofile: 65536

services:
  # Creates the CA, certificate and password if they are missing, then exits. The nodes do not mount the CA key's volume.
  certs:
    <<: *container
    build:
      context: ../..
      dockerfile: configs/docker/Dockerfile
    network_mode: none
    working_dir: /etc/flotilla
    entrypoint: [sh, -ec]
    command:
      - |
        umask 077
        test -f authority/ca.crt || flotilla cert ca --certs authority
        test -f certs/tls.crt || flotilla cert node --certs authority --out certs --host node1,node2,node3
        test -s certs/password || head -c 32 /dev/urandom | sha256sum | cut -c 1-48 > certs/password
    healthcheck:
      disable: true
    volumes: ["authority:/etc/flotilla/authority", "certs:/etc/flotilla/certs"]

  # `flotilla import` keeps a piped dump in /tmp. That is a volume, since a tmpfs would count against the memory limit.
  node1:
    <<: *node
    command: [serve, --node-id, "1"]
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7201:7201"]
    volumes: ["node1:/var/lib/flotilla", "certs:/etc/flotilla/certs:ro", /tmp]

  node2:
    <<: *node
    command: [serve, --node-id, "2"]
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7202:7201"]
    volumes: ["node2:/var/lib/flotilla", "certs:/etc/flotilla/certs:ro", /tmp]

  node3:
    <<: *node
    command: [serve, --node-id, "3"]
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7203:7201"]
    volumes: ["node3:/var/lib/flotilla", "certs:/etc/flotilla/certs:ro", /tmp]

volumes:
  authority:
  certs:
  node1:
  node2:
  node3:
