apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: annulus
spec:
  template:
    spec:
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution: null
          requiredDuringSchedulingIgnoredDuringExecution:
            # The first pod of a ring zone matches itself, and may take any free availability zone.
            - topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchExpressions: [{ key: app.kubernetes.io/name, operator: In, values: [annulus] }]
              matchLabelKeys: [annulus/zone]
