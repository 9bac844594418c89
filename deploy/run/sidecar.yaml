# `idempotency run` in the pod of an application, for Kubernetes 1.30 or newer without a mesh.
#
# In a clone of the repository, build the image for the architecture of your nodes, and push it:
#
#   docker build -t registry.example/team/envoy-idempotency .
#   docker push registry.example/team/envoy-idempotency
#
# Set both images, the scope, the gateway's addresses and Redis, and then:
#
#   kubectl create secret generic payments-redis --from-file=password=FILE      (with no newline at its end)
#   kubectl apply -f deploy/run/sidecar.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: payments-idempotency
data:
  idempotency.yaml: |
    run:
      upstream: http://127.0.0.1:8080
      listen: 0.0.0.0:10000
      admin_listen: 0.0.0.0:9902
      # The addresses of your gateway, whose X-Forwarded-* reach the application.
      trusted_proxy: [10.0.0.0/24]
      # The replicas must share their records, so a file won't do. For PostgreSQL, write `store: postgres://USER@HOST/DATABASE`
      # in place of this line, and PGPASSWORD in place of REDIS_PASSWORD below.
      store: redis://redis:6379
      transparent: true

    defaults:
      # The gateway must set this header, and be the only way to the pods.
      scope: [{ header: x-account-id }]
      record_ttl: 24h
      failed_ttl: 168h
      execution: detached
      execute_timeout: 2m
      # After this time the client gets 504, which tells it to retry with the same key, and the request goes on.
      respond_timeout: 30s
      # How long a request waits while the application restarts.
      wait_for_service: 10s
      in_flight: wait
      wait_timeout: 30s
      on_abandoned: retain
      fingerprint: { authority: host, body: { as: value } }
      # They tell you which request has failed.
      labels: [method, path, key]

    rules:
    - name: api
      match: { methods: [POST, PATCH], path: { prefix: /api/ } }
    - name: api.put-delete
      match: { methods: [PUT, DELETE], path: { prefix: /api/ } }
      missing_key: pass
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: payments
spec:
  replicas: 2
  selector:
    matchLabels: { app: payments }
  template:
    metadata:
      labels: { app: payments }
    spec:
      # The pause before the stop, up to 195 s for `run` with these settings, and the application's own stop.
      terminationGracePeriodSeconds: 220
      # Kubernetes starts such a container first and stops it last. Under `containers`, the application would get SIGTERM
      # while `run` still waits for its responses.
      initContainers:
      - name: application
        restartPolicy: Always
        # It listens on 127.0.0.1:8080, so that no request gets past `run`. The kubelet can't reach that: give it an `exec` probe.
        image: registry.example/team/payments
      containers:
      - name: idempotency
        image: registry.example/team/envoy-idempotency
        command: [/usr/local/bin/idempotency, run, --config, /etc/idempotency/idempotency.yaml]
        env:
        - name: REDIS_PASSWORD
          valueFrom:
            secretKeyRef: { name: payments-redis, key: password }
        ports:
        - { name: http, containerPort: 10000 }
        - { name: admin, containerPort: 9902 }
        startupProbe:
          httpGet: { port: admin, path: /readyz }
          periodSeconds: 1
          # With a CPU limit of 100m, Envoy may compile the filter for a minute or more. `run` itself ends if Envoy hangs.
          failureThreshold: 1200
        readinessProbe:
          httpGet: { port: admin, path: /readyz }
          periodSeconds: 5
        livenessProbe:
          httpGet: { port: admin, path: /healthz }
        lifecycle:
          # Requests arrive until the gateway has learnt that the pod is stopping.
          preStop:
            sleep: { seconds: 5 }
        securityContext:
          runAsNonRoot: true
          runAsUser: 101
          runAsGroup: 101
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: { drop: [ALL] }
          seccompProfile: { type: RuntimeDefault }
        volumeMounts:
        - { name: configuration, mountPath: /etc/idempotency, readOnly: true }
        # `run` writes Envoy's configuration there.
        - { name: tmp, mountPath: /tmp }
      volumes:
      - name: configuration
        configMap: { name: payments-idempotency }
      - name: tmp
        emptyDir: { medium: Memory }
---
apiVersion: v1
kind: Service
metadata:
  name: payments
spec:
  selector: { app: payments }
  ports:
  - { name: http, port: 80, targetPort: http }
