# The coordinators. They keep their state in the bucket, and need no volume.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-coordinator
  labels:
    {{- include "tako.selector" (list . "coordinator") | nindent 4 }}
spec:
  replicas: {{ .Values.coordinators.count }}
  serviceName: {{ .Release.Name }}-peers
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "tako.selector" (list . "coordinator") | nindent 6 }}
  template:
    {{- $args := list "--config=/etc/tako/configuration/cluster.yaml" "--only-first" (printf "--listen=%s" .Values.listen) }}
    {{- include "tako.pod" (dict "root" . "role" "coordinator" "values" .Values.coordinators "args" $args "ports" (dict "coordinator" 4710) "stopSeconds" 30) | nindent 4 }}
---
# It starts a new cluster. The jobs of hooks.yaml make later changes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tako.selector" (list . "") | nindent 4 }}
data:
  cluster.yaml: |
    {{- include "tako.configuration" . | nindent 4 }}
