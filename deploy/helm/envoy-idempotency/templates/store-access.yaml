{{- $name := include "idempotency.store" . }}
{{- $isIstio := ne .Values.target "envoy-gateway" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "idempotency.storeSelector" . | nindent 6 }}
  policyTypes: [ Ingress ]
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: {{ ternary .Release.Namespace .Values.envoyGateway.proxyNamespace $isIstio | quote }}
      podSelector:
        matchLabels: {{- include "idempotency.proxySelector" . | nindent 10 }}
    ports:
    - port: 9000
    {{- if $isIstio }}
    # The tunnel of ambient mode.
    - port: 15008
    {{- end }}
  # Probes and metrics.
  - ports:
    - port: 9001
    {{- if include "idempotency.storeHasSidecar" . }}
    - { port: 15020, endPort: 15021 }
    {{- end }}
{{- if $isIstio }}
{{- $callers := list }}
{{- range include "idempotency.proxyAccounts" . | fromJsonArray }}
  {{- $callers = append $callers (printf "%s/%s" $.Release.Namespace .) }}
{{- end }}
---
# Istio ignores this in its root namespace. There, too, a caller without mTLS has no service account, and is denied.
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "idempotency.storeSelector" . | nindent 6 }}
  mtls: { mode: STRICT }
  portLevelMtls:
    "9001": { mode: PERMISSIVE }
---
# DENY, because any other ALLOW policy of the namespace or the mesh would widen an ALLOW policy.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: {{ $name }}-deny
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "idempotency.storeSelector" . | nindent 6 }}
  action: DENY
  rules:
  - from: [ { source: { notServiceAccounts: {{ toJson $callers }} } } ]
    to: [ { operation: { ports: [ "9000" ] } } ]
---
# For meshes that deny what no policy allows.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "idempotency.storeSelector" . | nindent 6 }}
  action: ALLOW
  rules:
  - from: [ { source: { serviceAccounts: {{ toJson $callers }} } } ]
  - to: [ { operation: { ports: [ "9001" ] } } ]
{{- end }}
{{- if include "idempotency.storeHasSidecar" . }}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  workloadSelector:
    labels: {{- include "idempotency.storeSelector" . | nindent 6 }}
  ingress:
  - port: { number: 9000, name: grpc, protocol: GRPC }
    defaultEndpoint: {{ include "idempotency.storeLoopback" . | quote }}
{{- end }}
