# Requires all pods of a ring zone to run in one availability zone. ../base only prefers that, so a ring zone can
# overflow into a second one and leave none for another ring zone. Machines without a zone cannot run these pods.
#
#   resources: [../base]
#   components: [../pinned-zones]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: affinity.yaml
    target: { kind: StatefulSet, labelSelector: annulus/zone }
