# Draining machines evicts at most one node of the ring at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: annulus
spec:
  maxUnavailable: 1
  # An unready pod can always be evicted, so that it does not block draining a faulty machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: annulus
