{{- if and (eq .Values.target "envoy-gateway") .Values.envoyGateway.createEnvoyProxy -}}
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyProxy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ include "idempotency.gatewayNamespace" . | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
  annotations:
    # A Gateway that names a missing EnvoyProxy keeps its last configuration, with a filter whose store is gone.
    helm.sh/resource-policy: keep
spec:
  # Keeps the settings of the GatewayClass.
  mergeType: StrategicMerge
  filterOrder: {{- include "idempotency.filterOrder" . | trim | nindent 2 }}
  bootstrap:
    type: Merge
    value: |
      {{- $executions := include "idempotency.executions" . | fromJsonArray }}
      {{- if .Values.detached }}
      node:
        metadata:
          {{- range $executions }}
          {{ .name }}: {{ quote .table }}
          {{- end }}
      bootstrap_extensions:
      - name: envoy.bootstrap.internal_listener
        typed_config: { "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener }
      {{- end }}
      static_resources:
        {{- if .Values.detached }}
        listeners:
        {{- range $executions }}
        - {{ include "idempotency.executionListener" (list $ .) | indent 10 | trim }}
        {{- end }}
        {{- end }}
        clusters:
        {{- if .Values.detached }}
        {{- range $executions }}
        - {{ include "idempotency.executionCluster" . | indent 10 | trim }}
        {{- end }}
        {{- end }}
        - name: {{ include "idempotency.storeCluster" . }}
          type: STRICT_DNS
          connect_timeout: 1s
          typed_extension_protocol_options:
            envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
              "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
              explicit_http_config:
                http2_protocol_options:
                  # Until this closes the connection to a pod that is cut off, the requests of that worker get 503.
                  connection_keepalive: { interval: 0.5s, timeout: 1.5s }
          load_assignment:
            cluster_name: {{ include "idempotency.storeCluster" . }}
            endpoints:
            - lb_endpoints:
              - endpoint:
                  address:
                    socket_address: { address: {{ include "idempotency.storeHost" . }}, port_value: 9000 }
  provider:
    type: Kubernetes
    kubernetes:
      envoyDeployment:
        container:
          env:
          - name: IDEMPOTENCY_STORE_TOKEN
            valueFrom: { secretKeyRef: {{ toJson .Values.store.tokenSecret }} }
          {{- range include "idempotency.protectVariables" . | fromJsonArray }}
          - name: {{ quote . }}
            valueFrom: { secretKeyRef: { name: {{ quote $.Values.envoyGateway.protectSecret }}, key: {{ quote . }} } }
          {{- end }}
{{- end }}
