# Holds the embedded tiers. While it restarts, no rows come in. Leave it out if all five tiers are services.
# It has no disruption budget: with one pod, that would block every drain of its machine.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast-store
  labels: { app: holdfast, role: store }
spec:
  replicas: 1
  serviceName: holdfast-store
  selector:
    matchLabels: { app: holdfast, role: store }
  template:
    metadata:
      labels: { app: holdfast, role: store }
    spec:
      containers:
        - name: holdfast
          args:
            - node
            - --role=store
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
          requests: { storage: 100Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-store
  labels: { app: holdfast, role: store }
spec:
  clusterIP: None
  selector: { app: holdfast, role: store }
  ports:
    - { name: http, port: 7070, targetPort: http }
    - { name: cluster, port: 7071, targetPort: cluster }
