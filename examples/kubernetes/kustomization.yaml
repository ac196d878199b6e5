# Step 2: three servers, and workers. It needs the two invitations of the first server. See doc/operations/kubernetes.md.
resources:
  - first
  - workers.yaml
replicas:
  - name: ziggurat-server
    count: 3
secretGenerator:
  - name: ziggurat-invitations
    files:
      - server.invitation
      - worker.invitation
    options:
      # A new name would replace the running pods.
      disableNameSuffixHash: true
