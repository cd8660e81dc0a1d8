# `sheaf serve` for the overlay's MODEL. It needs the store, and no coordinator.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [serve.yaml]
