idempotency envoy-snippet idempotency.yaml --into envoy.yaml --module idempotency.wasm \
  --redis 127.0.0.1:6390 --password-file password --against protected.yaml --output protected.yaml "$@"
