apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: annulus
spec:
  template:
    spec:
      containers:
        # Both are ordinary containers. A native sidecar (`restartPolicy: Always`) is stopped last, so the agent would
        # leave the ring only after this server had exited.
        - name: server
          image: your-server
          ports:
            - { name: server, containerPort: 9095, protocol: TCP }
          lifecycle:
            # Delays SIGTERM while the agent leaves the ring, so that requests stop arriving first.
            preStop: { sleep: { seconds: 10 } }
          # The ring advertises this server seconds after the agent starts, unless ANNULUS_WAIT_FOR_PORT is set (see
          # deploy/README.md). This probe keeps the pod unready until the server listens, so that neither `roll` nor a
          # drain takes down another replica of its keys.
          readinessProbe:
            tcpSocket: { port: server }
            periodSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
