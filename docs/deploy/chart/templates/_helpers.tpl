{{/* Kubernetes cannot change a selector, and this is the one that the manifest of release 0.1.2 has. */}}
{{- define "dkv.selector" -}}
app.kubernetes.io/name: {{ .Release.Name | quote }}
{{- end }}

{{- define "dkv.secret" -}}
{{ .Values.tls.secretName | default (print .Release.Name "-certs") }}
{{- end }}

{{- define "dkv.token" -}}
{{ .Values.token | default (print "$(NAMESPACE)." .Release.Name) }}
{{- end }}

{{- define "dkv.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: { storage: {{ quote .Values.storage.size }} }
{{- end }}

{{/*
Not empty if a rollout cannot finish. It waits until the pod that it has replaced is ready, which needs a quorum. The only
pod of a StatefulSet needs no other. Any ready pod shows a quorum, since pods that have never joined do not vote.
*/}}
{{- define "dkv.lacksQuorum" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $replicas := int (dig "spec" "replicas" 0 $set) }}
{{- $ready := int (dig "status" "readyReplicas" 0 $set) }}
{{- if and (gt $replicas 1) (gt (int .Values.replicas) 1) (eq $ready 0) }}
{{- printf "%d of %d pods are ready, which is no quorum" $ready $replicas }}
{{- end }}
{{- end }}

{{- define "dkv.restartAll" -}}
kubectl --namespace {{ .Release.Namespace }} delete pod --wait=false --selector app.kubernetes.io/name={{ .Release.Name }}
{{- end }}

{{/*
A rollout starts with the last pod, and ignores both the lower pods and the disruption budget. A change of the scale is
exempt, since it restarts no pod and may be the repair.
*/}}
{{- define "dkv.requireQuorum" -}}
{{- $replicas := int .Values.replicas }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and (eq (int (dig "spec" "replicas" 0 $set)) $replicas) (not .Values.allowDowntime) }}
{{- with include "dkv.lacksQuorum" . }}
{{- fail (printf "%s, so a rollout would never finish. If the pods are still starting, wait for them. Otherwise repeat this command with --set allowDowntime=true, and then run: %s" . (include "dkv.restartAll" $)) }}
{{- end }}
{{- $ready := int (dig "status" "readyReplicas" 0 $set) }}
{{- if and (lt $ready $replicas) (eq $ready (int (add1 (div $replicas 2)))) }}
{{- $last := printf "%s-%d" .Release.Name (sub $replicas 1) }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" .Release.Namespace $last) }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "only %d of %d pods are ready, so a restart of %s would cost the quorum: repair the other pods first, or set allowDowntime=true" $ready $replicas $last) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* What the pod of a member and that of a restore share. The caller continues the list of volumes. */}}
{{- define "dkv.pod" -}}
{{- $mounts := .Values.extraVolumeMounts | default list }}
{{- if .Values.backup.claimName }}
{{- $mounts = append $mounts (dict "mountPath" "/backups") }}
{{- end }}
{{- range $path := list .Values.backup.to .Values.restore.from }}
{{- $isMounted := false }}
{{- range $mounts }}
{{- $isMounted = or $isMounted (hasPrefix (print (clean .mountPath) "/") (print (clean $path) "/")) }}
{{- end }}
{{- if and (hasPrefix "/" $path) (not $isMounted) }}
{{- fail (print $path " is on no volume: set backup.claimName, and use /backups or a path below it") }}
{{- end }}
{{- end }}
{{- if and (or .Values.backup.claimName .Values.backup.secretName) (not (or .Values.backup.to .Values.restore.from)) }}
{{- fail "backup.claimName and backup.secretName take no backup by themselves: set backup.to" }}
{{- end -}}
serviceAccountName: {{ .Release.Name }}
# The variables for Services could start with DKV_, like dkv's settings.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ toYaml (dict $key $value) }}
{{- end }}
{{- end }}
volumes:
  {{- with .Values.backup.claimName }}
  - name: backups
    persistentVolumeClaim: { claimName: {{ quote . }} }
  {{- end }}
  {{- with .Values.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* What their containers share. The caller may continue the list of mounts. */}}
{{- define "dkv.container" -}}
{{- if contains ":" (base .Values.image.repository) }}
{{- fail "image.repository has a tag or a digest: set image.tag to TAG or TAG@DIGEST instead" }}
{{- end -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- with .Values.backup.secretName }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  - { name: data, mountPath: /var/lib/dkv }
  {{- if .Values.backup.claimName }}
  - { name: backups, mountPath: /backups }
  {{- end }}
  {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- define "dkv.env" -}}
- name: POD
  valueFrom:
    fieldRef: { fieldPath: metadata.name }
- name: NAMESPACE
  valueFrom:
    fieldRef: { fieldPath: metadata.namespace }
{{- with .Values.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}
