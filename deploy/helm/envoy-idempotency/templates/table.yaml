{{- $marker := include "idempotency.tableMarker" . }}
{{- /* Only Helm and Argo CD tell the chart the cluster's kinds. `kubectl apply` would not wait for the Job. */}}
{{- if and .Values.postgres.url (.Capabilities.APIVersions.Has "v1/Pod") }}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-%s" .Release.Name $marker)) }}
# Has an address once a pod of the store is ready, and so has made the table. The Job needs neither the mesh nor an API token.
apiVersion: v1
kind: Service
metadata: {{- include "idempotency.metadata" (list . "ready") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  clusterIP: None
  selector: {{- include "idempotency.storeSelector" . | nindent 4 }}
    envoy-idempotency/database: {{ include "idempotency.databaseId" . | quote }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "idempotency.metadata" (list . "ready") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        sidecar.istio.io/inject: "false"
    spec:
      {{- include "idempotency.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - name: wait-for-store
        {{- include "idempotency.container" . | nindent 8 }}
        terminationMessagePolicy: FallbackToLogsOnError
        args:
        - chart-hook
        - wait-for-store
        # Below Helm's five minutes, so that Helm prints the reason.
        - --timeout=4m
        - {{ .Release.Name }}-ready.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.
---
# While this exists, no pod of the store creates an empty table in the place of a lost one.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "idempotency.metadata" (list . $marker) | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  marker: kubectl -n {{ .Release.Namespace }} delete configmap {{ .Release.Name }}-{{ $marker }}
{{- end }}
{{- end }}
