# Nodes discover each other through this headless service, which resolves to every pod's address.
apiVersion: v1
kind: Service
metadata:
  name: annulus-gossip
spec:
  clusterIP: None
  # Starting pods must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: annulus
  ports:
    # Service meshes read the protocol from the name or `appProtocol`. They pass TCP through and do not carry UDP.
    - { name: tcp-gossip, port: 7946, targetPort: tcp-gossip, protocol: TCP, appProtocol: tcp }
    - { name: udp-gossip, port: 7946, targetPort: udp-gossip, protocol: UDP }
---
# Web pages, API and metrics, served by any ready node.
apiVersion: v1
kind: Service
metadata:
  name: annulus
spec:
  selector:
    app.kubernetes.io/name: annulus
  ports:
    - { name: http, port: 8080, targetPort: http, protocol: TCP, appProtocol: http }
