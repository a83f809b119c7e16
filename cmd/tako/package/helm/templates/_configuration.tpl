{{/* Tako's configuration, the names in it, and the checks of values that the schema cannot make. */}}

{{/* The domain below which nodes and coordinators have their names. */}}
{{- define "tako.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The addresses of two coordinators, separated by a comma. Their configuration names the others. */}}
{{- define "tako.coordinators" -}}
{{- range $n := until (int (min 2 .Values.coordinators.count)) -}}
{{ if $n }},{{ end }}{{ $.Release.Name }}-coordinator-{{ $n }}.{{ include "tako.domain" $ }}:4710
{{- end -}}
{{- end }}

{{- define "tako.configuration" -}}
{{- include "tako.check" . -}}
{{- $domain := include "tako.domain" . -}}
{{- $coordinators := dict -}}
{{- range $n := until (int .Values.coordinators.count) -}}
  {{- $id := printf "%s-coordinator-%d" $.Release.Name $n -}}
  {{- $_ := set $coordinators $id (dict "host" (printf "%s.%s" $id $domain) "port" 4710) -}}
{{- end -}}
{{- $buckets := dict -}}
{{- range $n := until (int .Values.nodes.count) -}}
  {{- $id := printf "%s-node-%d" $.Release.Name $n -}}
  {{- $node := dict "host" (printf "%s.%s" $id $domain) "http_port" 5711 "rpc_port" 4711 -}}
  {{- with $.Values.nodes.zones }}{{ $_ := set $node "zone" (index . $n) }}{{ end -}}
  {{- $_ := set $buckets $id (dict $id $node) -}}
{{- end -}}
{{- $store := dict "url" .Values.store.url -}}
{{- with .Values.store.region }}{{ $_ := set $store "region" . }}{{ end -}}
{{- with .Values.store.endpoint }}{{ $_ := set $store "endpoint" . }}{{ end -}}
{{- with .Values.store.allowHttp }}{{ $_ := set $store "allow_http" . }}{{ end -}}
{{- $deployment := pick .Values.settings "consistency" "read_repair" "background_healing" "background_healing_interval" -}}
{{- $all := deepCopy .Values.settings -}}
{{- range $key, $_ := $deployment }}{{ $_ := unset $all $key }}{{ end -}}
{{- $_ := set $deployment "buckets" $buckets -}}
{{- $_ := set $deployment "hash" (dict "buckets_per_key" (int .Values.copies)) -}}
{{- $_ := set $all "deployments" (dict "cluster" $deployment) -}}
{{- $_ := set $all "active_deployment" "cluster" -}}
{{- $_ := set $all "coordinators" $coordinators -}}
{{- $_ := set $all "partitions" (int .Values.partitions) -}}
{{- $_ := set $all "store" $store -}}
{{- toYaml $all -}}
{{- end }}

{{/* A hash of the settings that nodes read only when they start. */}}
{{- define "tako.startSettings" -}}
{{- $settings := pick .Values.settings "journal" "cache" "durability" -}}
{{- list $settings (dig "snapshot" "compression" "" .Values.settings) .Values.store | toJson | sha256sum -}}
{{- end }}

{{- define "tako.check" -}}
{{- $count := int .Values.nodes.count -}}
{{- if not .Values.image.repository -}}
  {{- fail "image.repository is missing; build the image with cmd/tako/package/image.sh, and name your copy" -}}
{{- else if not .Values.store.url -}}
  {{- fail "store.url is missing; name an existing bucket, such as s3://bucket/prefix" -}}
{{- else if not (or .Values.store.secret .Values.store.useServiceAccount) -}}
  {{- fail "the credentials for the bucket are missing; set store.secret, or store.useServiceAccount" -}}
{{- else if and (hasPrefix "http://" .Values.store.endpoint) (not .Values.store.allowHttp) -}}
  {{- fail "store.endpoint has no TLS; use https://, or set store.allowHttp" -}}
{{- else if lt $count (int .Values.copies) -}}
  {{- fail (printf "nodes.count is %d, but each partition needs %d nodes; raise it, or lower copies" $count (int .Values.copies)) -}}
{{- else if and .Values.nodes.zones (lt (len .Values.nodes.zones) $count) -}}
  {{- fail (printf "nodes.zones has %d entries for %d nodes; name the zone of each" (len .Values.nodes.zones) $count) -}}
{{- else if or (lt 38 (len .Release.Name)) (not (regexMatch "^[a-z][-a-z0-9]*$" .Release.Name)) -}}
  {{- fail "the release's name becomes part of host names; use a letter and at most 37 of a-z, 0-9 and -" -}}
{{- end -}}
{{- end }}
