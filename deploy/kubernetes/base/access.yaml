# Bind the cloud role that grants access to the buckets to this service account.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sheaf
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sheaf-worker
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: sheaf-worker}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: rows}]
      from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/name, operator: In, values: [sheaf-coordinator, sheaf-worker]}
