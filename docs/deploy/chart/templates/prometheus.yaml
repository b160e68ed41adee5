{{- if .Values.prometheus.enabled }}
{{- /* dkv's dashboard wants "dkv" in the job's name, and etcd's want "etcd". */}}
{{- $job := print "dkv-etcd/" .Release.Namespace "/" .Release.Name }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.prometheus.labels }}
spec:
  selector:
    matchLabels: { {{ include "dkv.selector" . }} }
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job }} }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.prometheus.labels }}
spec:
  {{- .Files.Get "alerts.yaml" | replace `job=~".*dkv.*"` (printf "job=%q" $job) | fromYaml | toYaml | nindent 2 }}
{{- end }}
