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
        # A worker that goes takes its cache along: shrink late and slowly.
        scaleDown:
          stabilizationWindowSeconds: 600
          policies: [{type: Percent, value: 25, periodSeconds: 60}]
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        # The gauge falls to nothing at the end of every step; its recent peak is the size of the work.
        query: max(max_over_time(sheaf_work_waiting{namespace="sheaf"}[5m]))
        # Shards and tasks for one worker: four for each of its threads.
        threshold: "16"
        # No numbers are an error, which keeps the workers, and not a zero, which would send them away.
        ignoreNullValues: "false"
