# Copy this directory, and set your image, storage class, storage locations and model. Set the Prometheus address both
# here and in agent.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: sheaf
resources: [../base]
components: [../components/metrics, ../components/autoscale, ../components/serve]
images:
  - {name: sheaf, newName: registry.example.net/sheaf, newTag: v0.4.0}
configMapGenerator:
  - name: sheaf
    behavior: merge
    literals:
      - STORE=s3://example-lake/sheaf
      - DATA=s3://example-lake/data
      - MODEL=card-fraud@production
      # On AWS, Sheaf finds the service account's role, or keys in the secret sheaf-stores, without further settings.
      - AWS_REGION=eu-west-1
      # The identity of a pod on Google Cloud or Azure needs an entry for each bucket (see docs/reference/stores.md):
      # - 'SHEAF_STORES=[{"prefix": "gs://example-lake", "credentials": "role"}]'
      # - 'SHEAF_STORES=[{"prefix": "az://example-lake", "credentials": "role", "account": "example"}]'
  - name: sheaf-agent
    files: [agent.yaml]
patches:
  # One of `kubectl get storageclass`. EKS has no default class, so without this the coordinators would stay Pending.
  - target: {kind: StatefulSet, name: sheaf-coordinator}
    patch: |
      - {op: add, path: /spec/volumeClaimTemplates/0/spec/storageClassName, value: gp2}
  - target: {kind: ScaledObject}
    patch: |
      - {op: add, path: /spec/triggers/0/metadata/serverAddress, value: "http://prometheus.monitoring.svc:9090"}
# Make the autoscaler query the metrics of its own namespace.
replacements:
  - source: {kind: ScaledObject, fieldPath: metadata.namespace}
    targets:
      - select: {kind: ScaledObject}
        fieldPaths: [spec.triggers.0.metadata.query]
        options: {delimiter: '"', index: 1}
