# Rolls back step 3: nodes read from Consul again and still write to both stores. Needs no restart. Applying ../2-mirror
# instead would have no effect, because a node changes its primary only when the runtime file names another one.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../2-mirror]
configMapGenerator:
  - name: annulus-runtime
    behavior: merge
    files: [runtime.yaml]
