# For clients.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
spec:
  selector: { app: holdfast }
  ports:
    - { name: http, port: 7070, targetPort: http }
    - { name: mysql, port: 3307, targetPort: mysql }
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-nodes
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: { app: holdfast }
  ports:
    - { name: cluster, port: 7071, targetPort: cluster }
