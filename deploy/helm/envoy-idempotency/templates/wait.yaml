{{- $hooks := include "idempotency.waitHooks" . }}
{{- /*
Up to 4.2.4, `helm test --logs` prints a pod's log for each hook with its name, so the hooks become one. That shares one policy for
its deletion, and only from 4.0.5 does Helm read the log first.
*/}}
{{- if and (include "idempotency.waits" .) (semverCompare ">=4.0.5 <=4.2.4" .Capabilities.HelmVersion.Version) }}
apiVersion: v1
kind: List
metadata:
  name: {{ include "idempotency.wait" . }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
items:
{{- range splitList "\n---\n" $hooks | compact }}
- {{ trim . | indent 2 | trim }}
{{- end }}
{{- else }}
{{- $hooks }}
{{- end }}
