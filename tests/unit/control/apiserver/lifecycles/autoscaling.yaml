object:
  apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  metadata: {name: web}
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
    maxReplicas: 3
    targetCPUUtilizationPercentage: 50
change:
  spec: {targetCPUUtilizationPercentage: 60}
status: {currentReplicas: 1, desiredReplicas: 2, currentCPUUtilizationPercentage: 90}
refused:
  spec.maxReplicas:
    spec: {maxReplicas: 0}
