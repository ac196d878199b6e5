# Step 1: one server, which founds the cluster. See doc/kubernetes.md.
resources:
  - servers.yaml
