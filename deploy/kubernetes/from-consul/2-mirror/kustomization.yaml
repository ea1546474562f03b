# Step 2 (stage `dual`): nodes write to both stores. Needs no restart.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../1-wire]
configMapGenerator:
  - name: annulus-runtime
    behavior: merge
    files: [runtime.yaml]
