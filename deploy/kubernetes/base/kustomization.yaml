# One coordinator and its workers. An overlay adds the image and the places (../example); docs/operations/cloud.md makes the secrets.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [access.yaml, coordinator.yaml, worker.yaml]
configMapGenerator:
  - name: sheaf
    literals: [SHEAF_LOG=info, SHEAF_LOG_FORMAT=json]
