# Scales the workers with KEDA according to the outstanding work. Requires ../metrics. The overlay sets the address of
# Prometheus.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [scaler.yaml]
