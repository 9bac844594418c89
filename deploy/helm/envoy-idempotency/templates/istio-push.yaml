{{- if and .Values.enabled (hasPrefix "istio-" .Values.target) -}}
# Istio's agent can swap two updates, and so keep old settings. Any new EnvoyFilter makes istiod send the present ones again.
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata:
  # `helm test --logs` of some versions fails unless each hook names a pod.
  name: {{ .Release.Name }}-verify
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec: {{- include "idempotency.envoyFilterTarget" . | trim | nindent 2 }}
{{- end }}
