apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: annulus
spec:
  # Adding or removing this component would change a running fleet's label in one step, and split the fleet. Selectors
  # are immutable, so this entry makes Kubernetes reject both.
  selector:
    matchLabels: { annulus/cluster-label: namespace }
  template:
    metadata:
      labels: { annulus/cluster-label: namespace }
    spec:
      containers:
        - name: annulus
          env:
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: ANNULUS__MEMBERLIST__CLUSTER_LABEL
              value: annulus.$(POD_NAMESPACE)
