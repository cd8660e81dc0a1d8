# All worker pods share one certificate, because a join token can be used only once. `replicas` is left unset, so that
# the autoscaler or the overlay controls it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sheaf-worker
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: sheaf-worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sheaf-worker}
    spec:
      serviceAccountName: sheaf
      automountServiceAccountToken: false
      # Service links would add SHEAF_* environment variables that could collide with Sheaf's own.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: sheaf
          image: sheaf
          args:
            - worker
            - --join=sheaf-coordinator-0.$(PODS),sheaf-coordinator-1.$(PODS),sheaf-coordinator-2.$(PODS)
            - --listen=0.0.0.0:7435
            - --advertise=$(POD_IP)
            - --admin=127.0.0.1:9433
            - --threads=$(THREADS)
            - --memory=$(MEMORY_MIB)MiB
            - --spill=/var/cache/sheaf
            - --allow=$(STORE)
            - --allow=$(DATA)
            - --tls-ca=/etc/sheaf/ca.pem
            - --tls-cert=/etc/sheaf/worker.pem
            - --tls-key=/etc/sheaf/worker.key
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: PODS, value: "sheaf-coordinator-pods.$(NAMESPACE).svc:7433"}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: THREADS, valueFrom: {resourceFieldRef: {resource: requests.cpu}}}
            - {name: MEMORY_MIB, valueFrom: {resourceFieldRef: {resource: requests.memory, divisor: 1Mi}}}
          envFrom:
            - configMapRef: {name: sheaf}
            - secretRef: {name: sheaf-stores, optional: true}
          ports: [{name: rows, containerPort: 7435}]
          resources:
            requests: {cpu: "4", memory: 8Gi, ephemeral-storage: 10Gi}
            limits: {memory: 10Gi}
          # The admin port listens on loopback, which the kubelet cannot reach, so the probe runs inside the container.
          startupProbe:
            exec: {command: [sheaf, health, "--admin=127.0.0.1:9433", --live]}
            timeoutSeconds: 6
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            exec: {command: [sheaf, health, "--admin=127.0.0.1:9433", --live]}
            timeoutSeconds: 6
            failureThreshold: 6
          readinessProbe:
            exec: {command: [sheaf, health, "--admin=127.0.0.1:9433"]}
            timeoutSeconds: 6
            periodSeconds: 5
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: spill, mountPath: /var/cache/sheaf}
            - {name: tls, mountPath: /etc/sheaf, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # Mode 0440, because Sheaf rejects a world-readable private key.
        - {name: tls, secret: {secretName: sheaf-worker, defaultMode: 288}}
        - {name: spill, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
