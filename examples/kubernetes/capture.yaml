# Reads the database of each [[source]]; leave it out if there is none. It is separate from the gates because a pod
# that starts while its source is unavailable does not become ready.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-capture
  labels: { app: holdfast, role: capture }
spec:
  replicas: 1
  selector:
    matchLabels: { app: holdfast, role: capture }
  template:
    metadata:
      labels: { app: holdfast, role: capture }
    spec:
      containers:
        - name: holdfast
          args:
            - node
            - --role=capture
            - --listen=0.0.0.0:7071
            - --advertise=$(POD_IP):7071
            - --http=0.0.0.0:7070
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
      volumes:
        - name: data
          emptyDir: {}
