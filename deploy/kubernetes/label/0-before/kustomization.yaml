# Starting point: a cluster without a label. See "Giving a running cluster a label" in docs/labels.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
