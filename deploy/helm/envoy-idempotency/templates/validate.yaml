{{- if and .Values.enabled .Values.checkFilter }}
# A control plane accepts any plugin configuration. Only Envoy would find a mistake, with requests waiting.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-validate
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        sidecar.istio.io/inject: "false"
      annotations:
        envoy-idempotency/filter: {{ include "idempotency.filter" . | quote }}
    spec:
      {{- include "idempotency.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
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
        {{- range .Values.allowWarnings }}
        - {{ print "--allow=" . | quote }}
        {{- end }}
        - /etc/idempotency/filter.json
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - { name: filter, mountPath: /etc/idempotency, readOnly: true }
      volumes:
      - name: filter
        downwardAPI:
          items:
          - path: filter.json
            fieldRef: { fieldPath: "metadata.annotations['envoy-idempotency/filter']" }
{{- end }}
