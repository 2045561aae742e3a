# A three-node trial cluster on one machine: docker compose -f deploy/compose.yaml up
# Clients connect to localhost:5000, 5001 or 5002, with the files ca.pem and password from /etc/trellis of any node.
# See docs/guides/KUBERNETES.md#build-the-image.
x-image: &image
  image: trellis:0.6.0
  build:
    context: ..
    dockerfile: deploy/Dockerfile

x-secrets: &secrets
  TRELLIS_PASSWORD_FILE: /etc/trellis/password
  TRELLIS_CLUSTER_KEY_FILE: /etc/trellis/cluster.key
  TRELLIS_TLS_CA: /etc/trellis/ca.pem

x-node: &node
  <<: *image
  command: ["5000", "a:5000", "b:5000", "c:5000"]
  depends_on:
    setup: {condition: service_completed_successfully}
  # A node that has left the cluster exits with 0 and must not be restarted.
  restart: on-failure
  stop_grace_period: 15s
  ulimits:
    nofile: 65536
  healthcheck:
    test: ["CMD-SHELL", "trellis-cli --tls-ca /etc/trellis/ca.pem --password-file /etc/trellis/password health"]
    interval: 5s
    start_period: 30s

services:
  # Creates the secrets that are missing. The volume is mounted where it inherits the nodes' user as its owner.
  setup:
    <<: *image
    entrypoint:
      - sh
      - -ec
      - |
        cd /var/lib/trellis
        umask 077
        for file in password cluster.key; do [ -s $$file ] || head -c 33 /dev/urandom | base64 > $$file; done
        [ -e ca.pem ] || trellis-cli certs init .
        for node in a b c; do [ -e $$node.pem ] || trellis-cli certs node . $$node $$node; done
    volumes: ["secrets:/var/lib/trellis"]
  a:
    <<: *node
    hostname: a
    environment:
      <<: *secrets
      TRELLIS_NODE_ID: a
      TRELLIS_ADVERTISE: a
      TRELLIS_TLS_CERT: /etc/trellis/a.pem
      TRELLIS_TLS_KEY: /etc/trellis/a-key.pem
    ports: ["127.0.0.1:5000:5000", "127.0.0.1:15000:15000"]
    volumes: ["data-a:/var/lib/trellis", "secrets:/etc/trellis:ro"]
  b:
    <<: *node
    hostname: b
    environment:
      <<: *secrets
      TRELLIS_NODE_ID: b
      TRELLIS_ADVERTISE: b
      TRELLIS_TLS_CERT: /etc/trellis/b.pem
      TRELLIS_TLS_KEY: /etc/trellis/b-key.pem
    ports: ["127.0.0.1:5001:5000", "127.0.0.1:15001:15000"]
    volumes: ["data-b:/var/lib/trellis", "secrets:/etc/trellis:ro"]
  c:
    <<: *node
    hostname: c
    environment:
      <<: *secrets
      TRELLIS_NODE_ID: c
      TRELLIS_ADVERTISE: c
      TRELLIS_TLS_CERT: /etc/trellis/c.pem
      TRELLIS_TLS_KEY: /etc/trellis/c-key.pem
    ports: ["127.0.0.1:5002:5000", "127.0.0.1:15002:15000"]
    volumes: ["data-c:/var/lib/trellis", "secrets:/etc/trellis:ro"]

# Some tools mistake a one-letter volume name for a drive letter.
volumes:
  secrets:
  data-a:
  data-b:
  data-c:
