# Model servers have their own service account, because they need no access to the training data.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sheaf-serve
---
apiVersion: v1
kind: Service
metadata:
  name: sheaf-serve
spec:
  selector: {app.kubernetes.io/name: sheaf-serve}
  ports: [{name: https, port: 8080, targetPort: https}]
---
# A headless service, through which Prometheus discovers the individual pods.
apiVersion: v1
kind: Service
metadata:
  name: sheaf-serve-pods
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: sheaf-serve}
  ports: [{name: https, port: 8080, targetPort: https}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sheaf-serve
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: sheaf-serve}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sheaf-serve
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {app.kubernetes.io/name: sheaf-serve}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sheaf-serve}
    spec:
      serviceAccountName: sheaf-serve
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
            - serve
            - $(MODEL)
            - --store=$(STORE)
            - --listen=0.0.0.0:8080
            - --tls-cert=/etc/sheaf/tls.crt
            - --tls-key=/etc/sheaf/tls.key
            - --token-file=/etc/sheaf/token
          envFrom:
            - configMapRef: {name: sheaf}
            - secretRef: {name: sheaf-serve-stores, optional: true}
          ports: [{name: https, containerPort: 8080}]
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 2Gi}
          startupProbe:
            httpGet: {scheme: HTTPS, port: https, path: /v2/health/live}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /v2/health/live}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /v2/health/ready}
            timeoutSeconds: 5
            periodSeconds: 5
          lifecycle:
            # Delay the shutdown, because requests keep arriving until every node knows that the pod is terminating.
            preStop: {exec: {command: [sleep, "5"]}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: tls, mountPath: /etc/sheaf, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tls, secret: {secretName: sheaf-serve, defaultMode: 288}}
        - {name: tmp, emptyDir: {}}
