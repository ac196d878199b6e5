# Gives each server a host name that stays when its pod is replaced.
apiVersion: v1
kind: Service
metadata:
  name: ziggurat
spec:
  clusterIP: None
  # Masters have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ziggurat-server
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ziggurat-server
spec:
  replicas: 1
  serviceName: ziggurat
  podManagementPolicy: Parallel
  # The next server is replaced only when the last one has had time to catch up.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: ziggurat-server
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ziggurat-server
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 120
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: ziggurat-server
      containers:
        - name: server
          image: ziggurat:0.4.0-dev
          # Once there is an invitation, no server creates a new cluster, not even a first one that has lost its volume.
          command:
            - sh
            - -ec
            - |
              set -- --dir /data/server --address "$POD.ziggurat.$NAMESPACE.svc"
              if [ -e /invitations/server.invitation ]; then exec zg join /invitations/server.invitation "$@"; fi
              case $POD in *-0) exec zg server init "$@";; esac
              echo "the Secret ziggurat-invitations is missing" >&2
              exit 1
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The first server has the operator's key.
            - name: ZG_CLUSTER
              value: /data/server
          resources:
            requests: {cpu: 250m, memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: invitations, mountPath: /invitations, readOnly: true}
      volumes:
        - name: invitations
          secret:
            secretName: ziggurat-invitations
            optional: true
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ziggurat-server
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ziggurat-server
