# The admin port listens on loopback, so a Prometheus agent in each pod scrapes it and forwards the metrics.
# The overlay sets the remote write address in the ConfigMap `sheaf-agent`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: sidecar.yaml
    target: {group: apps, name: sheaf-(coordinator|worker)}
