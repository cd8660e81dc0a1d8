# As many workers as there is work for, by KEDA. Needs ../metrics; the overlay says where Prometheus is.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [scaler.yaml]
