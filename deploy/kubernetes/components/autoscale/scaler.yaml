apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: sheaf-worker
spec:
  scaleTargetRef: {name: sheaf-worker}
  minReplicaCount: 1
  maxReplicaCount: 20
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # Removing a worker discards its cache, so scale down late and slowly.
        scaleDown:
          stabilizationWindowSeconds: 600
          policies: [{type: Percent, value: 25, periodSeconds: 60}]
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        # The gauge drops to zero at the end of every step, so use its recent peak.
        query: max(max_over_time(sheaf_work_waiting{namespace="sheaf"}[5m]))
        # The target number of shards and tasks per worker, which is four per thread.
        threshold: "16"
        # Treat missing metrics as an error, which keeps the current workers. Treating them as zero would scale down.
        ignoreNullValues: "false"
