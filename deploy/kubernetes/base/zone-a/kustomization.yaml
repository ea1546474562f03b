apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../zone]
nameSuffix: -zone-a
labels:
  # The node's zone in the ring is read from this label.
  - pairs: { annulus/zone: zone-a }
    includeSelectors: true
patches:
  # For rollout-operator. An entry in `labels` would also change the volume claims, which are immutable.
  - target: { kind: StatefulSet }
    patch: |-
      - { op: add, path: /spec/template/metadata/labels/name, value: annulus-zone-a }
