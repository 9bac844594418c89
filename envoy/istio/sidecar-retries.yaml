# For the sidecar of a service behind a gateway that has the filter. docs/deploy/istio-gateway.md explains it.
#
# Fill in the namespace and the labels of the service's pods.
#
# Istio lets a sidecar retry a refused connection. Its 503 then says that there were several tries, so the filter can't rule out
# that one has run, and blocks the key. With this patch, the 503 releases the key.
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata:
  name: idempotency-sidecar-retries
  namespace: default
spec:
  workloadSelector:
    labels:
      app: payments
  configPatches:
  - applyTo: HTTP_ROUTE
    match:
      context: SIDECAR_INBOUND
    patch:
      operation: MERGE
      value:
        route:
          # In place of reset-before-request. A merge can't remove the policy.
          retry_policy: { retry_on: refused-stream }
