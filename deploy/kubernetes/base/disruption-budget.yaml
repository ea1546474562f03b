# Draining machines evicts at most one node of the ring at a time. These budgets are for one pod in each zone. A larger
# fleet needs the component ../scaled.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: annulus
spec:
  # One less than the number of zones. `maxUnavailable` would not count a zone whose only pod is missing.
  minAvailable: 2
  # An unready pod can always be evicted, so that it does not block draining a faulty machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: annulus
    matchExpressions: [{ key: apps.kubernetes.io/pod-index, operator: In, values: ["0"] }]
---
# The budget above does not count further pods, so a drain waits for them until you add ../scaled.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: annulus-needs-scaled
spec:
  maxUnavailable: 0
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: annulus
    matchExpressions: [{ key: apps.kubernetes.io/pod-index, operator: NotIn, values: ["0"] }]
