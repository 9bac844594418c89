{{- range .Values.istio.closeIdleConnections }}
---
# A payment is blocked if it is sent just as the server closes an idle connection. Most servers wait for two seconds or more.
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{- include "idempotency.metadata" (list $ (print "idle-" .)) | nindent 2 }}
spec:
  host: {{ printf "%s.%s.svc.%s" . $.Release.Namespace $.Values.clusterDomain | quote }}
  trafficPolicy: { connectionPool: { http: { idleTimeout: 1s } } }
{{- end }}
