apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: payments, namespace: shop }
spec:
  hosts: [payments]
  http:
  # No rule covers this route.
  - match: [{ uri: { exact: /search } }]
    route: [{ destination: { host: payments } }]
    retries: { attempts: 2, retryOn: 5xx }
  - route: [{ destination: { host: payments } }]
    retries: { attempts: 2, retryOn: 5xx }
