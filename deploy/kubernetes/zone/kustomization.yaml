# The nodes of one zone. Do not apply this directly: base/zone-a, zone-b and zone-c each instantiate it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [nodes.yaml]
