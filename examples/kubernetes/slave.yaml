# Slaves have volumes because rows wait on their disks while the cold tier is unavailable.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast-slave
  labels: { app: holdfast, role: slave }
spec:
  replicas: 3
  serviceName: holdfast-slave
  podManagementPolicy: Parallel
  # Slaves are upgraded together: an old one cannot read what a new one has saved.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app: holdfast, role: slave }
  template:
    metadata:
      labels: { app: holdfast, role: slave }
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: holdfast, role: slave }
      containers:
        - name: holdfast
          args:
            - node
            - --role=slave
            - --name=$(POD_NAME)
            - --listen=0.0.0.0:7071
            - --advertise=$(POD_IP):7071
            - --http=0.0.0.0:7070
          resources:
            requests: { cpu: "1", memory: 4Gi }
            limits: { memory: 4Gi }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-slave
  labels: { app: holdfast, role: slave }
spec:
  clusterIP: None
  selector: { app: holdfast, role: slave }
  ports:
    - { name: http, port: 7070, targetPort: http }
    - { name: cluster, port: 7071, targetPort: cluster }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-slave
  labels: { app: holdfast, role: slave }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: holdfast, role: slave }
