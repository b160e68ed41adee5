{{- if .Values.tls.certManager.enabled }}
{{- $name := .Release.Name }}
{{- $issuer := .Values.tls.certManager.issuerRef | default (dict "kind" "Issuer" "name" $name) }}
{{- if not .Values.tls.certManager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 87600h
  # With the same key, the renewed CA accepts the certificates that are in use.
  privateKey: { algorithm: ECDSA, rotationPolicy: Never }
  issuerRef: { kind: Issuer, name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
spec:
  ca: { secretName: {{ $name }}-ca }
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
spec:
  commonName: {{ $name }}-member
  secretName: {{ include "dkv.secret" . | quote }}
  # Members warn from 30 days before the expiry.
  renewBefore: 1080h
  privateKey: { algorithm: ECDSA }
  usages: [digital signature, server auth, client auth]
  issuerRef: {{ toJson $issuer }}
  dnsNames:
    - localhost
    - {{ $name }}-client
    {{- range until 9 }}
    - {{ $name }}-{{ . }}.{{ $name }}
    {{- end }}
    {{- range list "" ".svc" (print ".svc." .Values.tls.certManager.clusterDomain) }}
    - {{ $name }}-client.{{ $.Release.Namespace }}{{ . }}
    - "*.{{ $name }}.{{ $.Release.Namespace }}{{ . }}"
    {{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client
spec:
  commonName: client
  secretName: {{ $name }}-client
  privateKey: { algorithm: ECDSA }
  # Without `server auth`, it cannot act as a member.
  usages: [digital signature, client auth]
  issuerRef: {{ toJson $issuer }}
{{- else if .Values.tls.certManager.issuerRef }}
{{- fail "tls.certManager.issuerRef needs tls.certManager.enabled=true" }}
{{- end }}
