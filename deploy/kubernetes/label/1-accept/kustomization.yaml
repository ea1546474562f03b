# Round 1: nodes accept any label and send none.
# Run `annulus label plan --to prod.example` before applying this, and ../../roll afterwards.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
