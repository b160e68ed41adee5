{{- if not .Values.restore.from }}
{{- $name := .Release.Name }}
{{- $pair := ternary "/etc/dkv/tls" "/etc/dkv/$(POD)" .Values.tls.certManager.enabled }}
{{- with lookup "batch/v1" "Job" .Release.Namespace (print $name "-restore") }}
{{- if not .status.succeeded }}
{{- fail (print "the restore has not succeeded, so the cluster would start empty: see kubectl logs job/" $name "-restore") }}
{{- end }}
{{- end }}
{{- include "dkv.requireQuorum" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  # The first member cannot become ready without the others.
  podManagementPolicy: Parallel
  # One pod at a time. A pod is ready when it votes and has caught up.
  updateStrategy:
    type: RollingUpdate
    # Without a partition, a pod that is deleted during a rollout may return with the previous settings.
    rollingUpdate: { partition: 0 }
  selector:
    matchLabels: { {{ include "dkv.selector" . }} }
  template:
    metadata:
      labels:
        {{ include "dkv.selector" . }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "dkv.pod" . | nindent 6 }}
        - name: certs
          secret: { secretName: {{ include "dkv.secret" . | quote }} }
      automountServiceAccountToken: true
      # Only a pod that is scaled away waits, and only while the quorum needs it.
      terminationGracePeriodSeconds: {{ int64 .Values.terminationGracePeriodSeconds }}
      {{- if ne .Values.spread.nodes "none" }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread.nodes "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { {{ include "dkv.selector" . }} }
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { {{ include "dkv.selector" . }} }
          {{- end }}
      {{- end }}
      {{- if ne .Values.spread.zones "none" }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: { {{ include "dkv.selector" . }} }
      {{- end }}
      containers:
        - name: dkv
          {{- include "dkv.container" . | nindent 10 }}
            - { name: certs, mountPath: /etc/dkv, readOnly: true }
          env:
            {{- include "dkv.env" . | nindent 12 }}
            - { name: DKV_STATEFULSET_ACCOUNT, value: /var/run/secrets/kubernetes.io/serviceaccount }
            - { name: DKV_INITIAL_CLUSTER_TOKEN, value: {{ include "dkv.token" . | quote }} }
            - { name: DKV_CLUSTER_NAME, value: "$(NAMESPACE)/{{ $name }}" }
            # For commands in `kubectl exec`.
            - { name: DKV_ENDPOINTS, value: "https://$(POD).{{ $name }}:2379" }
            - { name: DKV_CACERT, value: /etc/dkv/ca.crt }
            - { name: DKV_CERT, value: "{{ $pair }}.crt" }
            - { name: DKV_KEY, value: "{{ $pair }}.key" }
          # No argument depends on the number of replicas, so scaling restarts no pod.
          args:
            - serve
            - --name=$(POD)
            - --data-dir=/var/lib/dkv/$(POD)
            - --join=https://{{ $name }}-0.{{ $name }}:2380,https://{{ $name }}-1.{{ $name }}:2380,https://{{ $name }}-2.{{ $name }}:2380
            - --bootstrap-expect=3
            - --replace
            - --initial-advertise-peer-urls=https://$(POD).{{ $name }}:2380
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD).{{ $name }}:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file={{ $pair }}.crt
            - --key-file={{ $pair }}.key
            - --trusted-ca-file=/etc/dkv/ca.crt
            - --peer-cert-file={{ $pair }}.crt
            - --peer-key-file={{ $pair }}.key
            - --peer-trusted-ca-file=/etc/dkv/ca.crt
            - --log-format=json
            {{- with .Values.engine }}
            - --engine={{ . }}
            {{- end }}
            {{- if .Values.backup.to }}
            - {{ print "--backup-to=" .Values.backup.to | quote }}
            - {{ print "--backup-interval=" .Values.backup.interval | quote }}
            - --backup-keep={{ .Values.backup.keep }}
            {{- end }}
            {{- with .Values.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
          # The nodes go on sending new connections to a terminating pod for a moment.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
          {{- end }}
          # The first start after a restore builds the store, and may take an hour.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 8
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 3
            timeoutSeconds: 3
  volumeClaimTemplates:
    - metadata:
        name: data
      spec: {{- include "dkv.claim" . | nindent 8 }}
{{- end }}
