# Your own Envoy with the filter, a service and PostgreSQL. docs/deploy/compose.md has the commands that start it.

services:
  envoy:
    image: envoy-idempotency
    command: idempotency run --admin-listen 0.0.0.0:9090
    # The owner of the folder `envoy`, as `id -u` and `id -g` print it. With rootless Docker, that is "0:0".
    user: "1000:1000"
    volumes:
    - ./envoy:/etc/idempotency
    ports:
    - "127.0.0.1:10000:10000"
    stop_grace_period: 4m
    healthcheck:
      test: [ CMD, healthcheck, "http://127.0.0.1:9090/readyz" ]
      interval: 2s
      start_period: 1m
    depends_on:
      shop: { condition: service_healthy }
      postgres: { condition: service_healthy }
    restart: unless-stopped

  shop:
    build: shop
    volumes:
    - ledger:/var/lib/shop
    stop_grace_period: 4m
    healthcheck:
      test: [ CMD, python3, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:3000/')" ]
      interval: 2s
      start_period: 1m
    restart: unless-stopped

  postgres:
    image: postgres:17
    environment:
      POSTGRES_USER: idempotency
      POSTGRES_DB: payments
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [ password ]
    volumes:
    - records:/var/lib/postgresql/data
    healthcheck:
      test: [ CMD, pg_isready, --host, 127.0.0.1, --username, idempotency, --dbname, payments ]
      interval: 2s
      start_period: 1m
    restart: unless-stopped

secrets:
  password: { file: ./envoy/password }

volumes:
  ledger: {}
  records: {}
