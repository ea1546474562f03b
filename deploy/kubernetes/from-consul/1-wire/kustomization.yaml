# Step 1 (stage `wired`): configures both stores and starts gossip. Run ../../roll after applying it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../0-before]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
  - name: annulus-runtime
    behavior: merge
    files: [runtime.yaml]
