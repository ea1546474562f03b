# Round 1 of changing the label from prod.example to prod.new: nodes accept both.
# Run `annulus label plan --to prod.new` before applying this, and ../../roll afterwards.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
