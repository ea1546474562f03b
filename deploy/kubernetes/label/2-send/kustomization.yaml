# Round 2: nodes send the label and still accept any label.
# Run `annulus label plan --to prod.example` before applying this, and ../../roll afterwards.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
