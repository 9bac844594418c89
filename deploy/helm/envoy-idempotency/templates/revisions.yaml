# What the hooks of the next upgrade or rollback compare with. A hook can't read the cluster, but it can mount these.
# They are encoded, so that `idempotency validate` doesn't take them for a configuration of Envoy.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "idempotency.metadata" (list . "live") | nindent 2 }}
binaryData:
  live.json: {{ include "idempotency.revision" . | b64enc }}
{{- if include "idempotency.isEnforcing" . }}
---
# As a hook, it never has the settings of a failed upgrade, and it outlasts shadow mode and an uninstall.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "idempotency.metadata" (list . "enforced") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-weight: "3"
    helm.sh/hook-delete-policy: before-hook-creation
binaryData:
  enforced.json: {{ include "idempotency.revision" . | b64enc }}
{{- end }}
{{- if and .Release.IsUpgrade (include "idempotency.running" . | fromJson) }}
---
# It stays if this upgrade fails, and then lets the rollback pass.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "idempotency.metadata" (list . "replaced") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
binaryData:
  replaced.json: {{ include "idempotency.replaced" . | b64enc }}
{{- end }}
---
# Removes that ConfigMap after a success.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "idempotency.metadata" (list . "replaced") | nindent 2 }}
  annotations:
    helm.sh/hook: post-upgrade,post-rollback
    helm.sh/hook-weight: "3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
