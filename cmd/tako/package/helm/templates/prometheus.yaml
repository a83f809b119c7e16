{{- if .Values.prometheus.enabled }}
# Objects for the Prometheus Operator. rules.yaml is a copy of examples/prometheus/rules.yaml.
{{- $labels := merge (include "tako.selector" (list . "") | fromYaml) .Values.prometheus.labels }}
{{- $ca := dict "secret" (dict "name" .Values.tlsSecret "key" "ca.crt") }}
{{- /* Prometheus connects by IP address, and the certificate has the names below this domain. */}}
{{- $name := printf "metrics.%s" (include "tako.domain" .) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels:
      {{- include "tako.selector" (list . "") | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      authorization:
        credentials: {name: {{ quote .Values.prometheus.tokenSecret }}, key: token}
      tlsConfig:
        serverName: {{ $name }}
        ca: {{ toJson $ca }}
    - port: coordinator
      scheme: https
      tlsConfig:
        serverName: {{ $name }}
        ca: {{ toJson $ca }}
        cert:
          secret: {name: {{ quote .Values.tlsSecret }}, key: tls.crt}
        keySecret: {name: {{ quote .Values.tlsSecret }}, key: tls.key}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "rules.yaml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
