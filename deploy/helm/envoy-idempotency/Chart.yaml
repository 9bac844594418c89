apiVersion: v2
name: envoy-idempotency
description: Runs unsafe HTTP requests at most once per Idempotency-Key, in Istio or Envoy Gateway
type: application
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.27.0-0"
