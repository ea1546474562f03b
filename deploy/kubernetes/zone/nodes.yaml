apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: annulus
  labels:
    # Grafana's rollout-operator restarts the StatefulSets of a group one at a time.
    rollout-group: annulus
spec:
  serviceName: annulus-gossip
  # `replicas` defaults to 1. Setting it here would make the next apply conflict with `kubectl scale`.
  # Start all pods together. With ordered startup, the first pod would wait minutes for a peer before becoming ready.
  podManagementPolicy: Parallel
  # A rolling update would restart one pod in every zone at once, taking down all replicas of some keys. With OnDelete,
  # a change applies only when a pod is deleted, and `deploy/kubernetes/roll` evicts them one at a time.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: annulus
  template:
    metadata:
      labels:
        app.kubernetes.io/name: annulus
        rollout-group: annulus
      annotations:
        kubectl.kubernetes.io/default-container: annulus
        # For Prometheus setups that discover targets by annotation, without the operator.
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
        prometheus.io/path: /metrics
    spec:
      # Allows four shutdown steps to reach `memberlist.leave_timeout` (20 s), plus 5 s for HTTP responses. On a quiet
      # ring it takes under a second. docs/maintenance.md lists the timeouts to add for shards, rows and flushing.
      terminationGracePeriodSeconds: 90
      # Nodes do not use the Kubernetes API or the environment variables for services.
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Lets the process write to its volume and read the admin token, which is not world-readable.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            # Keeps ring zones in separate availability zones, so that one outage cannot take two replicas. The rule
            # needs no zone names, and has no effect on machines without a zone (kind, minikube). With fewer than three
            # availability zones, pods stay Pending: see "What to change" in deploy/README.md.
            - topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchExpressions: [{ key: app.kubernetes.io/name, operator: In, values: [annulus] }]
              mismatchLabelKeys: [annulus/zone]
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            # Keeps a ring zone's pods in one availability zone while it has room. ../pinned-zones makes this strict.
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchExpressions: [{ key: app.kubernetes.io/name, operator: In, values: [annulus] }]
                matchLabelKeys: [annulus/zone]
      topologySpreadConstraints:
        # Spreads pods across machines where possible.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchExpressions: [{ key: app.kubernetes.io/name, operator: In, values: [annulus] }]
      containers:
        - name: annulus
          image: annulus
          # Later files override earlier ones, and the environment variables below override all files.
          args: [agent, --config, /etc/annulus/annulus.yaml, --config, /etc/annulus/store.yaml, --log-format, json]
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: ANNULUS__NODE__ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ANNULUS__NODE__ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['annulus/zone']" } }
            # The address at which other instances reach your server. If pods have IPv6 addresses, use
            # "[$(POD_IP)]:9095", and in ../base/annulus.yaml set `memberlist.bind_addr` to "::" and `http.listen` to
            # "[::]:8080".
            - name: ANNULUS__NODE__ADDRESS
              value: $(POD_IP):9095
            - name: ANNULUS__MEMBERLIST__ADVERTISE_ADDR
              value: $(POD_IP)
            - name: ANNULUS__MEMBERLIST__ENCRYPTION_KEYS
              valueFrom: { secretKeyRef: { name: annulus-keys, key: gossip } }
            # For commands run inside the pod, such as `kubectl exec … -- annulus migrate flip`.
            - name: ANNULUS_TOKEN_FILE
              value: /etc/annulus/admin.token
          ports:
            - { name: tcp-gossip, containerPort: 7946, protocol: TCP }
            - { name: udp-gossip, containerPort: 7946, protocol: UDP }
            - { name: http, containerPort: 8080, protocol: TCP }
          # Returns 503 until the instance serves in its rings, and again once it starts to leave.
          readinessProbe:
            httpGet: { path: /ready, port: http }
            periodSeconds: 5
            timeoutSeconds: 3
          # Returns 503 if the node has failed or its thread is stalled. Faults that a restart cannot fix, such as a
          # Consul outage, do not fail this probe.
          livenessProbe:
            httpGet: { path: /live, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            # No CPU limit: a throttled node answers gossip probes late, and its peers declare it dead.
            requests: { cpu: 100m, memory: 128Mi }
            # Above 26 times `memberlist.max_bytes` (../base/annulus.yaml) plus 794 MiB; see docs/reference/limits.md.
            limits: { memory: 1536Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: settings, mountPath: /etc/annulus, readOnly: true }
            - { name: data, mountPath: /var/lib/annulus }
      volumes:
        # One directory, so that the paths match the manual. It is mounted whole, because a file mounted with subPath
        # does not receive ConfigMap updates.
        - name: settings
          projected:
            sources:
              - configMap: { name: annulus }
              - configMap: { name: annulus-runtime }
              - secret:
                  name: annulus-keys
                  items: [{ key: admin-token, path: admin.token, mode: 0400 }]
  volumeClaimTemplates:
    # Holds the values, the tokens, the last good runtime file and migration decisions.
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
