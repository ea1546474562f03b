# The disruption budget of a fleet with at least two pods in every zone.
#
#   resources: [../base]
#   components: [../scaled]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: PodDisruptionBudget, name: annulus }
    patch: |-
      - { op: remove, path: /spec/minAvailable }
      - { op: remove, path: /spec/selector/matchExpressions }
      - { op: add, path: /spec/maxUnavailable, value: 1 }
  # A budget without a selector has no pods. The object stays, because `kubectl apply` would not delete it.
  - target: { kind: PodDisruptionBudget, name: annulus-needs-scaled }
    patch: |-
      - { op: remove, path: /spec/selector }
