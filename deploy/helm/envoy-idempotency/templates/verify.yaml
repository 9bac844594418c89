{{- $verify := .Values.verify }}
{{- $annotations := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" (include "idempotency.testPodDeletion" .) }}
{{- if eq .Values.target "istio-sidecar" }}
  {{- /* A native sidecar is ready before the command starts and ends with it. Beside any other, Helm could not read the log. */}}
  {{- $_ := set $annotations "sidecar.istio.io/nativeSidecar" "true" }}
{{- end -}}
# Not a Job, which would replace a lost pod and send the requests again. A pod that fails stays until the next test, for its log.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-verify
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.verifyPodLabels" . | nindent 4 }}
  annotations: {{- mergeOverwrite (deepCopy $verify.podAnnotations) $annotations | toYaml | nindent 4 }}
spec:
  {{- include "idempotency.pod" . | nindent 2 }}
  {{- with $verify.serviceAccount }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  restartPolicy: Never
  # A pod that waits for its image or its sidecar must not send requests long after Helm has given up.
  activeDeadlineSeconds: 600
  containers:
  - name: verify
    {{- include "idempotency.container" . | nindent 4 }}
    terminationMessagePolicy: FallbackToLogsOnError
    {{- if not (and $verify.secret .Values.enabled) }}
    # Helm reports success if a chart has no test. This one sends nothing, and fails with the advice in its log.
    args: [ verify, "--curl=@(nothing was tested: {{ ternary "set verify.secret to a Secret with your request" "set enabled to true" .Values.enabled }})" ]
    {{- else }}
    args: {{ concat (list "verify" "--yes" "--curl=@curl") $verify.args | toJson }}
    envFrom: [ { configMapRef: { name: {{ .Release.Name }}-no-test, optional: true } } ]
    workingDir: /etc/idempotency
    volumeMounts:
    - { name: request, mountPath: /etc/idempotency, readOnly: true }
  volumes:
  # Optional, so that the test fails at once if the Secret is missing.
  - { name: request, secret: { secretName: {{ quote $verify.secret }}, optional: true } }
---
# Helm never keeps this. It exists only after `helm template | kubectl apply`, which also creates the pod, but later.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "idempotency.metadata" (list . "no-test") | nindent 2 }}
  annotations:
    helm.sh/hook: post-rollback
    helm.sh/hook-weight: "4"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
data:
  IDEMPOTENCY_VERIFY_REFUSAL: >-
    nothing was tested, because the chart's hooks were applied without Helm. If Helm manages the release now, delete the
    ConfigMap {{ .Release.Name }}-no-test
    {{- end }}
