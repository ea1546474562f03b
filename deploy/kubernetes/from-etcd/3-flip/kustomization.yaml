# Step 3 (stage `flipped`): nodes read from gossip. Needs no restart. To roll back before step 4, apply ../3-back.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../2-mirror]
configMapGenerator:
  - name: annulus-runtime
    behavior: merge
    files: [runtime.yaml]
