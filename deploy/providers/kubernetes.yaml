# Pods in an existing namespace, with the keys of the bucket in the secret `sheaf-stores`.
provider: kubernetes
store: s3://lake/sheaf
allow: [s3://lake/data]
coordinators: {count: 3}
workers: {max: 20, threads: 4, memory: 8GiB, boot_time: 15s}
kubernetes:
  namespace: sheaf
  image: registry.example.net/sheaf:0.6.0
  container:
    envFrom: [{secretRef: {name: sheaf-stores}}]
