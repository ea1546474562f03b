# The Consul ACL token, if Consul requires one: `consul-token` in the secret annulus-keys.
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
            - name: ANNULUS__KV__CONSUL__ACL_TOKEN
              valueFrom: { secretKeyRef: { name: annulus-keys, key: consul-token, optional: true } }
