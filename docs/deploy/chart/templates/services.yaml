apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  clusterIP: None
  # Members must find each other before they are ready, and while they terminate.
  publishNotReadyAddresses: true
  selector: { {{ include "dkv.selector" . }} }
  ports:
    - { name: peer, port: 2380 }
    - { name: metrics, port: 2381 }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-client
spec:
  selector: { {{ include "dkv.selector" . }} }
  ports:
    - { name: client, port: 2379 }
