# Ephemeral workers that keep running when they are idle. Each offers the limits of its container.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ziggurat-worker
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: ziggurat-worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ziggurat-worker
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      containers:
        - name: worker
          image: ziggurat:0.4.0-dev
          command: [zg, join, /etc/ziggurat/worker.invitation, --ephemeral, --idle, never, --dir, /scratch]
          # For the sandbox, the mount of inputs and the memory limits of chunks. Without it, a worker runs only the jobs
          # of operators.
          securityContext:
            privileged: true
          resources:
            requests: {cpu: 500m, memory: 4Gi}
            limits: {cpu: 2, memory: 4Gi}
          volumeMounts:
            - {name: scratch, mountPath: /scratch}
            # The sandbox hides this directory from programs.
            - {name: invitation, mountPath: /etc/ziggurat, readOnly: true}
      volumes:
        - name: scratch
          emptyDir: {}
        - name: invitation
          secret:
            secretName: ziggurat-invitations
            defaultMode: 0400
            items:
              - {key: worker.invitation, path: worker.invitation}
