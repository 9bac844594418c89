# How the gateway's pods stop. This is a patch of their Deployment, because no resource of Istio has these settings:
#
#   kubectl -n istio-system patch deployment istio-ingressgateway --patch-file envoy/istio/gateway-drain.yaml
#
# It replaces the annotation: if the pods have one, add the settings there. With Istio's gateway chart, put it into podAnnotations.
spec:
  template:
    metadata:
      annotations:
        proxy.istio.io/config: |
          # Istio then kills Envoy, by default after 5 s. Keep it above the timeout of the routes.
          terminationDrainDuration: 25s
          runtimeValues:
            # Otherwise a draining Envoy closes the Redis listener of envoyfilter-redis.yaml, and refuses some requests with 503.
            redis.drain_close_enabled: "0"
    spec:
      # Keep it above terminationDrainDuration.
      terminationGracePeriodSeconds: 30
