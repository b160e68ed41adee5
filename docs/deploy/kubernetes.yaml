# Three members with TLS. README.md has the commands for the image and for the Secret dkv-certs.
apiVersion: v1
kind: Service
metadata:
  name: dkv
spec:
  clusterIP: None
  # A member becomes ready only after it has found its peers.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: dkv }
  ports:
    - { name: peer, port: 2380 }
    - { name: metrics, port: 2381 }
---
apiVersion: v1
kind: Service
metadata:
  name: dkv-client
spec:
  selector: { app.kubernetes.io/name: dkv }
  ports:
    - { name: client, port: 2379 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: dkv }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dkv
spec:
  serviceName: dkv
  replicas: 3
  # The first member cannot become ready without the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: dkv }
  template:
    metadata:
      labels: { app.kubernetes.io/name: dkv }
    spec:
      automountServiceAccountToken: false
      # The variables for these Services would start with DKV_, like dkv's settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: dkv }
      containers:
        - name: dkv
          image: dkv:local
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
          args:
            - serve
            - --name=$(POD)
            - --data-dir=/var/lib/dkv/$(POD)
            - --initial-cluster=dkv-0=https://dkv-0.dkv:2380,dkv-1=https://dkv-1.dkv:2380,dkv-2=https://dkv-2.dkv:2380
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD).dkv:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/etc/dkv/$(POD).crt
            - --key-file=/etc/dkv/$(POD).key
            - --trusted-ca-file=/etc/dkv/ca.crt
            - --peer-cert-file=/etc/dkv/$(POD).crt
            - --peer-key-file=/etc/dkv/$(POD).key
            - --peer-trusted-ca-file=/etc/dkv/ca.crt
            - --log-format=json
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 8
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            # The member's budgets follow from this limit. The default quota is a third of it.
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/dkv }
            - { name: certs, mountPath: /etc/dkv, readOnly: true }
      volumes:
        - name: certs
          secret: { secretName: dkv-certs }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 8Gi }
