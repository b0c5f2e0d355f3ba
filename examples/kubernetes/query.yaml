# Query nodes have no --name, so the cluster forgets a replaced pod by itself.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-query
  labels: { app: holdfast, role: query }
spec:
  replicas: 2
  selector:
    matchLabels: { app: holdfast, role: query }
  template:
    metadata:
      labels: { app: holdfast, role: query }
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: holdfast, role: query }
      containers:
        - name: holdfast
          args:
            - node
            - --role=query
            - --listen=0.0.0.0:7071
            - --advertise=$(POD_IP):7071
            - --http=0.0.0.0:7070
            - --mysql=0.0.0.0:3307
          ports:
            - { name: mysql, containerPort: 3307 }
          resources:
            requests: { cpu: "1", memory: 4Gi }
            limits: { memory: 4Gi }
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
  name: holdfast-query
  labels: { app: holdfast, role: query }
spec:
  selector: { app: holdfast, role: query }
  ports:
    - { name: http, port: 7070, targetPort: http }
    - { name: mysql, port: 3307, targetPort: mysql }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-query
  labels: { app: holdfast, role: query }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: holdfast, role: query }
