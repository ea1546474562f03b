# Requires the admin token to read values and their keys (`http.protect_values`; see docs/security.md). Probes, metrics
# and rings need no token. Needs Annulus 0.1.6 or later.
#
#   resources: [../base]
#   components: [../protect-values]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: setting.yaml
    target: { kind: StatefulSet, labelSelector: annulus/zone }
