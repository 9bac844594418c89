{{- $name := include "idempotency.store" . }}
{{- $redis := .Values.redis }}
{{- $postgres := .Values.postgres }}
{{- $store := .Values.store }}
{{- $hasSidecar := include "idempotency.storeHasSidecar" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  replicas: {{ $store.replicas }}
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: {{- include "idempotency.storeSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "idempotency.storePodLabels" . | nindent 8 }}
        {{- if $postgres.url }}
        envoy-idempotency/database: {{ include "idempotency.databaseId" . | quote }}
        {{- end }}
      annotations: {{- include "idempotency.recordsAnnotations" (list . "store") | nindent 8 }}
    spec:
      {{- include "idempotency.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      # The store ends at most 20 seconds after its drain time.
      terminationGracePeriodSeconds: 40
      topologySpreadConstraints:
      {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - topologyKey: {{ . }}
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        matchLabelKeys: [ pod-template-hash ]
        labelSelector:
          matchLabels: {{- include "idempotency.storeSelector" $ | nindent 12 }}
      {{- end }}
      containers:
      - name: store
        {{- include "idempotency.container" . | nindent 8 }}
        args:
        - serve-store
        {{- if $hasSidecar }}
        # Only the sidecar reaches this address, so a pod that got no sidecar serves nobody.
        - --listen={{ include "idempotency.storeLoopback" . }}
        {{- else }}
        - --listen={{ $store.bindAddress }}:9000
        {{- end }}
        {{- if not (or $hasSidecar $store.tokenSecret.name) }}
        # The AuthorizationPolicy and the NetworkPolicy keep others away.
        - --no-token
        {{- end }}
        - --admin-listen={{ $store.bindAddress }}:9001
        - --drain-time=10s
        - {{ print "--key-prefix=" (dig "store" "redis" "key_prefix" "idem:" .Values.filter) | quote }}
        {{- range include "idempotency.databaseArguments" . | fromJsonArray }}
        - {{ quote . }}
        {{- end }}
        {{- with $redis.minReplicas }}
        - --min-replicas={{ . }}
        {{- end }}
        {{- with $postgres.sizeLimit }}
        - --store-limit={{ . }}
        {{- end }}
        {{- if $postgres.url }}
        - --marker=/etc/table/marker
        {{- end }}
        env:
        {{- include "idempotency.databaseVariables" . | trim | nindent 8 }}
        {{- with $store.tokenSecret.name }}
        - name: IDEMPOTENCY_STORE_TOKEN
          valueFrom: { secretKeyRef: {{ toJson $store.tokenSecret }} }
        - name: IDEMPOTENCY_STORE_SECOND_TOKEN
          valueFrom: { secretKeyRef: { name: {{ quote . }}, key: previous-token, optional: true } }
        {{- end }}
        ports:
        - { name: grpc, containerPort: 9000 }
        - { name: http-admin, containerPort: 9001 }
        livenessProbe:
          httpGet: { path: /healthz, port: 9001 }
          timeoutSeconds: 3
        readinessProbe:
          httpGet: { path: /readyz, port: 9001 }
          # Proxies connect to a pod that is cut off until three of these have failed.
          periodSeconds: 1
          timeoutSeconds: 1
        # For the record commands, by `kubectl exec`.
        workingDir: /etc/idempotency
        volumeMounts: {{- include "idempotency.recordsMounts" . | trim | nindent 8 }}
        {{- if $postgres.url }}
        - { name: table, mountPath: /etc/table, readOnly: true }
        {{- end }}
      volumes: {{- include "idempotency.recordsVolumes" . | trim | nindent 6 }}
      {{- if $postgres.url }}
      - { name: table, configMap: { name: {{ .Release.Name }}-{{ include "idempotency.tableMarker" . }}, optional: true } }
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "idempotency.labels" . | nindent 4 }}
    {{- if ne .Values.target "envoy-gateway" }}
    # A waypoint in between would hide the caller from the store's policy.
    istio.io/use-waypoint: none
    {{- end }}
    {{- if not .Values.enabled }}
    # Tells `idempotency validate` that the filter is left out on purpose.
    envoy-idempotency/filter: disabled
    {{- end }}
spec:
  selector: {{- include "idempotency.storeSelector" . | nindent 4 }}
  ports:
  - { name: grpc, port: 9000, targetPort: 9000, appProtocol: grpc }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # Pods that have never reached {{ if $postgres.url }}PostgreSQL{{ else }}Redis{{ end }} must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "idempotency.storeSelector" . | nindent 6 }}
