# Gates have no --name, so the cluster forgets a replaced pod by itself.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-gate
  labels: { app: holdfast, role: gate }
spec:
  replicas: 2
  selector:
    matchLabels: { app: holdfast, role: gate }
  template:
    metadata:
      labels: { app: holdfast, role: gate }
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: holdfast, role: gate }
      containers:
        - name: holdfast
          args:
            - node
            - --role=gate
            - --listen=0.0.0.0:7071
            - --advertise=$(POD_IP):7071
            - --http=0.0.0.0:7070
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          lifecycle:
            # The service sends requests for a moment after the pod is told to stop.
            preStop:
              exec: { command: [sleep, "5"] }
      volumes:
        - name: data
          emptyDir: {}
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-gate
  labels: { app: holdfast, role: gate }
spec:
  selector: { app: holdfast, role: gate }
  ports:
    - { name: http, port: 7070, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-gate
  labels: { app: holdfast, role: gate }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: holdfast, role: gate }
