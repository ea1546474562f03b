# Step 1 of a guided migration ("Migrate with commands" in docs/migration.md). Replaces 1-wire, 2-mirror and 3-flip.
# Run ../../roll after applying it. After `annulus migrate finish`, apply ../5-clean and run ../../roll again.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../1-wire]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
