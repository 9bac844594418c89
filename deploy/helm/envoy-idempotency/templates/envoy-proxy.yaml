{{- if and (eq .Values.target "envoy-gateway") .Values.envoyGateway.createEnvoyProxy -}}
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyProxy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ include "idempotency.gatewayNamespace" . | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  # Keeps the settings of the GatewayClass.
  mergeType: StrategicMerge
  filterOrder: {{- include "idempotency.filterOrder" . | nindent 2 }}
  bootstrap:
    type: Merge
    value: |
      static_resources:
        clusters:
        - name: {{ include "idempotency.storeCluster" . }}
          type: STRICT_DNS
          connect_timeout: 1s
          typed_extension_protocol_options:
            envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
              "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
              explicit_http_config:
                http2_protocol_options:
                  connection_keepalive: { interval: 5s, timeout: 5s }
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
