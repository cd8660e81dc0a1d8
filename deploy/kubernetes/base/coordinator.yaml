# Workers connect to this name, so the coordinator's certificate must include it: --host sheaf-coordinator.
apiVersion: v1
kind: Service
metadata:
  name: sheaf-coordinator
spec:
  selector: {app.kubernetes.io/name: sheaf-coordinator}
  ports: [{name: grpc, port: 7433, targetPort: grpc}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sheaf-coordinator
spec:
  serviceName: sheaf-coordinator
  # Do not increase this. A second replica would form a separate cluster.
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: sheaf-coordinator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sheaf-coordinator}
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
            - coordinator
            - --listen=0.0.0.0:7433
            - --admin=127.0.0.1:9433
            - --state=/var/lib/sheaf/coordinator
            - --store=$(STORE)
            - --allow=$(DATA)
            - --tls-ca=/etc/sheaf/ca.pem
            - --tls-cert=/etc/sheaf/coordinator.pem
            - --tls-key=/etc/sheaf/coordinator.key
          envFrom:
            - configMapRef: {name: sheaf}
            - secretRef: {name: sheaf-stores, optional: true}
          ports: [{name: grpc, containerPort: 7433}]
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {memory: 4Gi}
          # The admin port listens on loopback, which the kubelet cannot reach, so the probe runs inside the container.
          startupProbe:
            exec: {command: [curl, -fsS, --noproxy, "*", "http://127.0.0.1:9433/livez"]}
            timeoutSeconds: 6
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            exec: {command: [curl, -fsS, --noproxy, "*", "http://127.0.0.1:9433/livez"]}
            timeoutSeconds: 6
            failureThreshold: 6
          readinessProbe:
            exec: {command: [curl, -fsS, --noproxy, "*", "http://127.0.0.1:9433/readyz"]}
            timeoutSeconds: 6
            periodSeconds: 5
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: state, mountPath: /var/lib/sheaf}
            - {name: tls, mountPath: /etc/sheaf, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # Mode 0440, because Sheaf rejects a world-readable private key.
        - {name: tls, secret: {secretName: sheaf-coordinator, defaultMode: 288}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
