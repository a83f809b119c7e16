# The names of nodes and coordinators. They must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "tako.selector" (list . "") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "tako.selector" (list . "") | nindent 4 }}
  ports:
    - {name: probes, port: 8081}
{{- if not .Values.serviceAccount.name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tako.selector" (list . "") | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- else if .Values.serviceAccount.annotations }}
{{- fail "serviceAccount.annotations have no effect with serviceAccount.name; annotate that account yourself" }}
{{- end }}
{{- range $role := list "node" "proxy" "coordinator" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels:
    {{- include "tako.selector" (list $ $role) | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tako.selector" (list $ $role) | nindent 6 }}
{{- end }}
