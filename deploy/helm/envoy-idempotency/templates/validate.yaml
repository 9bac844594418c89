{{- /* Only the cluster tells whether a store is new to the release: Argo CD renders each upgrade as an install. */}}
{{- $isNewStore := ne (include "idempotency.running" . | fromJson | dig "database" "") (include "idempotency.database" .) }}
{{- $checksStore := and $isNewStore .Values.checkCluster (include "idempotency.hasCluster" .) }}
{{- if .Values.checkFilter }}
# A control plane accepts any plugin configuration. Only Envoy would find a mistake, with requests waiting.
apiVersion: batch/v1
kind: Job
metadata: {{- include "idempotency.metadata" (list . "validate") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        sidecar.istio.io/inject: "false"
      annotations:
        envoy-idempotency/filter: {{ include "idempotency.filter" . | quote }}
        {{- include "idempotency.compareAnnotation" . | nindent 8 }}
    spec:
      {{- include "idempotency.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      {{- if .Values.enabled }}
      - name: validate
        {{- include "idempotency.container" . | nindent 8 }}
        args:
        - validate
        # Helm deletes a Job that succeeds, so nobody would read a warning.
        - --strict
        # The chart raises the buffers, and compares this setting with them.
        - --allow=max_request_body_bytes
        # Values that passed without it must still install.
        - --allow=failed_ttl
        {{- if .Values.detachedDirect }}
        # The Job sees no routes. The guide lists what to check in them.
        - --allow=direct-unchecked
        {{- end }}
        {{- /* Only the chart has that code. */}}
        {{- range without (.Values.allowWarnings | default list) "no-backstop" }}
        - {{ print "--allow=" . | quote }}
        {{- end }}
        - /etc/idempotency/filter.json
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - { name: filter, mountPath: /etc/idempotency, readOnly: true }
      {{- end }}
      {{- if $checksStore }}
      - name: check-store
        {{- include "idempotency.container" . | nindent 8 }}
        args:
        - serve-store
        - --check
        {{- range include "idempotency.databaseArguments" . | fromJsonArray }}
        - {{ quote . }}
        {{- end }}
        {{- with .Values.redis.minReplicas }}
        - --min-replicas={{ . }}
        {{- end }}
        {{- range .Values.allowWarnings }}
        - {{ print "--allow=" . | quote }}
        {{- end }}
        env:
        {{- include "idempotency.databaseVariables" . | trim | nindent 8 }}
        terminationMessagePolicy: FallbackToLogsOnError
        {{- with include "idempotency.databaseMounts" . | trim }}
        volumeMounts: {{- . | nindent 8 }}
        {{- end }}
      {{- end }}
      - {{ include "idempotency.compareContainer" . | indent 8 | trim }}
        {{- /* Unlike the number of a revision, this never comes back after a rollback. */}}
        {{- with dig "metadata" "resourceVersion" "" (lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-live")) }}
        - --since={{ . }}
        {{- end }}
        {{- with .Values.allowChange }}
        - --allow={{ . }}
        {{- end }}
      volumes:
      {{- with and $checksStore (include "idempotency.databaseVolumes" . | trim) }}
      {{- . | nindent 6 }}
      {{- end }}
      - name: filter
        downwardAPI:
          items:
          - path: filter.json
            fieldRef: { fieldPath: "metadata.annotations['envoy-idempotency/filter']" }
      - {{ include "idempotency.compareVolume" . | indent 8 | trim }}
---
# A rollback runs the hooks of its target, so this judges a return to this revision.
apiVersion: batch/v1
kind: Job
metadata: {{- include "idempotency.metadata" (list . "rollback") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        sidecar.istio.io/inject: "false"
      annotations: {{- include "idempotency.compareAnnotation" . | nindent 8 }}
    spec:
      {{- include "idempotency.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - {{ include "idempotency.compareContainer" . | indent 8 | trim }}
        - --rollback
      volumes:
      - {{ include "idempotency.compareVolume" . | indent 8 | trim }}
{{- end }}
