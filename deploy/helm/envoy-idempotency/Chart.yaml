apiVersion: v2
name: envoy-idempotency
description: Runs unsafe HTTP requests at most once per Idempotency-Key, in Istio or Envoy Gateway
type: application
version: 0.2.0
appVersion: 0.2.0
# The store's pods use the `sleep` action of preStop.
kubeVersion: ">=1.30.0-0"
