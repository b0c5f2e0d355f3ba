# What the pods of all roles share. kustomization.yaml merges it into each; the kind and name here are ignored.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: all
spec:
  template:
    spec:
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
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          ports:
            - { name: http, containerPort: 7070 }
            - { name: cluster, containerPort: 7071 }
          # HTTP is served only once the data folder is open, which can take minutes after a crash.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http }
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
