# Round 3: nodes send and accept only the new label. Also set it in ../../base/store.yaml.
# Run `annulus label plan --to prod.new` before applying this, and ../../roll afterwards.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
