apiVersion: apps/v1
kind: Deployment
metadata: { name: postgres }
spec:
  selector: { matchLabels: { app: postgres } }
  template:
    metadata:
      labels: { app: postgres, sidecar.istio.io/inject: "false" }
    spec:
      # The user postgres of the image for Alpine.
      securityContext: { runAsUser: 70 }
      volumes: [ { name: tls, secret: { secretName: database-tls } } ]
      containers:
      - name: postgres
        image: ${POSTGRES_IMAGE}
        command:
        - sh
        - -ec
        - |
          initdb -D /tmp/data -U postgres -A trust --no-sync
          cat /tls/tls.crt > /tmp/data/server.crt
          (umask 077; cat /tls/tls.key > /tmp/data/server.key)
          echo 'hostssl all all all scram-sha-256' >> /tmp/data/pg_hba.conf
          exec postgres -D /tmp/data -k /tmp -c 'listen_addresses=*' -c ssl=on
        volumeMounts: [ { name: tls, mountPath: /tls } ]
        readinessProbe: { tcpSocket: { port: 5432 }, periodSeconds: 2 }
        resources: { requests: { cpu: 100m } }
---
apiVersion: v1
kind: Service
metadata: { name: postgres }
spec:
  selector: { app: postgres }
  ports: [ { name: tcp, port: 5432 } ]
