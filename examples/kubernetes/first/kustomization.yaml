# Step 1: one server, which creates the cluster. See doc/kubernetes.md.
resources:
  - servers.yaml
