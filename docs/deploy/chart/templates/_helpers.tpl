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

{{/* What the pod of a member and that of a restore share. The caller continues the list of volumes. */}}
{{- define "dkv.pod" -}}
{{- range list .Values.backup.to .Values.restore.from }}
{{- if and (hasPrefix "/" .) (not $.Values.extraVolumeMounts) (not (and $.Values.backup.claimName (hasPrefix "/backups" .))) }}
{{- fail (print . " is on no volume: set backup.claimName, and use a path that starts with /backups") }}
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
