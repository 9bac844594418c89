# A sample service behind the filter, with PostgreSQL and the console. It is for trying the filter: see README.md.
# For production, follow docs/deploy/compose.md.
#
#   docker compose up --wait           starts it. Add --build after you have changed or updated the clone
#   docker compose down --volumes      removes it, with its records
#
# The settings belong to you, and not to the container's user, so a command reads them only if you name the file:
#
#   docker compose exec envoy idempotency list --config idempotency.yaml
#
# If a port is taken, set PROXY_PORT or CONSOLE_PORT.
name: envoy-idempotency

services:
  envoy:
    build: .
    image: envoy-idempotency
    # No registry has this image.
    pull_policy: never
    # The log has the console's URL with this port, so the port is the same inside and outside.
    command: [ idempotency, run, --config, idempotency.yaml, --console, "0.0.0.0:${CONSOLE_PORT:-10001}" ]
    environment:
      PGPASSWORD: only-for-trying
    volumes:
    # Mount the folder. If you mount only the file, `run` misses the changes of an editor that replaces the file.
    - ./examples/try:/etc/idempotency:ro
    ports:
    - "127.0.0.1:${PROXY_PORT:-10000}:10000"
    - "127.0.0.1:${CONSOLE_PORT:-10001}:${CONSOLE_PORT:-10001}"
    healthcheck:
      test: [ CMD, healthcheck, "http://127.0.0.1:9090/readyz" ]
      interval: 2s
      start_period: 2m
    # `run` lets the running payments finish. By default, Compose would kill it after 10 seconds, which blocks them.
    stop_grace_period: 4m
    # `docker compose down` stops `run` before these containers.
    depends_on:
      payments: { condition: service_healthy }
      postgres: { condition: service_healthy }

  payments:
    image: python:3.15-slim
    command: [ python3, -u, /srv/service.py, "0.0.0.0:3000" ]
    # The service has no handler for SIGTERM, so it would ignore that signal as the container's first process.
    init: true
    volumes:
    - ./examples/service.py:/srv/service.py:ro
    healthcheck:
      test: [ CMD, python3, -c, "import socket; socket.create_connection(('127.0.0.1', 3000))" ]
      interval: 2s
      start_period: 1m
    stop_grace_period: 4m

  postgres:
    image: postgres:17
    environment:
      POSTGRES_USER: idempotency
      POSTGRES_PASSWORD: only-for-trying
      POSTGRES_DB: payments
    volumes:
    # Without a named volume, `docker compose down` loses the records, and the retries of earlier payments run again.
    - records:/var/lib/postgresql/data
    healthcheck:
      # While the image creates the database, a temporary server answers, but not over TCP.
      test: [ CMD, pg_isready, --host, 127.0.0.1, --username, idempotency, --dbname, payments ]
      interval: 2s
      start_period: 1m

volumes:
  records: {}
