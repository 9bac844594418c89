# Envoy with the filter, a Redis of its own for it, and a demo service. From the project's root:
#
#   make build && docker compose -f deploy/compose.yaml up
#
#   curl -i -H 'idempotency-key: order-1' -H 'x-account-id: alice' -d '{"amount":1200}' http://localhost:10000/payments
#   curl http://localhost:10000/count
#
# The first line twice gives one payment: the second answer has `idempotent-replayed: true`.
#
# Compose stops Envoy without a drain, which cuts off running payments: docs/operate/upgrade.md#restart-without-losing-requests

services:
  envoy:
    # The version of .envoy-version.
    image: envoyproxy/envoy:v1.40.2
    # The configuration names the module relative to this folder.
    working_dir: /etc/envoy
    command: [ envoy, -c, /etc/envoy/envoy.yaml, --reject-unknown-dynamic-fields ]
    volumes:
    - ./envoy.yaml:/etc/envoy/envoy.yaml:ro
    - ../dist/idempotency.wasm:/etc/envoy/dist/idempotency.wasm:ro
    ports:
    - "127.0.0.1:10000:10000"
    depends_on:
      redis: { condition: service_healthy }
      payments: { condition: service_started }
    # The image's user `envoy`.
    user: "101:101"
    read_only: true
    cap_drop: [ ALL ]
    security_opt: [ no-new-privileges:true ]
    restart: unless-stopped

  redis:
    image: redis:7.4-alpine
    # noeviction: an evicted record would run again. appendonly: a restart keeps what was acknowledged, but for the last second.
    command: [ redis-server, --maxmemory, 256mb, --maxmemory-policy, noeviction, --appendonly, "yes", --appendfsync, everysec ]
    volumes:
    - redis:/data
    healthcheck:
      test: [ CMD, redis-cli, ping ]
      interval: 2s
      timeout: 2s
      retries: 15
    restart: unless-stopped

  payments:
    image: python:3.13-alpine
    command: [ python3, -u, /srv/payments.py ]
    volumes:
    - ./payments.py:/srv/payments.py:ro
    read_only: true
    restart: unless-stopped

volumes:
  redis: {}
