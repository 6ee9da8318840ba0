# An application that finds Trine by TRINE_HOST.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cad-trine
  labels: {app.kubernetes.io/name: cad-trine}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: cad-trine}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cad-trine, trine.example/uses-licenses: "true"}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: app
          image: trine:0.1.1
          # `trine run` holds a seat while the program behind -- runs, gives it
          # back when it ends, and stops it should the seat be lost.
          args: [run, cad, --, sleep, infinity]
          env:
            - {name: TRINE_HOST, value: "trine:22450"}
            - {name: TRINE_CA, value: /etc/trine/ca.pem}
            - {name: TRINE_TOKEN_FILE, value: /etc/trine/token}
          resources:
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: trine, mountPath: /etc/trine}
      volumes:
        # ca.pem, and a token from `trine token issue`.
        - name: trine
          secret: {secretName: trine-client}
