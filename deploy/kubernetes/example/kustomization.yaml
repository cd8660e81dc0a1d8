# Copy this folder, and change what is yours: the image, the places, the model, and Prometheus here and in agent.yaml.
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
      # SHEAF_STORES by its older name, the one that workers take too. It serves gs:// and az:// as well.
      - >-
        SHEAF_STORES=[{"prefix": "s3://example-lake/sheaf", "credentials": "role", "region": "eu-west-1"},
        {"prefix": "s3://example-lake/data", "credentials": "role", "region": "eu-west-1"}]
  - name: sheaf-agent
    files: [agent.yaml]
patches:
  - target: {kind: ScaledObject}
    patch: |
      - {op: add, path: /spec/triggers/0/metadata/serverAddress, value: "http://prometheus.monitoring.svc:9090"}
# The scaler asks about the namespace that it is in.
replacements:
  - source: {kind: ScaledObject, fieldPath: metadata.namespace}
    targets:
      - select: {kind: ScaledObject}
        fieldPaths: [spec.triggers.0.metadata.query]
        options: {delimiter: '"', index: 1}
