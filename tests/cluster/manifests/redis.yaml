apiVersion: apps/v1
kind: Deployment
metadata: { name: redis }
spec:
  selector: { matchLabels: { app: redis } }
  template:
    metadata:
      labels: { app: redis, sidecar.istio.io/inject: "false" }
    spec:
      containers:
      - name: redis
        image: ${REDIS_IMAGE}
        command: [ redis-server, --save, "", --appendonly, "yes", --appendfsync, always, --dir, /tmp, --requirepass, $(PASSWORD) ]
        env: [ { name: PASSWORD, valueFrom: { secretKeyRef: { name: database, key: password } } } ]
        # Without a request, it starves while a new proxy compiles the module.
        resources: { requests: { cpu: 100m } }
---
apiVersion: v1
kind: Service
metadata: { name: redis }
spec:
  selector: { app: redis }
  ports: [ { name: tcp, port: 6379 } ]
