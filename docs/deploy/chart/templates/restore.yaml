{{- /*
A Job restores the first pod's volume as a cluster of one, which the other pods later join. An init container would
restore again after the loss of that volume, and so split the cluster.
*/}}
{{- if .Values.restore.from }}
{{- $name := .Release.Name }}
{{- if not (lookup "batch/v1" "Job" .Release.Namespace (print $name "-restore")) }}
{{- range until 9 }}
{{- $claim := printf "data-%s-%d" $name . }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (print "a restore needs new volumes, but the claim " $claim " exists: choose another name for the release, or uninstall this one and delete its claims") }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels: { {{ include "dkv.selector" . }} }
  # The claim must outlive this step.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec: {{- include "dkv.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "dkv.pod" . | nindent 6 }}
        - name: data
          persistentVolumeClaim: { claimName: data-{{ $name }}-0 }
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "dkv.container" . | nindent 10 }}
          env: {{- include "dkv.env" . | nindent 12 }}
          args:
            - snapshot
            - restore
            - {{ quote .Values.restore.from }}
            - --name={{ $name }}-0
            - --data-dir=/var/lib/dkv/{{ $name }}-0
            - --initial-cluster={{ $name }}-0=https://{{ $name }}-0.{{ $name }}:2380
            - --initial-cluster-token={{ include "dkv.token" . }}
            {{- with .Values.restore.bumpRevision }}
            - --bump-revision={{ int64 . }}
            {{- end }}
            {{- with .Values.restore.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
{{- end }}
