# Runs `sheaf serve` for the MODEL that the overlay sets. It needs access to the store, but no coordinator.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [serve.yaml]
