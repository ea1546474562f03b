# Allows pods in the same namespace to reach your server, and only other nodes to reach the message ports.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: annulus-server
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: annulus
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: {} }]
      ports: [{ port: server, protocol: TCP }]
    - from:
        - podSelector: { matchLabels: { app.kubernetes.io/name: annulus } }
      ports:
        - { port: tcp-shards, protocol: TCP }
        - { port: tcp-instances, protocol: TCP }
