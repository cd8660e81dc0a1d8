- op: add
  path: /spec/template/spec/containers/-
  value:
    name: agent
    image: quay.io/prometheus/prometheus:v3.5.0
    args:
      - --agent
      - --config.file=/etc/agent/agent.yaml
      - --storage.agent.path=/var/lib/agent
      - --storage.remote.flush-deadline=10s
      - --web.listen-address=127.0.0.1:9090
    env:
      - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
    resources:
      requests: {cpu: 10m, memory: 64Mi}
      limits: {memory: 256Mi}
    securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
    volumeMounts:
      - {name: agent-config, mountPath: /etc/agent, readOnly: true}
      - {name: agent-data, mountPath: /var/lib/agent}
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: agent-config, configMap: {name: sheaf-agent}}
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: agent-data, emptyDir: {}}
