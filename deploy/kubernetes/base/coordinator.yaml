# One name for clients inside the Kubernetes cluster. A follower redirects them to the leader.
apiVersion: v1
kind: Service
metadata:
  name: sheaf-coordinator
spec:
  selector: {app.kubernetes.io/name: sheaf-coordinator}
  ports: [{name: grpc, port: 7433, targetPort: grpc}]
---
# A headless service, which gives each coordinator a stable name.
apiVersion: v1
kind: Service
metadata:
  name: sheaf-coordinator-pods
spec:
  clusterIP: None
  # The coordinators become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: sheaf-coordinator}
  ports: [{name: grpc, port: 7433, targetPort: grpc}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sheaf-coordinator
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: sheaf-coordinator}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sheaf-coordinator
spec:
  serviceName: sheaf-coordinator-pods
  # The number of replicas must match SHEAF_PEERS below and --join in worker.yaml. Scaling does not change the
  # membership of the Raft group; `sheaf cluster members` does.
  replicas: 3
  # A new group forms only when all members run, so the pods must start together. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 10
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
      # The group survives the loss of one member, so no two may share a node, and they should not share a zone.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: sheaf-coordinator}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: sheaf-coordinator}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # Issues the pod's certificate. A secret is read-only, so the coordinator could not renew one that came from it.
        - name: certificate
          image: sheaf
          args:
            - pki
            - issue
            - --pki=/etc/sheaf/pki
            - --role=coordinator
            - --name=coordinator
            - --out=/etc/sheaf/tls
            - --replace
            - --host=$(POD_NAME).sheaf-coordinator-pods.$(NAMESPACE).svc
            - --host=sheaf-coordinator
            - --host=sheaf-coordinator.$(NAMESPACE)
            - --host=sheaf-coordinator.$(NAMESPACE).svc
            - --host=localhost
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 256Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: pki, mountPath: /etc/sheaf/pki, readOnly: true}
            - {name: tls, mountPath: /etc/sheaf/tls}
      containers:
        - name: sheaf
          image: sheaf
          # The node ID is the pod's ordinal plus one. The shell appends it to the arguments.
          command: [sh, -c, 'exec sheaf "$@" --node-id=$((${POD_NAME##*-} + 1))', sheaf]
          args:
            - coordinator
            - --listen=0.0.0.0:7433
            - --admin=127.0.0.1:9433
            - --state=/var/lib/sheaf/coordinator
            - --store=$(STORE)
            - --allow=$(DATA)
            - --pki=/etc/sheaf/pki
            - --tls-ca=/etc/sheaf/tls/ca.pem
            - --tls-cert=/etc/sheaf/tls/coordinator.pem
            - --tls-key=/etc/sheaf/tls/coordinator.key
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            # The names include the namespace, because clients in other namespaces are redirected to them.
            - {name: PODS, value: "sheaf-coordinator-pods.$(NAMESPACE).svc:7433"}
            - name: SHEAF_PEERS
              value: 1=sheaf-coordinator-0.$(PODS),2=sheaf-coordinator-1.$(PODS),3=sheaf-coordinator-2.$(PODS)
          envFrom:
            - configMapRef: {name: sheaf}
            - secretRef: {name: sheaf-stores, optional: true}
          ports: [{name: grpc, containerPort: 7433}]
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {memory: 4Gi}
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
            - {name: state, mountPath: /var/lib/sheaf}
            - {name: pki, mountPath: /etc/sheaf/pki, readOnly: true}
            - {name: tls, mountPath: /etc/sheaf/tls}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # Mode 0440, because Sheaf rejects a world-readable private key.
        - {name: pki, secret: {secretName: sheaf-pki, defaultMode: 288}}
        - {name: tls, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    # This uses the default storage class, unless the overlay names one.
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
