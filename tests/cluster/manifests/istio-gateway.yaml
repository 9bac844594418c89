apiVersion: v1
kind: ServiceAccount
metadata: { name: istio-ingressgateway-service-account }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: certificates }
rules: [ { apiGroups: [ "" ], resources: [ secrets ], verbs: [ get, watch, list ] } ]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: certificates }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: certificates }
subjects: [ { kind: ServiceAccount, name: istio-ingressgateway-service-account } ]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: istio-ingressgateway }
spec:
  replicas: 2
  selector: { matchLabels: { istio: idempotency-test } }
  template:
    metadata:
      labels: { istio: idempotency-test, sidecar.istio.io/inject: "true" }
      annotations: { inject.istio.io/templates: gateway }
    spec:
      serviceAccountName: istio-ingressgateway-service-account
      containers:
      # An image without a tag is pulled at each start by default, and Istio's may be in the registry that the test stops.
      - { name: istio-proxy, image: auto, imagePullPolicy: IfNotPresent, resources: { requests: { cpu: 50m } } }
---
apiVersion: v1
kind: Service
metadata: { name: istio-ingressgateway }
spec:
  selector: { istio: idempotency-test }
  ports:
  - { name: http2, port: 80, targetPort: 8080 }
  - { name: http-other, port: 81, targetPort: 8081 }
  - { name: https, port: 443, targetPort: 8443 }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: ingress }
spec:
  selector: { istio: idempotency-test }
  servers:
  - { hosts: [ payments.example.com ], port: { name: http, number: 80, protocol: HTTP } }
  - { hosts: [ payments.example.com ], port: { name: other, number: 81, protocol: HTTP } }
  - { hosts: [ payments.example.com ], port: { name: https, number: 443, protocol: HTTPS }, tls: { mode: SIMPLE, credentialName: payments } }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: payments }
spec:
  hosts: [ payments.example.com ]
  gateways: [ ingress ]
  http:
  - match: [ { port: 8081 }, { port: 81 } ]
    route: [ { destination: { host: payments, port: { number: 8081 } } } ]
  - match: [ { uri: { prefix: /payments.v1. } } ]
    route: [ { destination: { host: payments, port: { number: 8082 } } } ]
    retries: { attempts: 2, retryOn: "connect-failure,refused-stream" }
  - route: [ { destination: { host: payments, port: { number: 8080 } } } ]
    retries: { attempts: 2, retryOn: "connect-failure,refused-stream" }
    headers: { request: { set: { x-route: payments } } }
    corsPolicy: { allowOrigins: [ { exact: "https://shop.example.com" } ] }
