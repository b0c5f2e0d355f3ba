# The number of masters is that of [cluster] masters; do not scale it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast-master
  labels: { app: holdfast, role: master }
spec:
  replicas: 3
  serviceName: holdfast-master
  # No master is ready before a majority runs.
  podManagementPolicy: Parallel
  # The others may have a restarted master's old address from DNS for 30 s.
  minReadySeconds: 40
  selector:
    matchLabels: { app: holdfast, role: master }
  template:
    metadata:
      labels: { app: holdfast, role: master }
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: holdfast, role: master }
      containers:
        - name: holdfast
          args:
            - node
            - --role=master
            - --name=$(POD_NAME)
            - --listen=0.0.0.0:7071
            - --advertise=$(POD_NAME).holdfast-master:7071
            - --http=0.0.0.0:7070
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            limits: { memory: 512Mi }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 2Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-master
  labels: { app: holdfast, role: master }
spec:
  clusterIP: None
  # Masters must find each other to become ready.
  publishNotReadyAddresses: true
  selector: { app: holdfast, role: master }
  ports:
    - { name: http, port: 7070, targetPort: http }
    - { name: cluster, port: 7071, targetPort: cluster }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-master
  labels: { app: holdfast, role: master }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: holdfast, role: master }
