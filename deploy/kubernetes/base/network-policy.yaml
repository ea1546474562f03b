# Gossip can change the ring, so only other nodes may reach its port. The API is also open to pods in this namespace
# with the label `annulus/client`, and to Prometheus in the namespace `monitoring`. Kubernetes always allows traffic
# from the pod's own machine, such as probes.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: annulus
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: annulus
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: { matchLabels: { app.kubernetes.io/name: annulus } }
      ports:
        - { port: tcp-gossip, protocol: TCP }
        - { port: udp-gossip, protocol: UDP }
        - { port: http, protocol: TCP }
    - from:
        - podSelector: { matchExpressions: [{ key: annulus/client, operator: Exists }] }
        # Name your Prometheus's namespace here. Anyone who can create a pod there can give it this label.
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
          podSelector: { matchLabels: { app.kubernetes.io/name: prometheus } }
      ports:
        - { port: http, protocol: TCP }
