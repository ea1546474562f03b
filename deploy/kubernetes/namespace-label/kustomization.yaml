# Gives a new fleet the cluster label `annulus.NAMESPACE`, which overrides the one in store.yaml.
#
#   resources: [../base]
#   components: [../namespace-label]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: label.yaml
    target: { kind: StatefulSet, labelSelector: annulus/zone }
