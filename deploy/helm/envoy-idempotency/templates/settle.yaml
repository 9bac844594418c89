{{- if include "idempotency.hasSettle" . }}
{{- $name := include "idempotency.settle" . }}
{{- $selector := include "idempotency.settleSelector" . }}
{{- $labels := merge (fromYaml $selector) (include "idempotency.storePodLabels" . | fromYaml) -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  # It keeps no state, and no request waits for it.
  replicas: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- toYaml $labels | nindent 8 }}
      annotations: {{- include "idempotency.recordsAnnotations" (list . "settle") | nindent 8 }}
    spec:
      {{- include "idempotency.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
      - name: settle
        {{- include "idempotency.container" . | nindent 8 }}
        args:
        - settle
        - {{ print "--url=" .Values.settle.url | quote }}
        - --config=records.json
        - --admin-listen={{ .Values.store.bindAddress }}:9001
        {{- range include "idempotency.databaseArguments" . | fromJsonArray }}
        - {{ quote . }}
        {{- end }}
        env:
        {{- include "idempotency.databaseVariables" . | trim | nindent 8 }}
        {{- range include "idempotency.settleVariables" . | fromJsonArray }}
        - name: {{ quote . }}
          valueFrom: { secretKeyRef: { name: {{ quote $.Values.settle.secret }}, key: {{ quote . }} } }
        {{- end }}
        ports:
        - { name: http-admin, containerPort: 9001 }
        livenessProbe:
          httpGet: { path: /healthz, port: 9001 }
          timeoutSeconds: 3
        readinessProbe:
          httpGet: { path: /readyz, port: 9001 }
          timeoutSeconds: 3
        terminationMessagePolicy: FallbackToLogsOnError
        workingDir: /etc/idempotency
        volumeMounts: {{- include "idempotency.recordsMounts" . | trim | nindent 8 }}
      volumes: {{- include "idempotency.recordsVolumes" . | trim | nindent 6 }}
---
# Its own, so that the service's policies can admit the questions and nothing else.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
# This and the following admit probes and metrics where everything else is denied. The alerts on open records need them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [ Ingress ]
  ingress:
  - ports:
    - port: 9001
    {{- if include "idempotency.storeHasSidecar" . }}
    - { port: 15020, endPort: 15021 }
    {{- end }}
{{- if ne .Values.target "envoy-gateway" }}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  mtls: { mode: STRICT }
  portLevelMtls:
    "9001": { mode: PERMISSIVE }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  action: ALLOW
  rules:
  - to: [ { operation: { ports: [ "9001" ] } } ]
{{- end }}
{{- end }}
