# The number of nodes is that of [cluster] masters; do not scale it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
spec:
  replicas: 3
  serviceName: holdfast-nodes
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  # You delete the pods: one at a time, or all at once if the upgrade skips a release.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app: holdfast }
  template:
    metadata:
      labels: { app: holdfast }
    spec:
      # holdfast takes each pod for a machine.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: holdfast }
      # A stop takes up to 45 s with the default timeouts.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # They would add variables named HOLDFAST_…, the prefix of holdfast's own settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: holdfast
          image: holdfast
          args:
            - node
            - --role=all
            - --name=$(POD_NAME)
            - --listen=0.0.0.0:7071
            - --advertise=$(POD_NAME).holdfast-nodes:7071
            - --http=0.0.0.0:7070
            - --mysql=0.0.0.0:3307
          resources:
            requests: { cpu: "2", memory: 8Gi }
            limits: { memory: 8Gi }
          lifecycle:
            # The service sends requests for a moment after the pod is told to stop.
            preStop:
              exec: { command: [sleep, "5"] }
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          ports:
            - { name: http, containerPort: 7070 }
            - { name: cluster, containerPort: 7071 }
            - { name: mysql, containerPort: 3307 }
          # HTTP is served only once the data folder is open, which can take minutes after a crash.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http } # with [http] tls, add scheme: HTTPS
            periodSeconds: 5
            timeoutSeconds: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: config, mountPath: /etc/holdfast, readOnly: true }
            - { name: secrets, mountPath: /etc/holdfast-secrets, readOnly: true }
            - { name: data, mountPath: /var/lib/holdfast }
            - { name: temporary, mountPath: /tmp }
      volumes:
        - name: config
          configMap: { name: holdfast }
        - name: secrets
          secret: { secretName: holdfast, defaultMode: 288 } # 0440
        - name: temporary
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 50Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: holdfast }
