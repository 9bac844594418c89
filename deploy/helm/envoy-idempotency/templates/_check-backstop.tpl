{{/*
Takes the scan, and sets its `listenersWithoutBackstop`. Compares `envoyGateway.backstop` with the cluster: a patch that finds no
listener changes nothing, and only its status says so.
*/}}
{{- define "idempotency.checkBackstop" -}}
{{- $values := .root.Values.envoyGateway }}
{{- $settings := lookup "v1" "ConfigMap" $values.proxyNamespace "envoy-gateway-config" | dig "data" "envoy-gateway.yaml" "" | fromYaml }}
{{- if and $settings (not ($settings.extensionApis).enableEnvoyPatchPolicy) }}
  {{- fail "`envoyGateway.backstop` needs config.envoyGateway.extensionApis.enableEnvoyPatchPolicy=true in Envoy Gateway's own chart: set that, and restart its controller" }}
{{- end }}
{{- if (include "idempotency.envoyProxyOfClass" .gateway | fromJson).mergeGateways }}
  {{- fail "remove `envoyGateway.backstop`: with mergeGateways, it would refuse the requests of other Gateways" }}
{{- end }}

{{- $ports := list }}
{{- $advised := list }}
{{- $lacking := list }}
{{- $unknown := $values.backstop }}
{{- range .gateway.spec.listeners }}
  {{- $port := toString (int .port) }}
  {{- if hasPrefix "HTTP" .protocol }}
    {{- /* Envoy's listener has the name of the port's first valid one, or of the port. Without the controller's settings, either may count. */}}
    {{- $name := printf "%s/%s/%s" $.gateway.metadata.namespace $.gateway.metadata.name .name }}
    {{- $schemes := list (dict "tcp" $name "quic" (print $name "-quic")) (dict "tcp" (print "tcp-" $port) "quic" (print "udp-" $port)) }}
    {{- if $settings }}
      {{- $schemes = ternary (rest $schemes) (initial $schemes) (has "XDSNameSchemeV2" ($settings.runtimeFlags).enabled) }}
    {{- end }}
    {{- range $transport := ternary (list "tcp" "quic") (list "tcp") (and (eq .protocol "HTTPS") (not (empty $.hasHttp3))) }}
      {{- $isListed := false }}
      {{- range $schemes }}
        {{- $isListed = or $isListed (has (get . $transport) $values.backstop) }}
        {{- $unknown = without $unknown .tcp .quic }}
      {{- end }}
      {{- $advised = append $advised (get (first $schemes) $transport) }}
      {{- if not (or $isListed (has $port $ports)) }}
        {{- $lacking = append $lacking (last $advised) }}
      {{- end }}
    {{- end }}
    {{- $ports = append $ports $port }}
  {{- end }}
{{- end }}
{{- with $unknown }}
  {{- fail (printf "Envoy has no listener %s: in `envoyGateway.backstop`, choose among %s" (first .) (uniq $advised | join ", ")) }}
{{- end }}
{{- $_ := set . "listenersWithoutBackstop" $lacking }}
{{- end }}
