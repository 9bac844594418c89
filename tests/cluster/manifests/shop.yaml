apiVersion: v1
kind: ServiceAccount
metadata: { name: payments }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: client }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: payments }
spec:
  replicas: 2
  selector: { matchLabels: { app: payments } }
  template:
    metadata:
      labels: { app: payments, sidecar.istio.io/inject: "${IN_MESH}" }
      annotations: { traffic.sidecar.istio.io/excludeOutboundPorts: "9090" }
    spec:
      serviceAccountName: payments
      terminationGracePeriodSeconds: 45
      volumes: [ { name: shop, configMap: { name: shop } } ]
      containers:
      - name: payments
        image: ${NODE_IMAGE}
        command: [ node, /shop/service.js ]
        volumeMounts: [ { name: shop, mountPath: /shop } ]
        readinessProbe: { httpGet: { port: 8080 }, periodSeconds: 2, timeoutSeconds: 5 }
        resources: { requests: { cpu: 20m } }
---
apiVersion: v1
kind: Service
metadata: { name: payments }
spec:
  selector: { app: payments }
  ports:
  - { name: http, port: 8080 }
  - { name: http-denying, port: 8081 }
  - { name: grpc, port: 8082 }
  - { name: http-closed, port: 8084 }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: client }
spec:
  selector: { matchLabels: { app: client } }
  template:
    metadata:
      labels: { app: client, sidecar.istio.io/inject: "${IN_MESH}" }
      annotations: { traffic.sidecar.istio.io/excludeInboundPorts: "9090" }
    spec:
      serviceAccountName: client
      volumes: [ { name: shop, configMap: { name: shop } } ]
      containers:
      - name: client
        image: ${NODE_IMAGE}
        command: [ node, /shop/client.js ]
        volumeMounts: [ { name: shop, mountPath: /shop } ]
        readinessProbe: { tcpSocket: { port: 9090 }, periodSeconds: 2 }
        resources: { requests: { cpu: 20m } }
---
apiVersion: v1
kind: Service
metadata: { name: client }
spec:
  selector: { app: client }
  ports: [ { name: tcp, port: 9090 } ]
