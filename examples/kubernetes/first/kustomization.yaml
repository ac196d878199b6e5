# Step 1: one server, which creates the cluster. See doc/operations/kubernetes.md.
resources:
  - servers.yaml
