# Adds your server, written in any language, beside the agent. The server queries the agent at http://127.0.0.1:8080
# (docs/reference/http.md). The ring advertises the server's port, 9095, to other instances.
#
#   resources: [../base]
#   components: [../sidecar]
#   images: [{ name: your-server, newName: registry.example.org/shop, newTag: "1.4" }]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [network-policy.yaml]
patches:
  - path: server.yaml
    target: { kind: StatefulSet }
