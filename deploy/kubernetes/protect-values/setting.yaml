apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: annulus
spec:
  template:
    spec:
      containers:
        - name: annulus
          env:
            - name: ANNULUS__HTTP__PROTECT_VALUES
              value: "true"
