# Copy this directory, and set your image, storage locations and model. Set the Prometheus address both here and in
# agent.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: sheaf
resources: [../base]
components: [../components/metrics, ../components/autoscale, ../components/serve]
images:
  - {name: sheaf, newName: registry.example.net/sheaf, newTag: v0.1.0}
configMapGenerator:
  - name: sheaf
    behavior: merge
    literals:
      - STORE=s3://example-lake/sheaf
      - DATA=s3://example-lake/data
      - MODEL=card-fraud@production
      # The object store configuration (see docs/reference/stores.md). It also accepts gs:// and az:// prefixes.
      - >-
        SHEAF_STORES=[{"prefix": "s3://example-lake/sheaf", "credentials": "role", "region": "eu-west-1"},
        {"prefix": "s3://example-lake/data", "credentials": "role", "region": "eu-west-1"}]
  - name: sheaf-agent
    files: [agent.yaml]
patches:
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
