# The admin port is on loopback, so a Prometheus agent in each pod reads it and sends the numbers on.
# The overlay says where to, in the ConfigMap `sheaf-agent`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: sidecar.yaml
    target: {group: apps, name: sheaf-(coordinator|worker)}
